//! Commands of the real binary.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use crate::process::binary;

/// The result of a command.
pub struct CommandResult {
    /// The exit code; `None` after a signal.
    pub code: Option<i32>,
    /// The standard output.
    pub stdout: String,
    /// The standard error.
    pub stderr: String,
}

impl CommandResult {
    /// Checks the exit code. On failure, shows the complete output.
    #[track_caller]
    pub fn expect(self, code: i32) -> Self {
        assert_eq!(self.code, Some(code), "stdout:\n{}\nstderr:\n{}", self.stdout, self.stderr);
        self
    }

    /// Parses the standard output as JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error} in:\n{}", self.stdout))
    }

    /// Checks that the standard error contains `text`.
    #[track_caller]
    pub fn assert_stderr(&self, text: &str) {
        assert!(self.stderr.contains(text), "`{text}` is not in:\n{}", self.stderr);
    }
}

/// Runs `dockless` with only these environment variables.
pub fn run_with(variables: &[(&str, &str)], arguments: &[&str]) -> CommandResult {
    run_with_input(variables, arguments, Stdio::null())
}

/// As [`on`], with a terminal on which `answer` was typed.
#[expect(clippy::disallowed_methods, reason = "opens a real terminal")]
pub fn typed_on(data: &Path, arguments: &[&str], answer: &str) -> CommandResult {
    // The controlling side counts as a terminal too, and reads the echo of what is written to it.
    let mut terminal = std::fs::File::options().read(true).write(true).open("/dev/ptmx").expect("a terminal");
    writeln!(terminal, "{answer}").expect("a terminal takes a line");
    let data = data.to_str().expect("temporary paths are text");
    run_with_input(&[], &[arguments, &["--data", data]].concat(), terminal.into())
}

fn run_with_input(variables: &[(&str, &str)], arguments: &[&str], input: Stdio) -> CommandResult {
    let mut command = Command::new(binary());
    command.env_clear().envs(variables.iter().copied()).args(arguments).stdin(input);
    let Output { status, stdout, stderr } = command.output().expect("the binary can be executed");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("output is text");
    CommandResult { code: status.code(), stdout: text(stdout), stderr: text(stderr) }
}

/// Runs `dockless` with an empty environment.
pub fn run(arguments: &[&str]) -> CommandResult {
    run_with(&[], arguments)
}

/// Runs a command for the node with the data directory `data`.
pub fn on(data: &Path, arguments: &[&str]) -> CommandResult {
    let data = data.to_str().expect("temporary paths are text");
    run(&[arguments, &["--data", data]].concat())
}
