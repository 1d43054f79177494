//! `cargo xtask test`: the tiers of tests, and one line at the end that says how many passed.

mod conda;
mod engines;
pub(crate) mod long;
pub(crate) mod node_packages;
pub(crate) mod packages;
mod panics;
mod planted;
mod releases;
mod runner;
mod short;
mod summary;
mod tools;
mod trixie;

use std::path::{Path, PathBuf};

use crate::build::{self, Warnings};
use crate::phases::Phases;
use crate::workspace::{PRODUCT_TESTS, Selection, Workspace};
use engines::Series;
pub(crate) use runner::Runner;
pub(crate) use short::Share;

/// `cargo xtask test [--all | --clients] [CRATE] [FILTER]...`. Without any of these, it runs the short tier.
pub(crate) fn run(root: &Path, words: &[&str]) -> Result<(), String> {
    let share = if words.is_empty() { Share::Short } else { Share::All };
    let (with_clients, words) = match words {
        ["--all", rest @ ..] => (false, rest),
        ["--clients" | "--clients=all", rest @ ..] => (true, rest),
        _ => (false, words),
    };
    if let Some(flag) = words.iter().find(|word| word.starts_with('-')) {
        return Err(format!(
            "unexpected {flag}: write test [--all | --clients] [CRATE] [FILTER]..., or test --long"
        ));
    }
    let (workspace, phases) = (Workspace::read(root)?, Phases::begin());
    let (selection, filter) = match words.first().and_then(|word| workspace.find(word)) {
        Some(package) => (Selection(vec![package]), &words[1..]),
        None => (workspace.all(), words),
    };
    if selection.tests().is_empty() {
        return Err(format!(
            "{} has no tests of its own: `cargo xtask test tests` runs those of the product",
            words[0]
        ));
    }
    if with_clients && !selection.has(PRODUCT_TESTS) {
        return Err(format!(
            "the client tests are in the crate `tests`: write test --clients tests {}",
            words[0]
        ));
    }
    let build = || {
        if selection.has(PRODUCT_TESTS) {
            let programs: &[&str] = if with_clients { &["it", "clients"] } else { &["it"] };
            phases.run("build the product", || build::product(root, programs, Warnings::Allow))?;
        }
        phases.run("build the unit tests", || build::tests(root, &selection))
    };
    if with_clients { while_installing_clients(root, &phases, build) } else { build() }?;
    let mut runner = Runner::new(root, &workspace);
    phases.run("tests", || runner.run_selection(&selection, share, with_clients, filter))?;
    phases.print();
    runner.finish()
}

/// `cargo xtask ci clients`: only the tests with real clients.
pub(crate) fn run_clients(root: &Path) -> Result<(), String> {
    let (workspace, phases) = (Workspace::read(root)?, Phases::begin());
    let build = || phases.run("build the product", || build::product(root, &["clients"], Warnings::Allow));
    while_installing_clients(root, &phases, build)?;
    let mut runner = Runner::new(root, &workspace);
    phases.run("tests", || runner.run(&runner::CLIENTS, &[]))?;
    phases.print();
    runner.finish()
}

/// Installs the real clients beside `work`.
pub(crate) fn while_installing_clients<T>(
    root: &Path,
    phases: &Phases,
    work: impl FnOnce() -> Result<T, String>,
) -> Result<T, String> {
    packages::require_root()?;
    let target = target(root)?;
    std::thread::scope(|scope| {
        let installation = scope.spawn(|| {
            phases.run("install clients: Debian", packages::install)?;
            phases.run("install clients: Go and Python", || tools::build(root, &target))?;
            phases.run("install clients: conda", || conda::install_clients(&target.join("tools")))?;
            phases.run("install clients: docker 28", || Series::Docker28.install(&target.join("tools")))?;
            phases.run("install clients: npm", || node_packages::install(root, &target))?;
            phases.run("install clients: Debian 13", || trixie::make(&target.join("tools")))
        });
        let done = work()?;
        installation.join().map_err(|_| "the installation of the clients panicked")??;
        Ok(done)
    })
}

/// The directory that cargo builds into, whatever the environment says.
pub(crate) fn target(root: &Path) -> Result<PathBuf, String> {
    Ok(Workspace::read(root)?.target_directory)
}
