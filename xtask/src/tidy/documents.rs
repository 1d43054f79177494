//! ARCHITECTURE.md must have one row per crate.

use super::crates::Crate;
use super::finding::Finding;
use super::tree::Tree;

const MAP: &str = "ARCHITECTURE.md";

/// Each crate has exactly one row, which starts with its folder in bold, and no row describes a missing crate.
pub(crate) fn check(tree: &Tree, crates: &[Crate]) -> Vec<Finding> {
    let Some(text) = tree.text(MAP) else {
        return vec![Finding::refuse(MAP, "missing: it describes the project, with one row per crate")];
    };
    let headed: Vec<&str> = text.lines().filter_map(heading).collect();
    let mut findings = Vec::new();
    for one in crates {
        let folder = if one.folder.is_empty() { "src" } else { &one.folder };
        let times = headed.iter().filter(|name| **name == folder).count();
        if times != 1 {
            let rule = format!(
                "`{folder}` has {times} rows instead of one (a row of the table that starts with the folder in bold)"
            );
            findings.push(Finding::refuse(MAP, rule));
        }
    }
    for name in headed {
        if name != "src" && !crates.iter().any(|one| one.folder == name) {
            findings.push(Finding::refuse(MAP, format!("`{name}` is not a crate of this workspace")));
        }
    }
    findings
}

/// The folder at the start of a row, in bold: `| **base/oci** | ..`.
fn heading(line: &str) -> Option<&str> {
    let (name, _) = line.strip_prefix("| **")?.split_once("**")?;
    let known = ["simulation", "src", "testkit", "tests", "xtask"].contains(&name) || name.contains('/');
    known.then_some(name)
}
