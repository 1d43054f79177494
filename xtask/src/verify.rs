//! `cargo xtask verify`: all checks for a change. Never writes files; `cargo xtask fix` does.

mod changes;
mod features;

use std::path::Path;

use crate::build::{self, Warnings};
use crate::phases::Phases;
use crate::program::Program;
use crate::test::{self, Runner, Share};
use crate::workspace::{PRODUCT_TESTS, Selection, Workspace};
use crate::{pages, tidy};

/// The arguments for `cargo deny`. [`advisories`] runs the check that needs the network.
const DENY: [&str; 6] = ["deny", "--workspace", "check", "bans", "licenses", "sources"];
/// The supported version of `cargo-deny`.
const DENY_SOURCE: &str = "cargo install --locked cargo-deny@0.20.2";
/// The arguments for `cargo test` that select the tests of the lints and of `cargo deny`.
const TESTS_OF_CHECKS: [&str; 6] = ["--locked", "--quiet", "--", "--ignored", "::lints_", "deny"];

/// The arguments for clippy. The client tests are disabled by default, so `--all-targets` leaves them out.
const CLIPPY: [&[&str]; 2] = [
    &["clippy", "--workspace", "--locked", "--all-targets"],
    &["clippy", "--workspace", "--locked", "--test=clients"],
];

/// `cargo xtask verify [--changed[=COMMIT]] [--quick | --clients]`, with this share of the tests.
pub(crate) fn run(root: &Path, words: &[&str], share: Share) -> Result<(), String> {
    let (workspace, phases) = (Workspace::read(root)?, Phases::begin());
    let (mut selection, mut runs_tests, mut with_clients) = (workspace.all(), true, false);
    for word in words {
        match word.split_once('=').map_or((*word, None), |(flag, value)| (flag, Some(value))) {
            ("--changed", since) => {
                selection = changes::affected(root, &workspace, &changes::changed_files(root, since)?)?;
                let names: Vec<_> = selection.0.iter().map(|package| package.name.as_str()).collect();
                println!(
                    "affected: {}",
                    if names.is_empty() { "no crate".to_owned() } else { names.join(" ") }
                );
            }
            ("--quick", None) if !with_clients => runs_tests = false,
            ("--clients", None) if runs_tests => with_clients = true,
            _ => {
                return Err(format!(
                    "unexpected {word}: verify takes --changed[=COMMIT], and --quick or --clients"
                ));
            }
        }
    }
    if with_clients && !selection.has(PRODUCT_TESTS) {
        // They follow the guides, and use the files of `deploy/`.
        selection.0.extend(workspace.find(PRODUCT_TESTS));
    }
    let check = || checks(root, &workspace, &selection, &phases);
    let checked = if with_clients { test::while_installing_clients(root, &phases, check) } else { check() };
    if checked.is_err() || !runs_tests || selection.tests().is_empty() {
        phases.print();
        return checked.map(|()| println!("verify: the checks passed, and no tests ran"));
    }
    let mut runner = Runner::new(root, &workspace);
    phases.run("tests", || runner.run_selection(&selection, share, with_clients, &[]))?;
    phases.print();
    runner.finish()
}

/// Runs all checks but the tests, the fastest first.
fn checks(
    root: &Path,
    workspace: &Workspace,
    selection: &Selection<'_>,
    phases: &Phases,
) -> Result<(), String> {
    phases.run("format, rules and licences", || {
        cargo(root, &["fmt", "--all", "--check"]).run()?;
        tidy::run(root)?;
        features::check(root)?;
        deny(root)
    })?;
    // Without it, `.cargo/compile` falls back to rustc.
    if !Program::new("clippy-driver", "clippy").arguments(["--version"]).succeeds() {
        return Err("clippy is not installed: rustup component add clippy, then cargo clean".to_owned());
    }
    if selection.has(PRODUCT_TESTS) {
        phases
            .run("build and lint the product", || build::product(root, &["it", "clients"], Warnings::Deny))?;
    } else {
        phases.run("build and lint the binary", || build::product(root, &[], Warnings::Deny))?;
    }
    phases.run("generated pages", || pages::check(root, &workspace.binary()))?;
    phases.run("build and lint the unit tests", || build::tests_and_examples(root, selection))?;
    if selection.has("xtask") {
        phases.run("tests of the lints and bans", || {
            cargo(root, &["test", "--example=xtask"])
                .arguments(selection.packages())
                .arguments(TESTS_OF_CHECKS)
                .run()
        })?;
    }
    Ok(())
}

/// Formats the code, applies clippy's fixes, and generates the pages.
pub(crate) fn fix(root: &Path) -> Result<(), String> {
    for words in CLIPPY {
        cargo(root, words).arguments(["--fix", "--allow-dirty", "--allow-staged"]).run()?;
    }
    cargo(root, &["fmt", "--all"]).run()?;
    write_pages(root)
}

pub(crate) fn write_pages(root: &Path) -> Result<(), String> {
    build::product(root, &[], Warnings::Allow)?;
    pages::write(root, &Workspace::read(root)?.binary())
}

fn deny(root: &Path) -> Result<(), String> {
    if !cargo(root, &["deny", "--version"]).succeeds() {
        return Err(format!("cargo-deny is not installed: {DENY_SOURCE}"));
    }
    cargo(root, &DENY).arguments(["--hide-inclusion-graph"]).run()?;
    advisories(root)
}

/// Checks the dependencies for known vulnerabilities, if the database of advisories can be fetched.
fn advisories(root: &Path) -> Result<(), String> {
    if cargo(root, &["deny", "fetch", "db"]).succeeds() {
        return cargo(root, &["deny", "--workspace", "check", "advisories"]).run();
    }
    println!(
        "warning: the dependencies were not checked for known vulnerabilities, because `cargo deny fetch db` \
         could not fetch the database of advisories"
    );
    Ok(())
}

fn cargo(root: &Path, arguments: &[&str]) -> Program {
    Program::cargo(root).arguments(arguments)
}

#[cfg(test)]
pub(crate) mod tests;
