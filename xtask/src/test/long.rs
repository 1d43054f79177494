//! `cargo xtask test --long`: tests that take too long for every change.

use std::path::Path;

use super::engines::{self, Series};
use super::releases::{self, RELEASES};
use super::runner::{self, PRODUCT_TESTS, Runner};
use super::{Share, packages, target, tools, while_installing_clients};
use crate::architecture::Architecture;
use crate::binary::SHIPPING_PROFILE;
use crate::build::{self, Warnings};
use crate::phases::Phases;
use crate::program::Program;
use crate::workspace::Workspace;
use crate::{cross, image, package};

/// The step of a release that writes its fixture.
const WRITE_FIXTURE: &str = "releases::write::";

/// The test of the area `simulation`.
pub(super) const SEEDS: &str = "seeds::many_seeds_";

/// The test that `cargo xtask verify` runs, because it needs cargo-deny.
const DENY: &str = "deny_rejects";

/// The client tests of the area `volumes`.
const VOLUMES: &str = "volumes::";

/// The tests of the area `clients`.
const CLIENTS: [&str; 3] = ["large::", "engines::debian::", "distribution_3"];

/// The client tests that also run with Debian 12's docker and containerd.
const OLD_ENGINES: [&str; 5] = ["docker::", "containerd::", "engines::", "send::", "trust::"];

/// Those among them that need containerd's image store in docker.
const CONTAINERD_STORE: &str = "containerd_store";

/// The client tests of the area `kubernetes`. The test of the chart without Kubernetes has this in its name, too, but is
/// not ignored.
const KUBERNETES: &str = "kubernetes::";

/// The tests of the area `platforms`.
const ARM64: &str = "arm64::";

