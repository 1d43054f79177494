//! `cargo xtask verify`: all checks for a change. Never writes files; `cargo xtask fix` does.

use std::path::Path;

use crate::program::Program;
use crate::{pages, test, tidy};

/// The arguments for `cargo deny`. [`advisories`] runs the check that needs the network.
const DENY: [&str; 6] = ["deny", "--workspace", "check", "bans", "licenses", "sources"];
/// The supported version of `cargo-deny`.
const DENY_SOURCE: &str = "cargo install --locked cargo-deny@0.20.2";
/// The arguments for `cargo test` that select the test of `cargo deny`.
pub(crate) const DENY_TEST: [&str; 5] = ["--locked", "--quiet", "--", "--ignored", "deny"];

/// The arguments for clippy. The client tests are disabled by default, so `--all-targets` leaves them out.
const CLIPPY: [&[&str]; 2] = [
    &["clippy", "--workspace", "--locked", "--all-targets"],
    &["clippy", "--workspace", "--locked", "--test=clients"],
];

/// Runs all checks but the tests, the fastest first.
pub(crate) fn checks(root: &Path) -> Result<(), String> {
    sources(root)?;
    cargo(root, &["test", "--package", "xtask"]).arguments(DENY_TEST).run()?;
    for words in CLIPPY {
        cargo(root, words).arguments(["--", "-D", "warnings"]).run()?;
    }
    cargo(root, &["doc", "--workspace", "--no-deps", "--locked"])
        .variable("RUSTDOCFLAGS", "-D warnings")
        .run()?;
    pages::check(root, &test::build(root)?)?;
    println!("verify: the checks passed");
    Ok(())
}

/// Runs the checks that compile nothing.
pub(crate) fn sources(root: &Path) -> Result<(), String> {
    cargo(root, &["fmt", "--all", "--check"]).run()?;
    tidy::run(root)?;
    deny(root)
}

/// Formats the code, applies clippy's fixes, and generates the pages.
pub(crate) fn fix(root: &Path) -> Result<(), String> {
    for words in CLIPPY {
        cargo(root, words).arguments(["--fix", "--allow-dirty", "--allow-staged"]).run()?;
    }
    cargo(root, &["fmt", "--all"]).run()?;
    pages::write(root)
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
mod tests;
