//! `cargo xtask ci`: checks, tests and real clients for a fresh clone, in which every crate is compiled once.
//!
//! `cargo clippy` and `cargo doc` would each analyse the workspace and its dependencies again. So clippy compiles the
//! tests, and rustdoc is left to `cargo xtask verify`.

use std::path::Path;

use crate::program::Program;
use crate::{pages, test, verify};

/// The environment of every build.
pub(crate) const VARIABLES: [(&str, &str); 3] = [
    ("RUSTC_WORKSPACE_WRAPPER", "clippy-driver"),
    ("RUSTFLAGS", "-D warnings"),
    // The tests start thousands of processes, and each would collect CPU jitter to seed its random numbers.
    ("AWS_LC_SYS_NO_JITTER_ENTROPY", "1"),
];

/// Everything but the client tests, which their runner compiles with the same variables.
const TARGETS: [&str; 4] = ["--lib", "--bins", "--examples", "--tests"];

pub(crate) fn run(root: &Path) -> Result<(), String> {
    test::with_clients(root, &VARIABLES, || {
        verify::sources(root)?;
        let cargo = || Program::cargo(root).variables(VARIABLES);
        cargo().arguments(["build", "--workspace", "--locked"]).arguments(TARGETS).run()?;
        cargo().arguments(["test", "--workspace", "--example=xtask"]).arguments(verify::DENY_TEST).run()?;
        let binary = test::binary(root)?;
        pages::check(root, &binary)?;
        Ok(binary)
    })
}
