//! The binary alone selects the same features as the tests. Otherwise `cargo build` would compile a second copy.

use std::collections::BTreeSet;
use std::path::Path;

use crate::program::Program;

/// Fails if a dependency of the binary has other features in the build of the tests.
pub(super) fn check(root: &Path) -> Result<(), String> {
    let tree = |selection: &[&str]| {
        let words = ["tree", "--locked", "--prefix=none", "--format={p} with [{f}]"];
        Program::cargo(root).arguments(words).arguments(selection).output()
    };
    compare(&tree(&["--package=dockless", "--edges=no-dev"])?, &tree(&["--workspace"])?)
}

fn compare(binary: &str, tests: &str) -> Result<(), String> {
    // cargo marks a package that it has listed before.
    let builds = |tree: &str| tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect();
    let (binary, tests): (BTreeSet<_>, BTreeSet<_>) = (builds(binary), builds(tests));
    match binary.difference(&tests).next() {
        None => Ok(()),
        Some(build) => Err(format!(
            "the binary has {build}, and a dependency of the tests adds features to it: add these in the root manifest"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::compare;

    #[test]
    fn a_feature_that_only_tests_select_is_refused() {
        let binary = "a v1 with [std]\nb v1 with [] (*)\n";
        assert_eq!(compare(binary, "a v1 with [std] (*)\nb v1 with []\nc v1 with [x]\n"), Ok(()));
        assert!(compare(binary, "a v1 with [default,std]\nb v1 with []\n").unwrap_err().contains("a v1"));
    }
}
