//! The debug build. It has no flags or variables of its own, so plain cargo commands share it.

use std::path::Path;

use crate::program::Program;
use crate::workspace::{PRODUCT, PRODUCT_TESTS, Selection};

/// Whether a warning of rustc or clippy fails a build.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Warnings {
    Allow,
    Deny,
}

/// Builds the binary, and these programs of `tests/`.
pub(crate) fn product(root: &Path, tests: &[&str], warnings: Warnings) -> Result<(), String> {
    let mut arguments = vec![format!("--package={PRODUCT}"), format!("--bin={PRODUCT}")];
    if !tests.is_empty() {
        arguments.push(format!("--package={PRODUCT_TESTS}"));
    }
    arguments.extend(tests.iter().map(|name| format!("--test={name}")));
    build(root, &arguments, warnings)
}

/// Builds the tests of some packages.
pub(crate) fn tests(root: &Path, selection: &Selection<'_>) -> Result<(), String> {
    build(root, &[selection.packages(), vec!["--tests".to_owned()]].concat(), Warnings::Allow)
}

/// Builds what [`product`] leaves out of some packages, and fails on warnings.
pub(crate) fn tests_and_examples(root: &Path, selection: &Selection<'_>) -> Result<(), String> {
    if selection.0.is_empty() {
        return Ok(());
    }
    let targets = ["--tests", "--examples"].map(str::to_owned).to_vec();
    build(root, &[selection.packages(), targets].concat(), Warnings::Deny)
}

/// `-D warnings` would make it another build. cargo repeats the warnings of crates that it does not compile again.
fn build(root: &Path, arguments: &[String], warnings: Warnings) -> Result<(), String> {
    let mut warned = Vec::new();
    let cargo = Program::cargo(root).arguments(["build", "--locked", "--keep-going", "--color=never"]);
    if !cargo.arguments(arguments).lines(|line| warned.extend(warned_crate(line)))? {
        return Err("the build failed".to_owned());
    }
    if warnings == Warnings::Deny && !warned.is_empty() {
        return Err(format!("these crates have warnings: {}", warned.join(", ")));
    }
    Ok(())
}

/// The crate in cargo's line ``warning: `NAME` (lib) generated 2 warnings``.
pub(crate) fn warned_crate(line: &str) -> Option<String> {
    let (name, _) = line.strip_prefix("warning: `")?.split_once(") generated ")?;
    Some(format!("{})", name.replacen('`', "", 1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lint_of_clippy_fails_only_a_checked_build_also_when_nothing_is_compiled() {
        let example = crate::verify::tests::ExampleCrate::new(
            "lint",
            "/// A number.\npub fn one() -> u8 {\n    dbg!(1)\n}\n",
        );
        assert_eq!(build(example.folder(), &[], Warnings::Allow), Ok(()));
        let refusal = build(example.folder(), &[], Warnings::Deny).unwrap_err();
        assert_eq!(refusal, "these crates have warnings: example (lib)");
        assert_eq!(build(example.folder(), &["--release".to_owned()], Warnings::Deny), Ok(()));
    }

    #[test]
    fn warnings_of_cargo_itself_do_not_count() {
        assert_eq!(warned_crate("warning: spurious network error (3 tries remaining)"), None);
    }
}
