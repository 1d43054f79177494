//! Runs a container with `ctr`.
//!
//! On a busy machine, ctr can close its pipes before it has read what a short-lived container has printed, and still
//! succeeds. So the shim writes the output to a file, which is complete when the task has been deleted.

use std::fs;

use super::Sandbox;
use super::tool::Tool;

const OUTPUT_FILE: &str = "container-output.txt";

/// The words after `ctr` that run a container and keep its output for `take_output`.
pub(crate) fn run_words(sandbox: &Sandbox) -> String {
    format!("run --rm --log-uri file://{}", sandbox.path(OUTPUT_FILE).display())
}

/// What the container has printed. The file is removed, because the next container would append to it.
#[track_caller]
pub(crate) fn take_output(sandbox: &Sandbox) -> String {
    let path = sandbox.path(OUTPUT_FILE);
    let output = fs::read_to_string(&path).expect("the shim has written no output file");
    fs::remove_file(path).unwrap();
    output
}

/// Runs `ctr run` with these arguments, which must succeed, and returns what the container has printed.
#[track_caller]
pub(crate) fn run(ctr: Tool, sandbox: &Sandbox, arguments: &[&str]) -> String {
    let ended = arguments.iter().fold(ctr.words(&run_words(sandbox)), Tool::arg).run();
    assert!(
        ended.succeeded(),
        "{ended}{}",
        fs::read_to_string(sandbox.path(OUTPUT_FILE)).unwrap_or_default()
    );
    take_output(sandbox)
}
