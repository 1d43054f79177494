//! Code that serves clients, or works for the whole registry, must not take this node's ledger for the registry.

use super::finding::Finding;
use super::source::RustFile;

/// The folders that answer for the whole registry.
const GUARDED: [&str; 2] = ["serve/", "workers/"];

/// The calls that see only this node.
const CALLS: [&str; 2] = [".stored()", ".with_sources("];

/// The files that are about this node, and say so to their users.
const ABOUT_THIS_NODE: &[&str] = &[
    // Its disk, its health, its backup and its log of changes.
    "serve/admin/src/backup.rs",
    "serve/admin/src/changes.rs",
    "serve/admin/src/digest.rs",
    "serve/admin/src/problems.rs",
    "serve/admin/src/status.rs",
    "serve/admin/src/stored.rs",
    "serve/api/src/handler/route.rs",
    "serve/console/src/activity.rs",
    "serve/console/src/disk.rs",
    "serve/console/src/state.rs",
    // Rows of complete lists, which say "elsewhere" for what is not here.
    "serve/console/src/repositories.rs",
    "serve/console/src/tags.rs",
    // Its copies of other registries.
    "serve/agent/",
    "serve/v2/src/alias.rs",
    // The objects that `Contents::gather_objects` has just copied here.
    "serve/s3/src/store.rs",
    // The tags that `Contents::repository` has just fetched.
    "serve/admin/src/vulnerable.rs",
    // Each member scans the images that it stores, and receives the blobs that it lacks.
    "workers/scan/src/lib.rs",
    "workers/sync/src/local.rs",
];

pub(crate) fn check(source: &RustFile<'_>) -> Vec<Finding> {
    let is_in = |places: &[&str]| places.iter().any(|place| source.path.starts_with(place));
    if !is_in(&GUARDED) || is_in(ABOUT_THIS_NODE) {
        return Vec::new();
    }
    let lines = source.code.lines().enumerate();
    let uses = lines
        .filter(|(number, line)| !source.in_test(*number) && CALLS.iter().any(|call| line.contains(call)));
    let rule = "this node may store only a part of the registry: use Registry::contents";
    uses.map(|(number, _)| Finding::refuse(format!("{}:{}", source.path, number + 1), rule)).collect()
}
