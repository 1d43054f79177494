//! `cargo xtask package`: writes a Debian package for each architecture, with the node, its service, its manual and its completions.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::architecture::Architecture;
use crate::binary::{Binary, Linking, Selection, is_optimised};
use crate::linked::Linked;
use crate::program::Program;

/// The version of the package: that of the product, and a number that counts changes of the packaging alone.
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), "-1");
/// The field is mandatory. Problems are reported as SECURITY.md and the repository say, not by mail.
const MAINTAINER: &str = "The authors of Dockless <dockless@localhost.invalid>";

/// Files of the repository, and their paths in the package. Those below `etc` are configuration, which updates keep.
const FILES: [(&str, &str); 11] = [
    ("deploy/systemd/dockless-backup.service", "usr/lib/systemd/system/dockless-backup.service"),
    ("deploy/systemd/dockless-backup.timer", "usr/lib/systemd/system/dockless-backup.timer"),
    ("deploy/systemd/dockless-snapshotter.service", "usr/lib/systemd/system/dockless-snapshotter.service"),
    ("deploy/systemd/dockless.service", "usr/lib/systemd/system/dockless.service"),
    ("deploy/systemd/dockless.socket", "usr/lib/systemd/system/dockless.socket"),
    ("deploy/systemd/volumes.conf", "usr/share/dockless/volumes.conf"),
    ("deploy/podman/dockless.conf", "etc/containers/containers.conf.d/dockless.conf"),
    ("deploy/debian/dockless.toml", "etc/dockless/dockless.toml"),
    ("deploy/debian/logrotate", "etc/logrotate.d/dockless"),
    ("deploy/debian/copyright", "usr/share/doc/dockless/copyright"),
    ("CHANGELOG.md", "usr/share/doc/dockless/changelog"),
];
/// The scripts of the package.
const SCRIPTS: [&str; 3] = ["postinst", "prerm", "postrm"];
/// Shells and the paths of their completions.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "usr/share/bash-completion/completions/dockless"),
    ("zsh", "usr/share/zsh/vendor-completions/_dockless"),
    ("fish", "usr/share/fish/vendor_completions.d/dockless.fish"),
];

/// `cargo xtask package`, with the arguments of a [`Selection`].
pub(crate) fn run(root: &Path, target: &Path, words: &[&str]) -> Result<(), String> {
    let asked = Selection::parse(words)?;
    for path in write_all(root, target, &asked, &Linked::read(root)?.notices()?)? {
        println!("next: sudo apt install {}", path.display());
    }
    Ok(())
}

/// Writes a package for each architecture, and returns their paths.
pub(crate) fn write_all(
    root: &Path,
    target: &Path,
    asked: &Selection<'_>,
    notices: &str,
) -> Result<Vec<PathBuf>, String> {
    let (binaries, mut paths) = (asked.binaries(root, Linking::Dynamic)?, Vec::new());
    for binary in &binaries {
        let path = path(target, asked.profile, binary.architecture)?;
        // Manual and completions are the same for all, and the first binary is the one that this machine can run.
        write(root, &path, binary, &Node::of(&binaries[0])?, asked.profile, notices)?;
        paths.push(path);
    }
    Ok(paths)
}

/// The path of a package, in cargo's target directory.
pub(crate) fn path(target: &Path, profile: &str, architecture: Architecture) -> Result<PathBuf, String> {
    let name = if is_optimised(profile) {
        format!("dockless_{VERSION}_{}.deb", architecture.name)
    } else if architecture == Architecture::own()? {
        format!("dockless-{profile}.deb")
    } else {
        format!("dockless-{profile}-{}.deb", architecture.name)
    };
    Ok(target.join("package").join(name))
}

/// Writes the package of `binary` to `path`.
fn write(
    root: &Path,
    path: &Path,
    binary: &Binary,
    node: &Node<'_>,
    profile: &str,
    notices: &str,
) -> Result<(), String> {
    let staging = Staging { folder: path.with_extension("root") };
    if staging.folder.exists() {
        fs::remove_dir_all(&staging.folder).map_err(|error| staging.failed(&error))?;
    }
    let time = Program::new("git", "the Debian package git").within(root);
    let time = time.arguments(["log", "-1", "--format=%ct"]).output()?;
    let depends = libc(&binary.bytes)?;
    let installed = staging.add("usr/bin/dockless", 0o755, &binary.bytes)?;
    let source = "the Debian package binutils, or binutils-PROCESSOR-linux-gnu for another architecture";
    Program::new(&binary.architecture.tool("strip"), source).arguments([&installed]).run()?;
    let mut configuration = String::new();
    for (from, to) in FILES {
        staging.add(to, 0o644, &read(&root.join(from))?)?;
        if to.starts_with("etc/") {
            configuration.push_str(&format!("/{to}\n"));
        }
    }
    for (shell, to) in COMPLETIONS {
        staging.add(to, 0o644, node.output(&["completion", shell])?.as_bytes())?;
    }
    let mut compressed = vec![staging.folder.join("usr/share/doc/dockless/changelog")];
    compressed.push(staging.add(
        "usr/share/doc/dockless/changelog.Debian",
        0o644,
        changelog(&time)?.as_bytes(),
    )?);
    compressed.push(staging.add("usr/share/doc/dockless/NOTICES", 0o644, notices.as_bytes())?);
    compressed.extend(manual(&staging, node)?);
    let gzip = Program::new("gzip", "the Debian package gzip").arguments(["-9", "--no-name"]);
    gzip.arguments(compressed).output()?;
    for name in SCRIPTS {
        staging.add(&format!("DEBIAN/{name}"), 0o755, &read(&root.join("deploy/debian").join(name))?)?;
    }
    staging.add("DEBIAN/conffiles", 0o644, configuration.as_bytes())?;
    let size = fs::metadata(&installed).map_err(|error| staging.failed(&error))?.len();
    staging.add("DEBIAN/control", 0o644, control(binary.architecture.name, &depends, size).as_bytes())?;
    // Small packages are for releases; others are made for tests, and at once.
    let compression = if is_optimised(profile) { "-Zxz" } else { "-Znone" };
    Program::new("dpkg-deb", "the Debian package dpkg")
        .arguments(["--root-owner-group", compression, "--build"])
        .arguments([&staging.folder, path])
        // The time of all files, so that the same commit and binary give the same package.
        .variable("SOURCE_DATE_EPOCH", time.trim())
        .run()?;
    fs::remove_dir_all(&staging.folder).map_err(|error| staging.failed(&error))
}

