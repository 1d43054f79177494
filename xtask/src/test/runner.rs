//! Runs tests with cargo-nextest where it is installed, and with `cargo test` elsewhere.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use super::summary::Summary;
use crate::program::Program;
use crate::workspace::{Selection, Workspace};

/// Tests at a time for each core. Many tests wait for other processes or for timers.
const TESTS_PER_CORE: usize = 2;

/// The arguments of cargo that select the tests with real clients.
pub(super) const CLIENTS: [&str; 2] = ["--package=dockless-tests", "--test=clients"];

/// Runs tests and counts their results.
pub(crate) struct Runner<'a> {
    root: &'a Path,
    has_nextest: bool,
    variables: Vec<(&'static str, OsString)>,
    summary: Summary,
}

impl<'a> Runner<'a> {
    pub(crate) fn new(root: &'a Path, workspace: &Workspace) -> Self {
        let (binary, tools) = (workspace.binary(), workspace.target_directory.join("tools"));
        Self {
            root,
            has_nextest: Program::cargo(root).arguments(["nextest", "--version"]).succeeds(),
            variables: vec![("DOCKLESS_BIN", binary.into()), ("DOCKLESS_TOOLS", tools.into())],
            summary: Summary::default(),
        }
    }

    /// Sets an environment variable for all later tests.
    pub(super) fn set(&mut self, name: &'static str, value: impl AsRef<OsStr>) {
        self.variables.push((name, value.as_ref().to_owned()));
    }

    /// Runs the tests of some packages. In one call of nextest, client tests that must take turns run beside others.
    pub(crate) fn run_selection(
        &mut self,
        selection: &Selection<'_>,
        with_clients: bool,
        filter: &[&str],
    ) -> Result<(), String> {
        let tests = selection.tests();
        let tests: Vec<_> = tests.iter().map(String::as_str).collect();
        match (with_clients, self.has_nextest) {
            (false, _) => self.run(&tests, filter),
            (true, true) => self.run(&[&tests[..], &CLIENTS].concat(), filter),
            (true, false) => self.run(&tests, filter).and_then(|()| self.run(&CLIENTS, filter)),
        }
    }

    /// Runs the targets that `selection` names for cargo. `filter` has arguments of libtest, which nextest understands.
    pub(super) fn run(&mut self, selection: &[&str], filter: &[&str]) -> Result<(), String> {
        // Some client tests share files of the machine. Only nextest can keep just those apart.
        let threads = if selection == CLIENTS && !self.has_nextest {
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

    /// Prints the sum of all runs; `Err` if a test failed.
    pub(crate) fn finish(self) -> Result<(), String> {
        self.summary.print()
    }
}
