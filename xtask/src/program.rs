//! Runs other programs and reports their errors.

use std::ffi::OsStr;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

/// A program to run, and how to install it.
pub(crate) struct Program {
    command: Command,
    shown: String,
    /// What to install if the program is missing.
    source: &'static str,
}

impl Program {
    /// The `cargo` that runs this task.
    pub(crate) fn cargo(root: &Path) -> Self {
        Self::cargo_at(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()), root)
    }

    /// The `cargo` with this path.
    pub(crate) fn cargo_at(cargo: impl AsRef<OsStr>, root: &Path) -> Self {
        let mut program = Self::new("cargo", "Rust 1.94 or later (rustup)");
        program.command = Command::new(cargo);
        // `cargo run` set these for xtask. Build scripts that watch them would run again with every other caller.
        let inherited = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        for name in
            inherited.filter(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_"))
        {
            program.command.env_remove(name);
        }
        program.within(root)
    }

    /// A program in `PATH`. `source` is printed if it is missing.
    pub(crate) fn new(name: &str, source: &'static str) -> Self {
        Self { command: Command::new(name), shown: name.to_owned(), source }
    }

    pub(crate) fn within(mut self, folder: &Path) -> Self {
        self.command.current_dir(folder);
        self
    }

    pub(crate) fn arguments<A: AsRef<OsStr>>(mut self, arguments: impl IntoIterator<Item = A>) -> Self {
        for argument in arguments {
            self.shown.push(' ');
            self.shown.push_str(&argument.as_ref().to_string_lossy());
            self.command.arg(argument);
        }
        self
    }

    pub(crate) fn variable(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.command.env(name, value);
        self
    }

    pub(crate) fn variables<'a>(mut self, variables: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        self.command.envs(variables);
        self
    }

    /// Sets a variable unless the environment of this task has it.
    pub(crate) fn default_variable(self, name: &str, value: impl AsRef<OsStr>) -> Self {
        if std::env::var_os(name).is_some() { self } else { self.variable(name, value) }
    }

    /// Runs the program with the output of this task. Fails if the program fails.
    pub(crate) fn run(mut self) -> Result<(), String> {
        println!("==> {}", self.shown);
        let status = self.command.status().map_err(|error| self.missing(&error))?;
        if status.success() { Ok(()) } else { Err(format!("{}: {status}", self.shown)) }
    }

    /// Runs the program and returns its standard output. Its standard error goes to that of this task.
    pub(crate) fn output(mut self) -> Result<String, String> {
        self.command.stderr(Stdio::inherit());
        let output = self.command.output().map_err(|error| self.missing(&error))?;
        if output.status.success() {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        } else {
            Err(format!("{}: {}", self.shown, output.status))
        }
    }

    /// Runs the program without showing its output, and returns whether it exists and succeeded.
    pub(crate) fn succeeds(mut self) -> bool {
        self.command.output().is_ok_and(|output| output.status.success())
    }

    /// Runs the program, forwards both outputs line by line, and passes each line to `each`. Returns whether it
    /// succeeded.
    pub(crate) fn lines(mut self, mut each: impl FnMut(&str)) -> Result<bool, String> {
        println!("==> {}", self.shown);
        let (output, writer) = std::io::pipe().map_err(|error| format!("pipe: {error}"))?;
        self.command.stdout(writer.try_clone().map_err(|error| format!("pipe: {error}"))?).stderr(writer);
        let mut child = self.command.spawn().map_err(|error| self.missing(&error))?;
        // The command holds the writing ends, and the pipe ends only without them.
        drop(self.command);
        for line in BufReader::new(output).split(b'\n') {
            let line = line.map_err(|error| format!("{}: {error}", self.shown))?;
            let line = String::from_utf8_lossy(&line);
            println!("{line}");
            each(&line);
        }
        let status = child.wait().map_err(|error| format!("{}: {error}", self.shown))?;
        Ok(status.success())
    }

    fn missing(&self, error: &std::io::Error) -> String {
        let name = self.shown.split(' ').next().unwrap_or_default();
        if error.kind() == std::io::ErrorKind::NotFound {
            format!("{name} is not installed: {}", self.source)
        } else {
            format!("{}: {error}", self.shown)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Program;

    #[test]
    fn a_default_does_not_override_the_environment() {
        let program = Program::new("printenv", "the Debian package coreutils")
            .default_variable("PATH", "default")
            .default_variable("DOCKLESS_XTASK_UNSET", "default");
        let printed = program.arguments(["PATH", "DOCKLESS_XTASK_UNSET"]).output().unwrap();
        assert_eq!(printed, format!("{}\ndefault\n", std::env::var("PATH").unwrap()));
    }
}
