//! A root of Debian 13 (trixie) below the target folder, for the engines that are newer than this machine's.

use std::fs;
use std::path::Path;

use super::packages;
use crate::program::Program;

/// The name of the folder among the tools, and of the release.
const NAME: &str = "trixie";
/// The packages that the tests want, with what these depend on.
const PACKAGES: &str = "containerd,docker-cli,docker.io,imgcrypt,podman,runc,soci-snapshotter";
/// What the tests start of them.
const STARTED: [&str; 9] = [
    "usr/bin/containerd",
    "usr/bin/ctd-decoder",
    "usr/bin/ctr",
    "usr/bin/ctr-imgcrypt",
    "usr/bin/docker",
    "usr/sbin/dockerd",
    "usr/bin/podman",
    "usr/bin/soci",
    "usr/sbin/runc",
];
/// Where debootstrap puts packages.
const ARCHIVES: &str = "var/cache/apt/archives";
/// A package that has to be unpacked first: it brings the links that all others go through, such as `/lib`.
const FIRST: &str = "base-files_";
/// The file that is written last; it names what the root was made of.
const STAMP: &str = ".ready";

/// Makes the root, unless there is one that was made to its end.
///
/// The packages are unpacked and not set up: what the tests start needs neither users nor services of its own, and no
/// program of an unfinished root runs.
pub(crate) fn make(tools: &Path) -> Result<(), String> {
    let root = tools.join(NAME);
    if fs::read_to_string(root.join(STAMP)).is_ok_and(|made_of| made_of == PACKAGES) {
        return Ok(());
    }
    let failed = |error: std::io::Error| format!("{}: {error}", root.display());
    if root.exists() {
        fs::remove_dir_all(&root).map_err(failed)?;
    }
    fs::create_dir_all(&root).map_err(failed)?;
    Program::new("debootstrap", "the Debian package of that name")
        .arguments(["--variant=minbase", "--force-check-gpg", "--download-only"])
        .arguments([format!("--include={PACKAGES}").as_str(), NAME])
        .arguments([root.as_os_str(), packages::mirror()?.as_ref()])
        .run()?;
    unpack(&root)?;
    for folder in [ARCHIVES, "var/lib/apt/lists", "debootstrap"] {
        fs::remove_dir_all(root.join(folder)).map_err(failed)?;
    }
    if let Some(lost) = STARTED.iter().find(|path| !root.join(path).is_file()) {
        return Err(format!("the packages {PACKAGES} of Debian's {NAME} brought no /{lost}"));
    }
    fs::write(root.join(STAMP), PACKAGES).map_err(failed)
}

/// Unpacks what was downloaded.
fn unpack(root: &Path) -> Result<(), String> {
    let folder = root.join(ARCHIVES);
    let failed = |error: std::io::Error| format!("{}: {error}", folder.display());
    let entries: Result<Vec<_>, _> = fs::read_dir(&folder).map_err(failed)?.collect();
    let names = entries.map_err(failed)?.into_iter().map(|entry| entry.file_name());
    let mut names: Vec<_> = names.filter(|name| name.to_string_lossy().ends_with(".deb")).collect();
    names.sort_by_key(|name| !name.to_string_lossy().starts_with(FIRST));
    println!("==> dpkg-deb --extract: {} packages into {}", names.len(), root.display());
    for name in names {
        let archive = folder.join(name);
        Program::new("dpkg-deb", "the Debian package dpkg")
            .arguments(["--extract".as_ref(), archive.as_os_str(), root.as_os_str()])
            .output()?;
    }
    Ok(())
}
