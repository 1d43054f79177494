//! `cargo xtask test --long`: tests that take too long for every change.

use std::fs;
use std::path::{Path, PathBuf};

use super::runner::{Runner, Suite};
use super::{build, packages, target, tools, while_installing_clients};
use crate::architecture::Architecture;
use crate::binary::SHIPPING_PROFILE;
use crate::program::Program;
use crate::{cross, image, package};

/// The oldest commit whose nodes work in one swarm or cluster with today's.
const OLDEST_PEER: &str = "c11e55f";

/// The tests that need an optimised build.
const LOOKUPS: &str = "simulation::lookups_succeed_";

/// The test that `cargo xtask verify` runs, because it needs cargo-deny.
const DENY: &str = "deny_rejects";

/// The client tests of the area `volumes`.
const VOLUMES: &str = "volumes::";

/// The tests of the area `clients`.
const CLIENTS: [&str; 3] = ["large::", "engines::debian::", "distribution_3"];

/// The client tests of the area `kubernetes`. The test of the chart without Kubernetes has this in its name, too, but is
/// not ignored.
const KUBERNETES: &str = "kubernetes::";

/// The tests of the area `platforms`.
const ARM64: &str = "arm64::";

type Area = fn(&Path, &mut Runner<'_>, &[&str]) -> Result<(), String>;

const AREAS: [(&str, Area); 7] = [
    ("faults", faults),
    ("discovery", discovery),
    ("volumes", volumes),
    ("clients", clients),
    ("installs", installs),
    ("kubernetes", kubernetes),
    ("platforms", platforms),
];

/// `cargo xtask test --long [AREA [TEST]...]`.
pub(crate) fn run(root: &Path, words: &[&str]) -> Result<(), String> {
    let chosen: Vec<_> =
        AREAS.iter().filter(|(name, _)| words.first().is_none_or(|word| word == name)).collect();
    if chosen.is_empty() {
        let known = AREAS.map(|(name, _)| name).join(", ");
        return Err(format!("unknown area {:?}; there are {known}", words[0]));
    }
    let mut runner = Runner::new(root, &build(root)?)?;
    runner.set("DOCKLESS_LONG", "1");
    for (_, area) in chosen {
        area(root, &mut runner, words.get(1..).unwrap_or_default())?;
    }
    runner.finish()
}

/// High counts of seeds and kills, large swarms of processes, and upgrades from [`OLDEST_PEER`].
fn faults(root: &Path, runner: &mut Runner<'_>, tests: &[&str]) -> Result<(), String> {
    if std::env::var_os("DOCKLESS_OLD_BIN").is_none() {
        runner.set("DOCKLESS_OLD_BIN", build_oldest_peer(root)?);
    }
    runner.run(
        Suite::Workspace,
        &[&["--include-ignored", "--skip", LOOKUPS, "--skip", DENY, "--skip", ARM64], tests].concat(),
    )
}

fn discovery(_: &Path, runner: &mut Runner<'_>, tests: &[&str]) -> Result<(), String> {
    runner.run(Suite::Discovery, &[&["--ignored"], tests].concat())
}

/// Volumes with the real kernel, under databases and faults.
fn volumes(_: &Path, runner: &mut Runner<'_>, tests: &[&str]) -> Result<(), String> {
    packages::require_root()?;
    packages::install()?;
    packages::install_databases()?;
    let tests = if tests.is_empty() { &[VOLUMES][..] } else { tests };
    runner.run(Suite::Clients, &[&["--ignored"], tests].concat())
}

/// Real clients with large images and repositories, and distribution 3.
fn clients(root: &Path, runner: &mut Runner<'_>, tests: &[&str]) -> Result<(), String> {
    while_installing_clients(root, || tools::build_distribution(root, &target(root)?))?;
    let tests = if tests.is_empty() { &CLIENTS[..] } else { tests };
    runner.run(Suite::Clients, &[&["--ignored"], tests].concat())
}

/// The container image and the Debian package as they ship, and `cargo install`.
fn installs(root: &Path, runner: &mut Runner<'_>, tests: &[&str]) -> Result<(), String> {
    let target = target(root)?;
    let (image, package) = (
        image::path(&target, SHIPPING_PROFILE),
        package::path(&target, SHIPPING_PROFILE, Architecture::own()?)?,
    );
    while_installing_clients(root, || {
        image::run(root, &target, &[])?;
        package::run(root, &target, &[])
    })?;
    runner.set("DOCKLESS_IMAGE", image);
    runner.set("DOCKLESS_PACKAGE", package);
    let others = [VOLUMES, KUBERNETES].into_iter().chain(CLIENTS);
    let skipped: Vec<_> = others.flat_map(|name| ["--skip", name]).collect();
    runner.run(Suite::Clients, &[&["--ignored"], &skipped[..], tests].concat())
}

/// The Helm chart on a real Kubernetes, with the image as it ships unless `DOCKLESS_IMAGE` names one.
fn kubernetes(root: &Path, runner: &mut Runner<'_>, tests: &[&str]) -> Result<(), String> {
    let target = target(root)?;
    packages::require_root()?;
    packages::install()?;
    packages::install_kubernetes(&target.join("tools/kubernetes"))?;
    if std::env::var_os("DOCKLESS_IMAGE").is_none() {
        image::run(root, &target, &[])?;
        runner.set("DOCKLESS_IMAGE", image::path(&target, SHIPPING_PROFILE));
    }
    let tests = if tests.is_empty() { &[KUBERNETES][..] } else { tests };
    runner.run(Suite::Clients, &[&["--ignored"], tests].concat())
}

/// The check for macOS, and the arm64 binary under qemu. `DOCKLESS_ARM64_BIN` may name a static one.
fn platforms(root: &Path, runner: &mut Runner<'_>, tests: &[&str]) -> Result<(), String> {
    packages::install_arm64()?;
    cross::check_macos(root)?;
    if std::env::var_os("DOCKLESS_ARM64_BIN").is_none() {
        runner.set("DOCKLESS_ARM64_BIN", cross::build_arm64(root)?);
    }
    let tests = if tests.is_empty() { &[ARM64][..] } else { tests };
    runner.run(Suite::Workspace, &[&["--ignored"], tests].concat())
}

/// Builds [`OLDEST_PEER`] from the history of this repository.
fn build_oldest_peer(root: &Path) -> Result<PathBuf, String> {
    let folder = target(root)?.join(OLDEST_PEER);
    fs::create_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    let git = Program::new("git", "the Debian package git").within(root);
    git.arguments(["archive", OLDEST_PEER, "--output"]).arguments([folder.join("sources.tar")]).run()?;
    Program::new("tar", "the Debian package tar").within(&folder).arguments(["-xf", "sources.tar"]).run()?;
    Program::cargo(&folder).arguments(["build", "--locked", "--target-dir=target"]).run()?;
    Ok(folder.join("target/debug/dockless"))
}
