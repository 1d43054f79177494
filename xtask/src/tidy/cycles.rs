//! The top-level modules of a crate must not import each other in a cycle.

use std::collections::{BTreeMap, BTreeSet};

use super::crates::Crate;
use super::finding::Finding;
use super::source::{RustFile, words};
use super::tree::Tree;

/// The crates that still have such a cycle. One that is untangled leaves the list, and none joins it.
const TANGLED: &[&str] = &[
    "app/config",
    "base/fuse",
    "base/runtime",
    "serve/admin",
    "serve/agent",
    "serve/common",
    "serve/console",
    "serve/legacy",
    "serve/s3",
    "serve/tls",
    "serve/volumes",
    "sources/engines",
    "sources/layers",
    "sources/upstream",
    "workers/webhooks",
];

/// The modules that each module imports.
type Imports<'a> = BTreeMap<&'a str, BTreeSet<String>>;

pub(crate) fn check(tree: &Tree, crates: &[Crate]) -> Vec<Finding> {
    let finding = |one: &Crate| {
        let imports = imports(tree, &one.folder);
        let rule = match (find_cycle(&imports), TANGLED.contains(&one.folder.as_str())) {
            (Some(cycle), false) => format!("its modules import each other: {}", cycle.join(" -> ")),
            (None, true) if imports.len() > 1 => {
                "it has no import cycle any more: remove it from TANGLED".to_owned()
            }
            _ => return None,
        };
        Some(Finding::refuse(one.manifest(), rule))
    };
    let is_product = |one: &&Crate| one.folder.contains('/') && !one.folder.starts_with("testkit/");
    crates.iter().filter(is_product).filter_map(finding).collect()
}

/// Counts the paths from the root of the crate, outside of tests. A name that the root exports stands for its module.
fn imports<'a>(tree: &'a Tree, folder: &str) -> Imports<'a> {
    let (prefix, mut imports) = (format!("{folder}/src/"), Imports::new());
    let root = RustFile::new("", tree.text(&format!("{prefix}lib.rs")).unwrap_or_default()).code;
    let exports = Vec::from_iter(
        root.split("pub use ").skip(1).filter_map(|rest| rest.split(';').next()?.split_once("::")),
    );
    let owner = |name: &str| {
        let export = exports
            .iter()
            .find(|(_, names)| name.starts_with(char::is_uppercase) && !words(names, name).is_empty());
        export.map_or(name, |(module, _)| module).to_owned()
    };
    for (path, text) in tree.rust() {
        let Some(module) = path.strip_prefix(&prefix).and_then(|rest| rest.split(['/', '.']).next()) else {
            continue;
        };
        let source = RustFile::new(path, text);
        let is_top_level = !path[prefix.len()..].contains('/');
        let supers = if is_top_level { words(&source.code, "super") } else { Vec::new() };
        for at in words(&source.code, "crate").into_iter().chain(supers) {
            let Some(rest) = source.code[at + "crate".len()..].strip_prefix("::") else { continue };
            if !source.in_test(source.code[..at].matches('\n').count()) {
                let others = first_names(rest).into_iter().map(owner).filter(|other| other != module);
                imports.entry(module).or_default().extend(others);
            }
        }
    }
    imports
}

/// The first name of a path, or of each path in a list such as `{a::B, c}`.
fn first_names(path: &str) -> Vec<&str> {
    let paths = match path.strip_prefix('{') {
        Some(list) => list.split(';').next().unwrap_or_default().split(',').collect(),
        None => vec![path],
    };
    let is_end = |letter: char| !letter.is_alphanumeric() && letter != '_';
    paths.into_iter().filter_map(|path| path.trim_start().split(is_end).next()).collect()
}

/// The modules of one cycle, with the first again at the end.
fn find_cycle<'a>(imports: &'a Imports<'_>) -> Option<Vec<&'a str>> {
    // A module that imports none of the remaining ones is in no cycle.
    let mut remaining = BTreeSet::from_iter(imports.keys().copied());
    let next = |module: &str, remaining: &BTreeSet<&str>| {
        imports[module].iter().map(String::as_str).find(|other| remaining.contains(other))
    };
    while let Some(leaf) = remaining.iter().copied().find(|module| next(module, &remaining).is_none()) {
        remaining.remove(leaf);
    }
    let mut path = vec![*remaining.first()?];
    loop {
        let module = next(path.last()?, &remaining)?;
        let earlier = path.iter().position(|one| *one == module);
        path.push(module);
        if let Some(start) = earlier {
            return Some(path.split_off(start));
        }
    }
}
