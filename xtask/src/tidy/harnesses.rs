//! Test harnesses: a library with `test = false` has no unit tests, because they would never run.

use super::finding::Finding;
use super::tree::Tree;

/// Finds unit tests in libraries whose harness is switched off.
pub(crate) fn check(tree: &Tree) -> Vec<Finding> {
    let without_harness = tree.files().filter_map(|(path, text)| {
        let folder = path.strip_suffix("/Cargo.toml")?;
        let manifest: toml::Table = text.parse().ok()?;
        (!manifest.get("lib")?.get("test")?.as_bool()?).then(|| (path, format!("{folder}/src/")))
    });
    let has_tests = |sources: &str| {
        tree.rust().any(|(path, text)| path.starts_with(sources) && text.contains("#[cfg(test)]"))
    };
    without_harness
        .filter(|(_, sources)| has_tests(sources))
        .map(|(path, _)| {
            Finding::refuse(path, "the unit tests of this crate never run: remove `test = false`")
        })
        .collect()
}
