//! The two debug builds.
//!
//! The plain one is that of `cargo build`: unoptimised, and quick to make. The checked one is optimised a little, and
//! compiled by clippy. It takes twice as long, and runs a seed of the simulator five times as fast. Variables select
//! it, so that they also reach the cargo that nextest and the tests call.

use std::ffi::OsString;
use std::path::Path;

use crate::program::Program;
use crate::workspace::{PRODUCT, PRODUCT_TESTS, Selection};

/// Whether a warning of rustc or clippy fails a build.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Warnings {
    Allow,
    Deny,
}

/// The variables of the checked build. `.ci/run` sets them too.
pub(crate) fn checked_variables(root: &Path) -> [(&'static str, OsString); 2] {
    [
        ("CARGO_PROFILE_DEV_OPT_LEVEL", "1".into()),
        ("RUSTC_WORKSPACE_WRAPPER", root.join(".cargo/compile").into()),
    ]
}

/// Whether the environment of this task selects the checked build.
pub(crate) fn is_checked(root: &Path) -> bool {
    let [_, (name, wrapper)] = checked_variables(root);
    std::env::var_os(name) == Some(wrapper)
}

/// Runs this task again, for the checked build. A level in the environment is kept.
pub(crate) fn rerun_checked(root: &Path, words: &[&str]) -> Result<(), String> {
    let own = std::env::current_exe().map_err(|error| format!("the path of xtask: {error}"))?;
    let [(level_name, level), (wrapper_name, wrapper)] = checked_variables(root);
    let task = Program::new(&own.display().to_string(), "cargo xtask").arguments(words);
    // The task has printed why it failed.
    task.default_variable(level_name, level).variable(wrapper_name, wrapper).run().map_err(|_| String::new())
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
    build_with(Program::cargo(root), arguments, warnings)
}

fn build_with(cargo: Program, arguments: &[String], warnings: Warnings) -> Result<(), String> {
    let mut warned = Vec::new();
    let cargo = cargo.arguments(["build", "--locked", "--keep-going", "--color=never"]);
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
    #[ignore = "cargo xtask verify runs it: it needs clippy"]
    fn lints_fail_only_a_build_that_denies_them_also_when_nothing_is_compiled() {
        let example = crate::verify::tests::ExampleCrate::new(
            "lint",
            "/// A number.\npub fn one() -> u8 {\n    dbg!(1)\n}\n",
        );
        let build = |arguments: &[String], warnings| {
            let mut cargo = Program::cargo(example.folder());
            for (name, value) in example.variables() {
                cargo = cargo.variable(name, value);
            }
            build_with(cargo, arguments, warnings)
        };
        assert_eq!(build(&[], Warnings::Allow), Ok(()));
        assert_eq!(build(&[], Warnings::Deny).unwrap_err(), "these crates have warnings: example (lib)");
        assert_eq!(build(&["--release".to_owned()], Warnings::Deny), Ok(()));
    }

    #[test]
    fn ci_selects_the_checked_build() {
        let script = std::fs::read_to_string(crate::root().join(".ci/run")).unwrap();
        for (name, value) in checked_variables(Path::new("$PWD")) {
            assert!(script.contains(&format!("export {name}={}\n", value.display())), "{name}");
        }
    }

    #[test]
    fn warnings_of_cargo_itself_do_not_count() {
        assert_eq!(warned_crate("warning: spurious network error (3 tries remaining)"), None);
    }
}
