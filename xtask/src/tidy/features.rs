//! Features: every crate with tests selects those of the whole workspace, so that all share one build.

use super::crates::Crate;
use super::finding::Finding;
use super::tree::Tree;

/// The crate that depends on all third-party crates.
pub(super) const FOLDER: &str = "testkit/features";
const PACKAGE: &str = "dockless-features";

/// Finds what would let `cargo test --package` compile dependencies again.
pub(crate) fn check(tree: &Tree, crates: &[Crate]) -> Vec<Finding> {
    let Some(features) = crates.iter().find(|one| one.folder == FOLDER) else { return Vec::new() };
    let has = |one: &Crate, name: &str| one.dependencies.iter().any(|dependency| dependency.name == name);
    let mut findings = Vec::new();
    for one in crates {
        let manifest = tree.text(&one.manifest()).unwrap_or_default();
        if manifest.lines().any(|line| line == "[features]" || line.contains("workspace = true, features")) {
            findings.push(Finding::refuse(one.manifest(), "features are chosen only in the root manifest"));
        }
        // The dependencies of a macro are not linked, and have features of their own.
        if manifest.contains("proc-macro = true") {
            continue;
        }
        let is_own = |name: &str| crates.iter().any(|other| other.package == name);
        for lacking in one.dependencies.iter().filter(|one| !is_own(&one.name) && !has(features, &one.name)) {
            findings.push(Finding::refuse(features.manifest(), format!("add {}", lacking.name)));
        }
        let sources = format!("{}/src/", one.folder);
        let has_tests =
            tree.rust().any(|(path, text)| path.starts_with(&sources) && text.contains("#[cfg(test)]"));
        // xtask has to start before the other dependencies are compiled. It is a default member instead.
        if has_tests && one.folder != "xtask" && !has(one, PACKAGE) {
            findings.push(Finding::refuse(one.manifest(), format!("add {PACKAGE} to [dev-dependencies]")));
        }
    }
    findings
}
