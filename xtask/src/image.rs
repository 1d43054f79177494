//! `cargo xtask image`: writes the container image of the node without a container engine.

pub(crate) mod busybox;
pub(crate) mod layout;
pub(crate) mod tar;
#[cfg(test)]
mod tests;

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::architecture::Architecture;
use crate::binary::{Binary, Linking, Selection, is_optimised};
use crate::linked::Linked;
use busybox::Busybox;
use layout::{Image, Platform};

/// `cargo xtask image [--json]`, with the arguments of a [`Selection`].
pub(crate) fn run(root: &Path, target: &Path, words: &[&str]) -> Result<(), String> {
    let (json, words): (Vec<&str>, Vec<&str>) = words.iter().partition(|word| **word == "--json");
    let asked = Selection::parse(&words)?;
    let (path, binaries) = (path(target, asked.profile), asked.binaries(root, Linking::Static)?);
    let has_shell = Busybox::is_available();
    if !has_shell {
        eprintln!("warning: the image gets no shell; that is Debian's busybox, which needs apt-get");
    }
    let contents = platforms(target, &binaries, has_shell)?;
    let Image { bytes, for_kubernetes, digest, id } =
        layout::write(&contents, &Linked::read(root)?.notices()?)?;
    let failed = |error: std::io::Error| format!("{}: {error}", path.display());
    path.parent().map_or(Ok(()), fs::create_dir_all).map_err(failed)?;
    fs::write(&path, &bytes).map_err(failed)?;
    let mut versioned = path.with_extension("");
    versioned.as_mut_os_string().push("-kubernetes.tar");
    fs::write(&versioned, for_kubernetes).map_err(|error| format!("{}: {error}", versioned.display()))?;
    // For machines without a container engine.
    let (own, mut copies) = (Architecture::own()?, Vec::new());
    for binary in &binaries {
        let mut copy = path.with_extension("");
        if binary.architecture != own {
            copy.as_mut_os_string().push(format!("-{}", binary.architecture.name));
        }
        write_program(&copy, &binary.bytes).map_err(|error| format!("{}: {error}", copy.display()))?;
        copies.push(copy);
    }
    let (shown, size) = (path.display(), bytes.len());
    let names: Vec<_> = contents.iter().map(|platform| platform.architecture).collect();
    if !json.is_empty() {
        let said = json!({
            "path": path, "name": layout::NAME, "digest": digest, "id": id, "size": size, "binary": copies[0],
            "architectures": names, "binaries": copies,
        });
        println!("{said}");
        return Ok(());
    }
    println!(
        "{shown}: {} for {}, {}.{} MB",
        layout::NAME,
        names.join(" and "),
        size / 1_000_000,
        size / 100_000 % 10
    );
    println!("digest  {digest}");
    println!("id      {id}");
    println!("chart   {}", versioned.display());
    copies.iter().for_each(|copy| println!("binary  {}", copy.display()));
    println!("next: docker load -i {shown}   (podman load and skopeo copy oci-archive:{shown} take it too)");
    Ok(())
}

/// What the image has for each of the binaries.
pub(crate) fn platforms<'a>(
    target: &Path,
    binaries: &'a [Binary],
    has_shell: bool,
) -> Result<Vec<Platform<'a>>, String> {
    let platform = |binary: &'a Binary| {
        let busybox = if has_shell { Some(Busybox::download(target, binary.architecture)?) } else { None };
        Ok(Platform { architecture: binary.architecture.name, binary: &binary.bytes, busybox })
    };
    binaries.iter().map(platform).collect()
}

/// The path of the image for a profile, in cargo's target directory.
pub(crate) fn path(target: &Path, profile: &str) -> PathBuf {
    let suffix = if is_optimised(profile) { String::new() } else { format!("-{profile}") };
    target.join("image").join(format!("dockless{suffix}.tar"))
}

/// Not a copy of the file, which may be `path` itself.
fn write_program(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    fs::write(path, bytes)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o755))
}

/// Compresses without a name or a time, so that the same bytes give the same result.
pub(crate) fn gzip(bytes: &[u8]) -> Result<Vec<u8>, String> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes).and_then(|()| encoder.finish()).map_err(|error| format!("gzip: {error}"))
}

/// In hexadecimal digits.
pub(crate) fn sha256(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}
