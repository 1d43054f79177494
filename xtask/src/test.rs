//! `cargo xtask test`: the three tiers of tests, and one line at the end that says how many passed.

mod conda;
pub(crate) mod long;
pub(crate) mod node_packages;
pub(crate) mod packages;
mod panics;
mod runner;
mod summary;
mod tools;
mod trixie;

use std::path::{Path, PathBuf};

use crate::program::Program;
use runner::{Runner, Suite};

/// The quick tier: every test that needs neither root nor other software.
pub(crate) fn quick(root: &Path) -> Result<(), String> {
    let mut runner = Runner::new(root, &build(root)?)?;
    runner.run(Suite::Workspace, &[])?;
    runner.finish()
}

/// The quick tier and the real clients, which are installed while `build` makes the binary. cargo gets `variables`.
pub(crate) fn with_clients(
    root: &Path,
    variables: &[(&'static str, &str)],
    build: impl FnOnce() -> Result<PathBuf, String>,
) -> Result<(), String> {
    let binary = while_installing_clients(root, build)?;
    let mut runner = Runner::new(root, &binary)?;
    for (name, value) in variables {
        runner.set(name, value);
    }
    runner.run(Suite::Workspace, &[])?;
    runner.run(Suite::Clients, &[])?;
    runner.finish()
}

fn while_installing_clients<T>(root: &Path, work: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    packages::require_root()?;
    let target = target(root)?;
    std::thread::scope(|scope| {
        let installation = scope.spawn(|| {
            packages::install()?;
            tools::build(root, &target)?;
            conda::install_clients(&target.join("tools"))?;
            node_packages::install(root, &target)?;
            trixie::make(&target.join("tools"))
        });
        let done = work()?;
        installation.join().map_err(|_| "the installation of the clients panicked")??;
        Ok(done)
    })
}

/// The directory that cargo builds into, whatever the environment says.
pub(crate) fn target(root: &Path) -> Result<PathBuf, String> {
    let text = Program::cargo(root)
        .arguments(["metadata", "--no-deps", "--format-version=1", "--locked"])
        .output()?;
    let metadata: serde_json::Value =
        serde_json::from_str(&text).map_err(|error| format!("cargo metadata: {error}"))?;
    let target = metadata["target_directory"].as_str().ok_or("cargo metadata names no target directory")?;
    Ok(PathBuf::from(target))
}

/// Builds the binary. Selecting a test gives it the features of the tests, so that no crate is compiled again for them.
pub(crate) fn build(root: &Path) -> Result<PathBuf, String> {
    Program::cargo(root)
        .arguments(["build", "--locked", "--workspace", "--bin=dockless", "--test=it"])
        .run()?;
    binary(root)
}

/// The path of the binary that the tests run.
pub(crate) fn binary(root: &Path) -> Result<PathBuf, String> {
    Ok(target(root)?.join("debug").join("dockless"))
}
