//! `cargo xtask cross`: compiles the node for arm64 and macOS, with the oldest Rust that the project supports.

use std::path::{Path, PathBuf};

use crate::architecture::Architecture;
use crate::binary::{self, Linking};
use crate::program::Program;
use crate::test::{packages, target};

const MACOS: &str = "aarch64-apple-darwin";

/// `cargo xtask cross [arm64|macos]`.
pub(crate) fn run(root: &Path, words: &[&str]) -> Result<(), String> {
    let arm64 = || build_arm64(root).map(|path| println!("{}", path.display()));
    match words {
        [] => check_macos(root).and_then(|()| arm64()),
        ["macos"] => check_macos(root),
        ["arm64"] => arm64(),
        _ => Err(format!("unknown argument {:?}; expected arm64 or macos", words.join(" "))),
    }
}

/// Builds a static binary for Linux on arm64, without optimisation.
pub(crate) fn build_arm64(root: &Path) -> Result<PathBuf, String> {
    packages::install_arm64()?;
    binary::build(cargo(root)?, "dev", Some(Architecture::ARM64), Linking::Static)
}

/// Checks the node for macOS. zig compiles the C code of the dependencies, without Apple's SDK.
pub(crate) fn check_macos(root: &Path) -> Result<(), String> {
    let (zig, name) =
        (install(root, "zig", &["zig=0.13".to_owned()])?.join("bin/zig"), MACOS.replace('-', "_"));
    cargo(root)?
        .arguments(["check", "--locked", "--keep-going", "--package=dockless", "--target", MACOS])
        .variable("ZIG", zig)
        .variable(&format!("CC_{name}"), root.join("xtask/zig-cc.sh"))
        .variable(&format!("AR_{name}"), "ar")
        .run()
}

/// The cargo of `rust-version`, with a target directory of its own.
fn cargo(root: &Path) -> Result<Program, String> {
    let version = env!("CARGO_PKG_RUST_VERSION");
    let names = [
        "rust".to_owned(),
        format!("rust-std-{}", Architecture::ARM64.target()),
        format!("rust-std-{MACOS}"),
    ];
    let rust = install(root, &format!("rust-{version}"), &names.map(|name| format!("{name}={version}")))?;
    Ok(Program::cargo_at(rust.join("bin/cargo"), root)
        .variable("RUSTC", rust.join("bin/rustc"))
        .variable("CARGO_TARGET_DIR", target(root)?.join("cross")))
}

/// Installs packages of conda-forge into a folder of the tools, unless it has them.
fn install(root: &Path, name: &str, packages: &[String]) -> Result<PathBuf, String> {
    let folder = target(root)?.join("tools").join(name);
    // micromamba writes it last, so an interrupted installation is repeated.
    let history = std::fs::read_to_string(folder.join("conda-meta/history")).unwrap_or_default();
    if history.is_empty() {
        Program::new("micromamba", "micromamba, which installs Rust and zig for other systems")
            .arguments(["create", "--quiet", "--yes", "--channel=conda-forge", "--prefix"])
            .arguments([&folder])
            .arguments(packages)
            .run()?;
    }
    Ok(folder)
}
