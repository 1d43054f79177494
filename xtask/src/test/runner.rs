//! Runs tests with cargo-nextest where it is installed, and with `cargo test` elsewhere.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use super::summary::Summary;
use crate::program::Program;

/// Tests at a time for each core. Many tests wait for other processes or for timers.
const TESTS_PER_CORE: usize = 2;

/// A set of test binaries.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Suite {
    /// Unit and integration tests.
    Workspace,
    /// Tests with real clients.
    Clients,
    /// The tests of discovery, optimised.
    Discovery,
}

/// Runs suites and counts their results.
pub(super) struct Runner<'a> {
    root: &'a Path,
    has_nextest: bool,
    variables: Vec<(&'static str, OsString)>,
    summary: Summary,
}

impl<'a> Runner<'a> {
    pub(super) fn new(root: &'a Path, binary: &Path) -> Result<Self, String> {
        let tools = super::target(root)?.join("tools");
        Ok(Self {
            root,
            has_nextest: Program::cargo(root).arguments(["nextest", "--version"]).succeeds(),
            variables: vec![("DOCKLESS_BIN", binary.into()), ("DOCKLESS_TOOLS", tools.into())],
            summary: Summary::default(),
        })
    }

    /// Sets an environment variable for all later suites.
    pub(super) fn set(&mut self, name: &'static str, value: impl AsRef<OsStr>) {
        self.variables.push((name, value.as_ref().to_owned()));
    }

    /// Runs a suite. `filter` has arguments of libtest, which nextest understands too.
    pub(super) fn run(&mut self, suite: Suite, filter: &[&str]) -> Result<(), String> {
        // `--package` would select other features, and compile dependencies again.
        let selection: &[&str] = match suite {
            Suite::Workspace => &["--workspace", "--tests"],
            Suite::Clients => &["--workspace", "--test=clients"],
            Suite::Discovery => &["--package=dockless-transport", "--lib", "--release"],
        };
        // Some client tests share files of the machine. Only nextest can keep just those apart.
        let threads = if suite == Suite::Clients && !self.has_nextest {
            1
        } else {
            std::thread::available_parallelism().map_or(1, usize::from) * TESTS_PER_CORE
        };
        let (command, threads_variable): (&[&str], _) = if self.has_nextest {
            (&["nextest", "run"], "NEXTEST_TEST_THREADS")
        } else {
            (&["test"], "RUST_TEST_THREADS")
        };
        let program = Program::cargo(self.root)
            .arguments(
                [command, selection, &["--locked", "--no-fail-fast", "--color=never", "--"], filter].concat(),
            )
            .default_variable(threads_variable, threads.to_string());
        let program =
            self.variables.iter().fold(program, |program, (name, value)| program.variable(name, value));
        let passed = program.lines(|line| self.summary.read(line))?;
        self.summary.ended(passed);
        Ok(())
    }

    /// Prints the sum of all suites; `Err` if a test failed.
    pub(super) fn finish(self) -> Result<(), String> {
        self.summary.print()
    }
}
