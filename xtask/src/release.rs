//! `cargo xtask release`: writes everything that ships into one folder.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::binary::{Linking, Selection, is_optimised};
use crate::image::tar::Archive;
use crate::image::{gzip, layout, platforms, sha256};
use crate::linked::Linked;
use crate::package;
use crate::program::Program;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const CHART: &str = "deploy/helm/dockless";

/// `cargo xtask release`, with the arguments of a [`Selection`] that builds.
pub(crate) fn run(root: &Path, target: &Path, words: &[&str]) -> Result<(), String> {
    let asked = Selection::parse(words)?;
    if words.iter().any(|word| word.starts_with("--binary")) || !is_optimised(asked.profile) {
        return Err("a release builds its binaries, with the profile dist or release".to_owned());
    }
    let text = |path: &str| fs::read_to_string(root.join(path)).map_err(|error| format!("{path}: {error}"));
    check_versions(VERSION, &text("CHANGELOG.md")?, &text(&format!("{CHART}/Chart.yaml"))?)?;
    let changes = git(root, &["status", "--porcelain"])?;
    if !changes.is_empty() {
        return Err(format!("a release is made from a commit; commit or remove these changes:\n{changes}"));
    }
    let linked = Linked::read(root)?;
    let notices = linked.notices()?;

    // The folder gets its name when it is complete.
    let path = target.join(format!("dockless-{VERSION}"));
    let mut folder = Folder::create(&path.with_file_name("release.partial"))?;
    folder.add("LICENSE", 0o644, text("LICENSE")?.as_bytes())?;
    folder.add("CHANGELOG.md", 0o644, text("CHANGELOG.md")?.as_bytes())?;
    folder.add(&format!("dockless-{VERSION}.tgz"), 0o644, &chart(root)?)?;

    let binaries = asked.binaries(root, Linking::Static)?;
    for binary in &binaries {
        folder.add(&format!("dockless-linux-{}", binary.architecture.name), 0o755, &binary.bytes)?;
    }
    let contents = platforms(target, &binaries, true)?;
    let shells: Vec<_> = contents.iter().filter_map(|platform| platform.busybox.as_ref()).collect();
    let of_shell = shells.first().map(|busybox| busybox.notice()).unwrap_or_default();
    folder.add("NOTICES", 0o644, format!("{notices}{of_shell}").as_bytes())?;
    let bill = linked.bill_of_materials(shells.iter().map(|busybox| busybox.component()).collect())?;
    folder.add(&format!("dockless-{VERSION}.cdx.json"), 0o644, format!("{bill:#}\n").as_bytes())?;
    let image = layout::write(&contents, &notices)?;
    folder.add("dockless-image.tar", 0o644, &image.bytes)?;
    folder.add("dockless-image-kubernetes.tar", 0o644, &image.for_kubernetes)?;
    for package in package::write_all(root, target, &asked, &notices)? {
        let bytes = fs::read(&package).map_err(|error| format!("{}: {error}", package.display()))?;
        folder.add(&package.file_name().unwrap_or_default().to_string_lossy(), 0o644, &bytes)?;
    }
    folder.finish(&path)?;
    println!("{}: release {VERSION}; next: sha256sum --check SHA256SUMS", path.display());
    Ok(())
}

/// The latest section of the changelog and both versions of the chart must be `version`.
fn check_versions(version: &str, changelog: &str, chart: &str) -> Result<(), String> {
    let places = [
        ("the first section of CHANGELOG.md", changelog, "## "),
        ("`version` of the chart", chart, "version:"),
        ("`appVersion` of the chart", chart, "appVersion:"),
    ];
    for (place, text, start) in places {
        let found = text.lines().find_map(|line| line.strip_prefix(start)).unwrap_or_default();
        let found = found.trim().trim_matches('"');
        if found != version {
            return Err(format!("{place} is {found:?}, but Cargo.toml has {version}: make them agree"));
        }
    }
    Ok(())
}

/// The chart as `helm package` would write it, with the same bytes on every machine.
fn chart(root: &Path) -> Result<Vec<u8>, String> {
    let (folder, mut archive) = (root.join(CHART), Archive::default());
    for path in git(&folder, &["ls-files"])?.lines() {
        let content = fs::read(folder.join(path)).map_err(|error| format!("{CHART}/{path}: {error}"))?;
        archive.file(&format!("dockless/{path}"), 0o644, &content)?;
    }
    gzip(&archive.finish())
}

fn git(folder: &Path, arguments: &[&str]) -> Result<String, String> {
    Program::new("git", "the Debian package git").within(folder).arguments(arguments).output()
}

/// The files of a release, and their checksums.
struct Folder {
    path: PathBuf,
    checksums: BTreeMap<String, String>,
}

impl Folder {
    fn create(path: &Path) -> Result<Self, String> {
        remove(path)?;
        fs::create_dir_all(path).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(Self { path: path.to_owned(), checksums: BTreeMap::new() })
    }

    fn add(&mut self, name: &str, mode: u32, content: &[u8]) -> Result<(), String> {
        let path = self.path.join(name);
        fs::write(&path, content)
            .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(mode)))
            .map_err(|error| format!("{}: {error}", path.display()))?;
        self.checksums.insert(name.to_owned(), sha256(content));
        Ok(())
    }

    /// Adds the checksums, and replaces the folder `path`.
    fn finish(mut self, path: &Path) -> Result<(), String> {
        let lines: String = self.checksums.iter().map(|(name, sum)| format!("{sum}  {name}\n")).collect();
        self.add("SHA256SUMS", 0o644, lines.as_bytes())?;
        remove(path)?;
        fs::rename(&self.path, path).map_err(|error| format!("{}: {error}", path.display()))
    }
}

fn remove(folder: &Path) -> Result<(), String> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(format!("{}: {error}", folder.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_version_that_differs_is_named() {
        let (changelog, chart) =
            ("# Changelog\n## 1.2.0\n## 1.1.0\n", "version: 1.2.0\nappVersion: \"1.2.0\"\n");
        assert_eq!(check_versions("1.2.0", changelog, chart), Ok(()));
        let refusal = |changelog, chart| check_versions("1.2.0", changelog, chart).unwrap_err();
        assert!(refusal("## Unreleased\n## 1.2.0\n", chart).contains("CHANGELOG.md is \"Unreleased\""));
        assert!(refusal(changelog, "version: 1.1.0\nappVersion: \"1.2.0\"").starts_with("`version`"));
        assert!(refusal(changelog, "version: 1.2.0\n").starts_with("`appVersion`"));
    }

    #[test]
    fn sha256sum_accepts_a_finished_folder_and_no_file_of_an_earlier_one_stays() {
        let scratch = std::env::temp_dir().join(format!("dockless-release-{}", std::process::id()));
        let path = scratch.join("finished");
        for name in ["earlier", "later"] {
            let mut folder = Folder::create(&scratch.join("partial")).unwrap();
            folder.add(name, 0o644, b"content").unwrap();
            folder.finish(&path).unwrap();
        }
        let check = Program::new("sha256sum", "coreutils").within(&path).arguments(["--check", "SHA256SUMS"]);
        assert!(check.output().unwrap().starts_with("later: ") && !path.join("earlier").exists());
        remove(&scratch).unwrap();
    }
}
