//! Builds what a run needs and drives the load generator.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::program::Program;

/// A link to the folder of the profile that is measured.
const PROGRAMS: &str = "target/bench/programs";

/// The load generator, for [`program`].
pub(crate) const GENERATOR: &str = "examples/dockless-load";

/// Builds this registry, the load generator and the peers that come as pinned Go modules.
pub(crate) fn build(root: &Path, profile: &str) -> Result<(), String> {
    Program::cargo(root)
        .arguments(["build", "--locked", "--profile", profile, "--package=dockless", "--bin=dockless"])
        .arguments(["--package=dockless-load", "--example=dockless-load"])
        .arguments(["--package=dockless-meta", "--example=million_tags"])
        .run()?;
    let tools = tools(root);
    std::fs::create_dir_all(&tools).map_err(|error| error.to_string())?;
    if tools.join("registry").exists() && tools.join("olareg").exists() {
        return Ok(());
    }
    run(Command::new("go")
        .current_dir(root.join("xtask/peers"))
        .arg("build")
        .arg("-o")
        .arg(&tools)
        .arg("tool"))
}

/// Makes [`program`] name the programs of this profile.
pub(crate) fn select(root: &Path, profile: &str) -> Result<(), String> {
    let (link, folder) = (root.join(PROGRAMS), crate::test::target(root)?.join(profile));
    if !folder.join("dockless").is_file() {
        return Err(format!("{} has no dockless: leave out build=no", folder.display()));
    }
    std::fs::create_dir_all(root.join("target/bench")).map_err(|error| error.to_string())?;
    run(Command::new("ln").args(["-s", "-f", "-n"]).arg(folder).arg(link))
}

/// A program of this project, by its path in cargo's folder of a profile.
pub(crate) fn program(root: &Path, name: &str) -> PathBuf {
    root.join(PROGRAMS).join(name)
}

/// The folder of built Go peers.
pub(crate) fn tools(root: &Path) -> PathBuf {
    root.join("target/tools/peers")
}

/// Runs a command to its end; its failure is an error that shows the command.
pub(crate) fn run(command: &mut Command) -> Result<(), String> {
    let status = command.status().map_err(|error| format!("{command:?}: {error}"))?;
    if status.success() { Ok(()) } else { Err(format!("{command:?}: {status}")) }
}

/// The load generator with these words.
pub(crate) fn load(root: &Path, words: &[String]) -> Result<Value, String> {
    report_of(&mut generator(root, words))
}

/// Runs the load generator, and returns its report unless that has errors.
pub(crate) fn report_of(generator: &mut Command) -> Result<Value, String> {
    let output = generator.stderr(Stdio::inherit()).output().map_err(|error| error.to_string())?;
    if !output.status.success() {
        return Err(format!("{generator:?}: {}", output.status));
    }
    let value: Value =
        serde_json::from_slice(&output.stdout).map_err(|error| format!("{generator:?}: {error}"))?;
    match value["errors"].as_u64() {
        Some(errors) if errors > 0 => {
            Err(format!("{generator:?}: {errors} errors, the first: {}", value["first_error"]))
        }
        _ => Ok(value),
    }
}

/// Several generators beside each other; their results come in the order of their words.
pub(crate) fn load_all(root: &Path, all: &[Vec<String>]) -> Result<Vec<Value>, String> {
    std::thread::scope(|scope| {
        let running: Vec<_> = all.iter().map(|words| scope.spawn(|| load(root, words))).collect();
        let answers =
            running.into_iter().map(|one| one.join().map_err(|_| "a generator's thread panicked")?);
        answers.collect()
    })
}

/// The load generator, not started yet.
pub(crate) fn generator(root: &Path, words: &[String]) -> Command {
    let mut command = Command::new(program(root, GENERATOR));
    command.args(words);
    command
}

/// Pushes a file as one blob.
pub(crate) fn push_file(
    root: &Path,
    address: SocketAddr,
    file: &Path,
    digest: &str,
    way: &str,
) -> Result<f64, String> {
    let words = [
        "push-file".to_owned(),
        format!("to={}", address),
        format!("path={}", file.display()),
        format!("digest={digest}"),
        format!("way={way}"),
    ];
    load(root, &words)?["seconds"].as_f64().ok_or("no seconds in the report".to_owned())
}
