//! `cargo xtask image`: writes the container image of the node without a container engine.

mod layout;
pub(crate) mod tar;
#[cfg(test)]
mod tests;

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::program::Program;
use layout::Image;

/// The cargo profile of the image and the package.
pub(crate) const SHIPPING_PROFILE: &str = "dist";

/// The arguments.
struct Arguments<'a> {
    /// The cargo profile of the binary.
    profile: &'a str,
    /// Whether to print only one JSON object.
    json: bool,
}

/// `cargo xtask image [--profile=dist] [--json]`.
pub(crate) fn run(root: &Path, target: &Path, words: &[&str]) -> Result<(), String> {
    let asked = parse(words)?;
    let path = path(target, asked.profile);
    let built = build(root, asked.profile)?;
    let image = pack(&built, &path)?;
    // For machines without a container engine.
    let binary = path.with_extension("");
    fs::copy(&built, &binary).map_err(|error| format!("{}: {error}", binary.display()))?;
    let (shown, size) = (path.display(), image.bytes.len());
    let Image { digest, id, .. } = &image;
    if asked.json {
        let said = json!({ "path": path, "name": layout::NAME, "digest": digest, "id": id, "size": size, "binary": binary });
        println!("{said}");
        return Ok(());
    }
    println!("{shown}: {}, {}.{} MB", layout::NAME, size / 1_000_000, size / 100_000 % 10);
    println!("digest  {digest}");
    println!("id      {id}");
    println!("binary  {}", binary.display());
    println!("next: docker load -i {shown}   (podman load and skopeo copy oci-archive:{shown} take it too)");
    Ok(())
}

/// Whether the files of a profile are fit for users, and get the names of a release.
pub(crate) fn is_optimised(profile: &str) -> bool {
    profile == SHIPPING_PROFILE || profile == "release"
}

/// The path of the image for a profile, in cargo's target directory.
pub(crate) fn path(target: &Path, profile: &str) -> PathBuf {
    let suffix = if is_optimised(profile) { String::new() } else { format!("-{profile}") };
    target.join("image").join(format!("dockless{suffix}.tar"))
}

/// Writes the image of a static binary to `path`.
fn pack(binary: &Path, path: &Path) -> Result<Image, String> {
    let binary = fs::read(binary).map_err(|error| format!("{}: {error}", binary.display()))?;
    let image = layout::write(&binary, architecture()?)?;
    let failed = |error: std::io::Error| format!("{}: {error}", path.display());
    path.parent().map_or(Ok(()), fs::create_dir_all).map_err(failed)?;
    fs::write(path, &image.bytes).map_err(failed)?;
    Ok(image)
}

fn parse<'a>(words: &[&'a str]) -> Result<Arguments<'a>, String> {
    let mut asked = Arguments { profile: SHIPPING_PROFILE, json: false };
    for word in words {
        match word.split_once('=') {
            None if *word == "--json" => asked.json = true,
            Some(("--profile", profile)) if !profile.is_empty() => asked.profile = profile,
            _ => return Err(format!("unknown argument {word:?}; expected --profile=NAME or --json")),
        }
    }
    Ok(asked)
}

/// Links the binary statically, so that the image needs no libraries. The flag applies only to the last crate, so that
/// dependencies compiled by other builds of this profile are reused.
fn build(root: &Path, profile: &str) -> Result<PathBuf, String> {
    let messages = Program::cargo(root)
        .arguments(["rustc", "--locked", "--package=dockless", "--bin=dockless", "--profile", profile])
        .arguments(["--message-format=json-render-diagnostics", "--", "-Ctarget-feature=+crt-static"])
        .output()?;
    executable(&messages)
}

/// The path of the binary in cargo's messages.
pub(crate) fn executable(messages: &str) -> Result<PathBuf, String> {
    let executable = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()).find_map(
        |message| match (message["target"]["name"].as_str(), message["executable"].as_str()) {
            (Some("dockless"), Some(path)) => Some(PathBuf::from(path)),
            _ => None,
        },
    );
    executable.ok_or_else(|| "cargo did not report a binary".to_owned())
}

/// The architecture of this machine, in the notation of images and of Debian.
pub(crate) fn architecture() -> Result<&'static str, String> {
    match std::env::consts::ARCH {
        "x86_64" => Ok("amd64"),
        "aarch64" => Ok("arm64"),
        other => Err(format!("no package for {other}: only x86_64 and aarch64 are built")),
    }
}