type Area = fn(&Path, &mut Runner<'_>, &[&str]) -> Result<(), String>;

const AREAS: [(&str, Area); 10] = [
    ("faults", faults),
    ("simulation", simulation),
    ("upgrades", upgrades),
    ("docs", docs),
    ("volumes", volumes),
    ("clients", clients),
    ("engines", other_engines),
    ("installs", installs),
    ("kubernetes", kubernetes),
    ("platforms", platforms),
];

/// `cargo xtask test --long [AREA [TEST]...]`.
pub(crate) fn run(root: &Path, words: &[&str]) -> Result<(), String> {
    // It changes the working tree, so it runs only by its name.
    if let ["planted", names @ ..] = words {
        return super::planted::run(root, names);
    }
    let chosen: Vec<_> =
        AREAS.iter().filter(|(name, _)| words.first().is_none_or(|word| word == name)).collect();
    if chosen.is_empty() {
        let known = AREAS.map(|(name, _)| name).join(", ");
        return Err(format!("unknown area {:?}; there are {known} and planted", words[0]));
    }
    build::product(root, &[], Warnings::Allow)?;
    let mut runner = Runner::new(root, &Workspace::read(root)?);
    runner.set("DOCKLESS_LONG", "1");
    for (_, area) in chosen {
        area(root, &mut runner, words.get(1..).unwrap_or_default())?;
    }
    // rustdoc has no tests to count.
    if words.first() == Some(&"docs") { Ok(()) } else { runner.finish() }
}

/// High counts of seeds and kills, and large swarms of processes.
fn faults(root: &Path, runner: &mut Runner<'_>, tests: &[&str]) -> Result<(), String> {
    let with_old_binaries = RELEASES.iter().flat_map(|(_, tests)| *tests);
    let skipped = [SEEDS, DENY, ARM64, WRITE_FIXTURE].iter().chain(with_old_binaries);
    let skipped = Vec::from_iter(skipped.flat_map(|name| ["--skip", name]));
    let filter = [&["--include-ignored"], &skipped[..], tests].concat();
    runner.run_selection(&Workspace::read(root)?.all(), Share::All, false, &filter)
}

/// Whole swarms and clusters. `DOCKLESS_SEEDS=FIRST..END` chooses the seeds.
fn simulation(_: &Path, runner: &mut Runner<'_>, _: &[&str]) -> Result<(), String> {
    runner.run(&["--package=dockless-simulation"], &["--ignored", SEEDS])
}

/// The tests with the binaries of earlier releases; by default the previous one. `DOCKLESS_OLD_BIN` may name the binary
/// of a single one.
fn upgrades(root: &Path, runner: &mut Runner<'_>, commits: &[&str]) -> Result<(), String> {
    let known = RELEASES.map(|(commit, _)| commit);
    let commits = if commits.is_empty() { &known[..1] } else { commits };
    if let Some(unknown) = commits.iter().find(|commit| !known.contains(commit)) {
        return Err(format!("no test needs {unknown}; there are tests for {}", known.join(", ")));
    }
    let is_given = std::env::var_os("DOCKLESS_OLD_BIN").is_some();
    if is_given && commits.len() > 1 {
        return Err("DOCKLESS_OLD_BIN is the binary of one release: name only that, or unset it".to_owned());
    }
    for (commit, tests) in RELEASES.into_iter().filter(|(commit, _)| commits.contains(commit)) {
        if !is_given {
            runner.set("DOCKLESS_OLD_BIN", releases::binary(root, &target(root)?, commit)?);
        }
        runner.run(&PRODUCT_TESTS, &[&["--ignored"], tests].concat())?;
    }
    Ok(())
}

/// rustdoc analyses every crate and dependency again, so `verify` leaves it out.
fn docs(root: &Path, _: &mut Runner<'_>, _: &[&str]) -> Result<(), String> {
    Program::cargo(root)
        .arguments(["doc", "--workspace", "--no-deps", "--locked"])
        .variable("RUSTDOCFLAGS", "-D warnings")
        .run()
}

/// Volumes with the real kernel, under databases and faults.
fn volumes(_: &Path, runner: &mut Runner<'_>, tests: &[&str]) -> Result<(), String> {
    packages::require_root()?;
    packages::install()?;
    packages::install_databases()?;
    let tests = if tests.is_empty() { &[VOLUMES][..] } else { tests };
    runner.run(&runner::CLIENTS, &[&["--ignored"], tests].concat())
}

/// Real clients with large images and repositories, and distribution 3.
fn clients(root: &Path, runner: &mut Runner<'_>, tests: &[&str]) -> Result<(), String> {
    while_installing_clients(root, &Phases::begin(), || tools::build_distribution(root, &target(root)?))?;
    let tests = if tests.is_empty() { &CLIENTS[..] } else { tests };
    runner.run(&runner::CLIENTS, &[&["--ignored"], tests].concat())
}

/// The client tests with other engines than CI's: `[SERIES [TEST]...]`.
fn other_engines(root: &Path, runner: &mut Runner<'_>, words: &[&str]) -> Result<(), String> {
    let chosen = match words.first() {
        None => vec![Series::Docker29, Series::Docker20],
        Some(word) => match Series::ALL.into_iter().find(|series| series.name() == *word) {
            Some(series) => vec![series],
            None => return Err(format!("{word} is no series of docker; there are 20, 28 and 29")),
        },
    };
    while_installing_clients(root, &Phases::begin(), || Ok(()))?;
    for series in chosen {
        series.install(&target(root)?.join("tools"))?;
        runner.set(engines::VARIABLE, series.name());
        let mut filter = words.get(1..).unwrap_or_default().to_vec();
        if series == Series::Docker20 {
            if filter.is_empty() {
                filter.extend(OLD_ENGINES);
            }
            filter.extend(["--skip", CONTAINERD_STORE]);
        }
        runner.run(&runner::CLIENTS, &filter)?;
    }
    Ok(())
}

/// The container image and the Debian package as they ship, and `cargo install`. `DOCKLESS_IMAGE` and
/// `DOCKLESS_PACKAGE` may name those of a release.
fn installs(root: &Path, runner: &mut Runner<'_>, tests: &[&str]) -> Result<(), String> {
    let target = target(root)?;
    let [builds_image, builds_package] =
        ["DOCKLESS_IMAGE", "DOCKLESS_PACKAGE"].map(|name| std::env::var_os(name).is_none());
    while_installing_clients(root, &Phases::begin(), || {
        if builds_image {
            image::run(root, &target, &[])?;
        }
        if builds_package {
            package::run(root, &target, &[])?;
        }
        tools::build_distribution(root, &target)
    })?;
    if builds_image {
        runner.set("DOCKLESS_IMAGE", image::path(&target, SHIPPING_PROFILE));
    }
    if builds_package {
        runner.set("DOCKLESS_PACKAGE", package::path(&target, SHIPPING_PROFILE, Architecture::own()?)?);
    }
    let others = [VOLUMES, KUBERNETES].into_iter().chain(CLIENTS);
    let skipped: Vec<_> = others.flat_map(|name| ["--skip", name]).collect();
    runner.run(&runner::CLIENTS, &[&["--ignored"], &skipped[..], tests].concat())
}

/// The Helm chart on a real Kubernetes, with the image as it ships unless `DOCKLESS_IMAGE` names one.
fn kubernetes(root: &Path, runner: &mut Runner<'_>, tests: &[&str]) -> Result<(), String> {
    let target = target(root)?;
    packages::require_root()?;
    packages::install()?;
    packages::install_kubernetes(&target.join("tools/kubernetes"))?;
    Series::Docker28.install(&target.join("tools"))?;
    if std::env::var_os("DOCKLESS_IMAGE").is_none() {
        image::run(root, &target, &[])?;
        runner.set("DOCKLESS_IMAGE", image::path(&target, SHIPPING_PROFILE));
    }
    let tests = if tests.is_empty() { &[KUBERNETES][..] } else { tests };
    runner.run(&runner::CLIENTS, &[&["--ignored"], tests].concat())
}

/// The check for macOS, and the arm64 binary under qemu. `DOCKLESS_ARM64_BIN` may name a static one.
fn platforms(root: &Path, runner: &mut Runner<'_>, tests: &[&str]) -> Result<(), String> {
    packages::install_arm64()?;
    cross::check_macos(root)?;
    if std::env::var_os("DOCKLESS_ARM64_BIN").is_none() {
        runner.set("DOCKLESS_ARM64_BIN", cross::build_arm64(root)?);
    }
    let tests = if tests.is_empty() { &[ARM64][..] } else { tests };
    runner.run(&PRODUCT_TESTS, &[&["--ignored"], tests].concat())
}
