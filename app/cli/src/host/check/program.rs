//! Runs the command line programs of engines, with a time limit.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use dockless_runtime::{Runtime, timeout};
use rustix::process::{Pid, Signal, kill_process_group};

/// The time limit of each call to an engine. One that goes past its mirror may wait 30 s for a connection.
pub(super) const CALL_MAX: Duration = Duration::from_secs(60);

/// The output of a program that reads a short `input`. The error has its message.
pub(super) async fn run(program: &str, arguments: &[&str], input: &str) -> io::Result<String> {
    let mut command = Command::new(program);
    // The group also ends docker's plugins.
    command
        .args(arguments)
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child =
        command.spawn().map_err(|error| io::Error::other(format!("cannot run {program}: {error}")))?;
    if let Some(mut stdin) = child.stdin.take() {
        // A program that ends without reading says why.
        let _: io::Result<()> = stdin.write_all(input.as_bytes());
    }
    let group = Pid::from_child(&child);
    let runtime = Runtime::real();
    let waiting = runtime.blocking("run an engine's program", move || child.wait_with_output());
    let Ok(output) = timeout(&*runtime.clock, CALL_MAX, waiting).await else {
        // It may have ended just now.
        let _: Result<(), _> = kill_process_group(group, Signal::KILL);
        return Err(timed_out());
    };
    let output = output.map_err(io::Error::other)??;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let messages = String::from_utf8_lossy(&output.stderr);
    let lines = Vec::from_iter(messages.lines().map(str::trim).filter(|line| !line.is_empty()));
    let Some(last) = lines.len().checked_sub(1) else {
        return Err(io::Error::other(format!("{program} ended with {}", output.status)));
    };
    // Progress and warnings come before the error, which may have several lines.
    let first = lines.iter().position(|line| line.to_ascii_lowercase().starts_with("error"));
    Err(io::Error::other(lines[first.unwrap_or(last)..].join(" ")))
}

pub(super) fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("no result within {} s", CALL_MAX.as_secs()))
}
