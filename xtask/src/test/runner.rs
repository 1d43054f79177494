//! Runs tests with cargo-nextest where it is installed, and with `cargo test` elsewhere.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use super::short::{PRODUCT, SIMULATION, Share};
use super::summary::Summary;
use crate::program::Program;
use crate::workspace::{Selection, Workspace};

/// Tests at a time for each core, of those in `tests/`, which mostly wait for other processes or for timers.
const WAITING_TESTS_PER_CORE: usize = 6;

/// The same for the others. For nextest, `threads-required` in `.config/nextest.toml` gives the ratio.
const COMPUTING_TESTS_PER_CORE: usize = 2;

/// The arguments of cargo that select the tests of the whole product.
pub(super) const PRODUCT_TESTS: [&str; 2] = ["--package=dockless-tests", "--test=it"];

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

    /// Runs the tests of some packages. In one call of nextest, tests that wait or take turns run beside the others.
    pub(crate) fn run_selection(
        &mut self,
        selection: &Selection<'_>,
        share: Share,
        with_clients: bool,
        filter: &[&str],
    ) -> Result<(), String> {
        let clients: &[&str] = if with_clients { &CLIENTS } else { &[] };
        if self.has_nextest {
            return self
                .run(&[&words(&[selection.tests(), share.filterset()].concat()), clients].concat(), filter);
        }
        let crates = selection.without(&[PRODUCT.package, SIMULATION.package]).tests();
        if share != Share::Rest && !crates.is_empty() {
            self.run(&words(&crates), filter)?;
        }
        for program in [PRODUCT, SIMULATION].iter().filter(|program| selection.has(program.package)) {
            let target = [format!("--package={}", program.package), format!("--test={}", program.name)];
            self.run(&words(&target), &[&share.filter(program), filter].concat())?;
        }
        if with_clients { self.run(clients, filter) } else { Ok(()) }
    }

    /// Runs the targets that `selection` names for cargo. `filter` has arguments of libtest, which nextest understands.
    pub(super) fn run(&mut self, selection: &[&str], filter: &[&str]) -> Result<(), String> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let threads = if self.has_nextest || selection == PRODUCT_TESTS {
            cores * WAITING_TESTS_PER_CORE
        } else if selection == CLIENTS {
            // Some client tests share files of the machine. Only nextest can keep just those apart.
            1
        } else {
            cores * COMPUTING_TESTS_PER_CORE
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

fn words(arguments: &[String]) -> Vec<&str> {
    arguments.iter().map(String::as_str).collect()
}
