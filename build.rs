//! Tells the program the commit that it is built from. Only this small crate is compiled again after a commit.

use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    // Without the directory, git would find the repository of whoever packages an archive of the source.
    let output = Command::new("git").arg("--git-dir=.git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if let Some(commit) = git(&["rev-parse", "--short=12", "HEAD"]) {
        println!("cargo::rustc-env=SOURCE_COMMIT={commit}");
        // The log of HEAD grows with each commit and checkout.
        if let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"]) {
            println!("cargo::rerun-if-changed={log}");
        }
    }
}
