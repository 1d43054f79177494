//! `cargo xtask tidy`: project rules that a path, a manifest or a line of text can break.

mod binaries;
mod crates;
mod cycles;
mod declared;
mod documents;
mod features;
mod finding;
mod harnesses;
mod layers;
mod manual;
mod names;
mod owners;
mod source;
mod terminal;
mod tree;
mod views;
mod words;

use std::path::Path;

use finding::Finding;
use tree::Tree;

/// Checks the checkout at `root` and prints the findings; `Err` if a rule is broken.
pub(crate) fn run(root: &Path) -> Result<(), String> {
    let tree = Tree::load(root)?;
    let findings = check(&tree);
    for finding in &findings {
        println!("error: {}: {}", finding.place, finding.rule);
    }
    println!("tidy: {} files, {} errors", tree.len(), findings.len());
    if findings.is_empty() { Ok(()) } else { Err(format!("tidy: {} broken rules", findings.len())) }
}

/// All findings, sorted by place.
pub(crate) fn check(tree: &Tree) -> Vec<Finding> {
    let (crates, mut findings) = crates::read(tree);
    findings.extend(binaries::check(tree));
    findings.extend(harnesses::check(tree));
    findings.extend(features::check(tree, &crates));
    findings.extend(layers::check(&crates));
    findings.extend(cycles::check(tree, &crates));
    findings.extend(owners::check_dependencies(&crates));
    findings.extend(documents::check(tree, &crates));
    findings.extend(declared::check(tree, &crates));
    findings.extend(manual::check(tree));
    findings.extend(names::check(tree));
    for (path, text) in tree.rust() {
        let source = source::RustFile::new(path, text);
        findings.extend(owners::check_uses(&source));
        findings.extend(terminal::check(&source));
        findings.extend(views::check(&source));
        findings.extend(words::check(&source));
    }
    findings.sort();
    findings.dedup();
    findings
}

#[cfg(test)]
mod tests;
