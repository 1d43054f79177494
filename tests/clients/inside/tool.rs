//! A client program with the environment of a sandbox and a time limit.

use std::ffi::OsStr;
use std::io::Write as _;
use std::process::{Command, Output, Stdio};

/// The time limit of a command, in seconds. The slowest one, a pull of 1 GB on a busy machine, takes a quarter of it.
const LIMIT: &str = "240";

/// Builds and runs a command.
pub(crate) struct Tool {
    command: Command,
    shown: String,
    input: Option<String>,
}

impl Tool {
    /// Creates a command for a program by name or path, without the caller's environment variables.
    pub(crate) fn new(program: impl AsRef<OsStr>) -> Self {
        let program = program.as_ref();
        let mut command = Command::new("timeout");
        command.args(["--kill-after=5", LIMIT]).arg(program).env_clear();
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Self { command, shown: program.to_string_lossy().into_owned(), input: None }
    }

    pub(crate) fn arg(mut self, argument: impl AsRef<OsStr>) -> Self {
        self.shown.push(' ');
        self.shown.push_str(&argument.as_ref().to_string_lossy());
        self.command.arg(argument);
        self
    }

    pub(crate) fn args<const N: usize>(self, arguments: [&str; N]) -> Self {
        arguments.into_iter().fold(self, Self::arg)
    }

    /// Adds arguments from one line, separated by spaces.
    pub(crate) fn words(self, line: &str) -> Self {
        line.split_whitespace().fold(self, Self::arg)
    }

    pub(crate) fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.command.env(name, value);
        self
    }

    /// Sets the standard input.
    pub(crate) fn input(mut self, text: &str) -> Self {
        self.command.stdin(Stdio::piped());
        self.input = Some(text.to_owned());
        self
    }

    pub(crate) fn within(mut self, folder: impl AsRef<std::path::Path>) -> Self {
        self.command.current_dir(folder);
        self
    }

    /// Runs the command and waits for its end.
    #[track_caller]
    pub(crate) fn run(mut self) -> ToolOutput {
        let mut child = self.command.spawn().unwrap_or_else(|error| panic!("{}: {error}", self.shown));
        if let Some(input) = &self.input {
            // A program that fails before reading its input closes the pipe. Its output contains the reason.
            let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        }
        let output = child.wait_with_output().unwrap();
        ToolOutput::new(self.shown, &output)
    }

    /// Runs the command, which must succeed, and returns its standard output.
    #[track_caller]
    pub(crate) fn ok(self) -> String {
        self.run().ok()
    }

    /// Runs the command, which must fail, and returns its complete output.
    #[track_caller]
    pub(crate) fn fails(self) -> String {
        self.run().fails()
    }
}

/// The exit code and output of a program.
pub(crate) struct ToolOutput {
    shown: String,
    code: Option<i32>,
    output: String,
    messages: String,
}

impl ToolOutput {
    fn new(shown: String, output: &Output) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Self {
            shown,
            code: output.status.code(),
            output: text(&output.stdout),
            messages: text(&output.stderr),
        }
    }

    pub(crate) fn code(&self) -> Option<i32> {
        self.code
    }

    pub(crate) fn succeeded(&self) -> bool {
        self.code == Some(0)
    }

    #[track_caller]
    pub(crate) fn ok(self) -> String {
        assert_eq!(self.code, Some(0), "{self}");
        self.output
    }

    /// The complete output, including messages. The program must have succeeded.
    #[track_caller]
    pub(crate) fn everything(self) -> String {
        assert_eq!(self.code, Some(0), "{self}");
        format!("{}{}", self.messages, self.output)
    }

    #[track_caller]
    pub(crate) fn fails(self) -> String {
        // Codes from 124 to 137 come from `timeout`: the program was killed or did not start.
        let is_own = |code| code != 0 && (code == 125 || !(124..=137).contains(&code));
        assert!(self.code.is_some_and(is_own), "{self}");
        format!("{}{}", self.messages, self.output)
    }
}

impl std::fmt::Display for ToolOutput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { shown, code, output, messages } = self;
        write!(f, "`{shown}` ended with {code:?} and said:\n{output}{messages}")
    }
}

/// Checks that `text` contains all `parts`.
#[track_caller]
pub(crate) fn contains_all(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "expected \"{part}\" in:\n{text}");
    }
}
