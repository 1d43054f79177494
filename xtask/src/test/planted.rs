//! Proves that the simulator can fail: applies each patch of `simulation/planted/` in turn, and demands that a seed
//! finds it. A patch with a line `Test: WORDS` must be found by `cargo xtask test WORDS` instead.

use std::fs;
use std::path::{Path, PathBuf};

use crate::program::Program;

const FOLDER: &str = "simulation/planted";

/// The seeds that must find each fault.
const SEEDS: &str = "1..301";

/// `cargo xtask test --long planted [NAME]...`. It changes the working tree while it runs.
pub(super) fn run(root: &Path, names: &[&str]) -> Result<(), String> {
    let (mut lines, mut missed) = (Vec::new(), 0);
    for patch in patches(root, names)? {
        apply(root, &patch, &[])?;
        let text = fs::read_to_string(&patch).unwrap_or_default();
        let found = match text.lines().find_map(|line| line.strip_prefix("Test: ")) {
            Some(words) => failed_test(root, words),
            None => first_failure(root),
        };
        apply(root, &patch, &["--reverse"])?;
        let found = found?;
        missed += usize::from(found.is_none());
        lines.push(format!("{}: {}", name(&patch), found.as_deref().unwrap_or("not found")));
    }
    println!("\n{}\n{} passed, {missed} failed", lines.join("\n"), lines.len() - missed);
    if missed == 0 { Ok(()) } else { Err(String::new()) }
}

fn name(patch: &Path) -> &str {
    patch.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default()
}

/// Those with these names, or all.
fn patches(root: &Path, names: &[&str]) -> Result<Vec<PathBuf>, String> {
    let entries = fs::read_dir(root.join(FOLDER)).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let mut all =
        Vec::from_iter(entries.map_err(|error| format!("{FOLDER}: {error}"))?.iter().map(fs::DirEntry::path));
    all.sort();
    if let Some(unknown) = names.iter().find(|wanted| all.iter().all(|patch| name(patch) != **wanted)) {
        return Err(format!("there is no {FOLDER}/{unknown}.patch"));
    }
    all.retain(|patch| names.is_empty() || names.contains(&name(patch)));
    Ok(all)
}

fn apply(root: &Path, patch: &Path, flags: &[&str]) -> Result<(), String> {
    let git = Program::new("git", "the Debian package git").within(root);
    git.arguments(["apply"]).arguments(flags).arguments([patch]).run()
}

/// The line of the first seed that fails. A build that fails has found nothing.
fn first_failure(root: &Path) -> Result<Option<String>, String> {
    let mut failure = None;
    let passed = Program::cargo(root)
        .arguments(["test", "--locked", "--package=dockless-simulation", "--", "--ignored", "--nocapture"])
        .arguments([super::long::SEEDS])
        .variables([("DOCKLESS_SEEDS", SEEDS), ("DOCKLESS_FIRST_FAILURE", "1")])
        .lines(|line| {
            if line.starts_with("seed ") {
                failure.get_or_insert_with(|| line.chars().take(200).collect());
            }
        })?;
    if passed || failure.is_some() { Ok(failure) } else { Err("the simulator did not run".to_owned()) }
}

/// The summary of a run in which a test has failed.
fn failed_test(root: &Path, words: &str) -> Result<Option<String>, String> {
    let mut summary = None;
    let passed =
        Program::cargo(root).arguments(["xtask", "test"]).arguments(words.split(' ')).lines(|line| {
            if line.contains(" passed, ") && line.ends_with(" failed") && !line.ends_with(" 0 failed") {
                summary = Some(line.to_owned());
            }
        })?;
    if passed || summary.is_some() { Ok(summary) } else { Err(format!("`test {words}` did not run")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_patch_still_applies() {
        let root = crate::root();
        let patches = patches(&root, &[]).unwrap();
        assert!(patches.len() >= 10);
        for patch in patches {
            apply(&root, &patch, &["--check"]).unwrap();
        }
    }
}