/// The directory that becomes the package.
struct Staging {
    folder: PathBuf,
}

impl Staging {
    /// Adds a file and returns its path.
    fn add(&self, path: &str, mode: u32, content: &[u8]) -> Result<PathBuf, String> {
        let path = self.folder.join(path);
        let written =
            path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(&path, content));
        let written = written.and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(mode)));
        written.map_err(|error| self.failed(&error))?;
        Ok(path)
    }

    fn failed(&self, error: &std::io::Error) -> String {
        format!("{}: {error}", self.folder.display())
    }
}

/// Writes a page for each command, and returns their paths.
fn manual(staging: &Staging, node: &Node<'_>) -> Result<Vec<PathBuf>, String> {
    let commands = node.output(&["reference", "commands"])?;
    let titles = commands.lines().filter_map(|line| line.strip_prefix("## `")?.strip_suffix('`'));
    let pages = titles.map(|title| {
        let words: Vec<&str> = ["reference", "man"].into_iter().chain(title.split(' ').skip(1)).collect();
        let path = format!("usr/share/man/man1/{}.1", title.replace(' ', "-"));
        staging.add(&path, 0o644, node.output(&words)?.as_bytes())
    });
    pages.collect()
}

/// The node's own program, which prints its manual and completions.
struct Node<'a> {
    binary: &'a Binary,
    is_foreign: bool,
}

impl<'a> Node<'a> {
    fn of(binary: &'a Binary) -> Result<Self, String> {
        Ok(Self { binary, is_foreign: binary.architecture != Architecture::own()? })
    }

    fn output(&self, words: &[&str]) -> Result<String, String> {
        let (path, architecture) = (self.binary.path.display().to_string(), self.binary.architecture);
        let program = if self.is_foreign {
            let emulator = Program::new(&architecture.emulator(), "the Debian package qemu-user-static");
            emulator.arguments(["-L", &architecture.libraries(), &path])
        } else {
            Program::new(&path, "built by this command")
        };
        program.arguments(words).output()
    }
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    fs::read(path).map_err(|error| format!("{}: {error}", path.display()))
}

/// The C library that the binary needs: the newest version that a symbol names.
fn libc(binary: &[u8]) -> Result<String, String> {
    const PREFIX: &[u8] = b"GLIBC_2.";
    let minor = |at: usize| {
        let digits = binary[at + PREFIX.len()..].iter().take(3).take_while(|byte| byte.is_ascii_digit());
        digits.fold(0, |number, digit| number * 10 + u32::from(digit - b'0'))
    };
    let found = binary.windows(PREFIX.len()).enumerate().filter(|(_, window)| *window == PREFIX);
    let newest = found.map(|(at, _)| minor(at)).max().filter(|minor| *minor > 0);
    let newest = newest.ok_or("the binary names no version of glibc; is it static?")?;
    Ok(format!("libc6 (>= 2.{newest})"))
}

/// The fields of the package. `size` is that of the binary.
fn control(architecture: &str, libc: &str, size: u64) -> String {
    let kilobytes = size.div_ceil(1024);
    format!(
        "Package: dockless\nVersion: {VERSION}\nArchitecture: {architecture}\nMaintainer: {MAINTAINER}\n\
         Installed-Size: {kilobytes}\nDepends: adduser, init-system-helpers (>= 1.54), {libc}, libgcc-s1\n\
         Recommends: ca-certificates\nSuggests: apache2-utils, e2fsprogs, mount\nSection: admin\nPriority: optional\n\
         Description: container registry without a central service\n \
         A node is a complete registry for docker, podman, skopeo and containerd.\n \
         Several nodes form one registry, without a database. It can also serve the\n \
         images of a container engine of its machine, and mirror other registries.\n"
    )
}

/// The changelog of the packaging; that of the product is beside it.
fn changelog(time: &str) -> Result<String, String> {
    let date = Program::new("date", "coreutils").arguments(["--utc", "--rfc-email"]);
    let date = date.arguments([format!("--date=@{}", time.trim())]).output()?;
    Ok(format!(
        "dockless ({VERSION}) unstable; urgency=medium\n\n  * Made from the sources of this version.\n\n -- {MAINTAINER}  {date}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_symbol_decides_about_the_c_library() {
        let binary = b"\0GLIBC_2.2.5\0GLIBC_2.34\0GLIBC_2.9\0GLIBC_PRIVATE\0";
        assert_eq!(libc(binary).unwrap(), "libc6 (>= 2.34)");
        assert!(libc(b"static").is_err());
    }

    #[test]
    fn unknown_arguments_are_rejected() {
        for word in ["--json", "--profile", "--profile="] {
            assert!(run(Path::new("/"), Path::new("/"), &[word]).unwrap_err().contains(word));
        }
    }
}
