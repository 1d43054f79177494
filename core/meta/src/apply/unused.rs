//! The list of content that may be unused. Entries are added when a tag or manifest stops using something, and are
//! checked again before anything is removed.

use std::collections::BTreeSet;

use dockless_oci::digest::Digest;
use dockless_oci::manifest::{ManifestFacts, ReferenceKind};
use dockless_oci::name::RepositoryName;

use super::counts::Counts;
use super::{Outcome, blob, change, manifest};
use crate::answer::{Keeper, UnusedCause};
use crate::bin::{self, Deletion};
use crate::command::Rejection;
use crate::field::FieldReader;
use crate::record::v1::read_facts;
use crate::rows::{self, key};
use crate::tables::{Table, TableError, TableRead, TableWrite};

/// The maximum number of manifests visited in the search for a tag that keeps a manifest. Nested indexes with
/// signatures need only a few; a manifest whose search exceeds the limit is kept.
const VISITED_MAX: usize = 1_000;

/// The number of rows that are read at once.
const PAGE: usize = 256;

/// Lists content as unused since `since_ms`, unless it is already listed with a later time.
pub(super) fn list(
    tables: &mut dyn TableWrite,
    kind: ReferenceKind,
    repository: &RepositoryName,
    digest: &Digest,
    since_ms: u64,
    cause: UnusedCause,
) -> Result<(), TableError> {
    let key = key::of_unused(kind, repository, digest);
    if let Some(listed) = tables.get(Table::Unused, &key)?
        && rows::decode_unused(&listed)?.since_ms > since_ms
    {
        return Ok(());
    }
    tables.put(Table::Unused, &key, &rows::encode_unused(since_ms, cause))
}

/// Like [`list`] for a manifest, but does nothing if the repository does not have the manifest.
pub(super) fn list_manifest(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    digest: &Digest,
    since_ms: u64,
    cause: UnusedCause,
) -> Result<(), TableError> {
    if tables.get(Table::Manifests, &key::of_content(repository, digest))?.is_some() {
        list(tables, ReferenceKind::Manifest, repository, digest, since_ms, cause)?;
    }
    Ok(())
}

/// After a manifest was removed, lists its referrers and the content that it referenced as unused.
pub(super) fn list_released(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    digest: &Digest,
    facts: &ManifestFacts,
    since_ms: u64,
) -> Result<(), TableError> {
    let cause = UnusedCause::Released;
    for reference in &facts.references {
        match reference.kind {
            ReferenceKind::Manifest => list_manifest(tables, repository, &reference.digest, since_ms, cause)?,
            ReferenceKind::Blob => {
                if tables.get(Table::Links, &key::of_content(repository, &reference.digest))?.is_some() {
                    list(tables, ReferenceKind::Blob, repository, &reference.digest, since_ms, cause)?;
                }
            }
        }
    }
    let prefix = key::of_content(repository, digest);
    let mut from = prefix.clone();
    loop {
        let page = tables.range(Table::Referrers, &from, key::after_prefix(&prefix).as_deref(), PAGE)?;
        for row in &page {
            let referrer = rows::decode_digest(&row.key[prefix.len()..])?;
            list_manifest(tables, repository, &referrer, since_ms, cause)?;
        }
        match page.last() {
            Some(last) if page.len() == PAGE => from = key::successor(&last.key),
            _ => return Ok(()),
        }
    }
}

/// Removes content that is still listed with `since_ms` and still unused. Content in use is only taken off the list.
pub(super) fn remove(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    digest: &Digest,
    kind: ReferenceKind,
    since_ms: u64,
) -> Result<Outcome, TableError> {
    let key = key::of_unused(kind, repository, digest);
    let listed = tables.get(Table::Unused, &key)?.map(|value| rows::decode_unused(&value)).transpose()?;
    if listed.is_none_or(|listed| listed.since_ms != since_ms) {
        return Ok(Ok(Vec::new()));
    }
    let is_used = match kind {
        ReferenceKind::Blob => rows::referenced_by(tables, repository, digest)?.is_some(),
        ReferenceKind::Manifest => keeper(tables, repository, digest)?.is_some(),
    };
    if is_used {
        tables.delete(Table::Unused, &key)?;
        return Ok(Ok(Vec::new()));
    }
    match kind {
        // Pass on `since_ms`, so that anything that becomes unused by this removal does not wait for a new grace
        // period.
        ReferenceKind::Blob => blob::unlink(tables, repository, digest, since_ms),
        ReferenceKind::Manifest => {
            // If the recycle bin still has a deletion that concerns the manifest, put the manifest into the bin too, so
            // that it stays restorable. This happens when a full quota forces an early removal.
            if let Some(time) = bin::latest_deletion(tables, repository, digest)? {
                manifest::keep_in_bin(tables, &Deletion { repository, time }, digest)?;
            }
            let mut counts = Counts::default();
            let removed = manifest::erase_held(tables, &mut counts, repository, digest, since_ms)?;
            counts.store(tables, Some(repository))?;
            change::forget_manifest(tables, repository, digest)?;
            Ok(Ok(removed.into_iter().collect()))
        }
    }
}

/// Removes this node's copy of a manifest, but not the tags that point to it.
pub(super) fn drop_copy(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    digest: &Digest,
    time_ms: u64,
) -> Result<Outcome, TableError> {
    let mut counts = Counts::default();
    let removed = manifest::erase_held(tables, &mut counts, repository, digest, time_ms)?;
    counts.store(tables, Some(repository))?;
    Ok(removed.map_or(Err(Rejection::ManifestUnknown), |event| Ok(vec![event])))
}

/// Records `time_ms` as the last pull of each manifest. Unknown manifests are ignored.
pub(super) fn note_pulls(
    tables: &mut dyn TableWrite,
    manifests: &[(RepositoryName, Digest)],
    time_ms: u64,
) -> Result<Outcome, TableError> {
    for (repository, digest) in manifests {
        let key = key::of_content(repository, digest);
        if tables.get(Table::Manifests, &key)?.is_some() {
            tables.put(Table::Pulled, &key, &rows::encode_integer(time_ms))?;
        }
    }
    Ok(Ok(Vec::new()))
}

/// Finds what keeps a manifest from being removed; `None` if nothing does.
///
/// The keeper can be a tag on the manifest or on one of its ancestors: the indexes that list it, its subject, and so
/// on. It can also be an untagged ancestor, which must be removed first.
pub(crate) fn keeper(
    tables: &dyn TableRead,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<Option<Keeper>, TableError> {
    let ancestors = match search_ancestors(tables, repository, digest, None)? {
        TagSearch::Kept(keeper) => return Ok(Some(keeper)),
        TagSearch::Untagged(ancestors) => ancestors,
    };
    for ancestor in ancestors.iter().filter(|ancestor| *ancestor != digest) {
        // Skip an ancestor that is in turn kept by this manifest. An index can list its own subject, and the two would
        // otherwise keep each other for ever.
        if !matches!(search_ancestors(tables, repository, ancestor, Some(digest))?, TagSearch::Kept(_)) {
            return Ok(Some(Keeper::Untagged(ancestor.clone())));
        }
    }
    Ok(None)
}

/// The result of a search for the tags that keep a manifest.
enum TagSearch {
    /// The search found a tag or the wanted manifest, or it reached its limit.
    Kept(Keeper),
    /// No tag was found. Holds the visited manifests, including the starting point.
    Untagged(Vec<Digest>),
}

/// Searches a manifest and its ancestors, breadth-first, for a tag or for the manifest `wanted`. The parents of a
/// manifest are the indexes that list it, and its subject.
fn search_ancestors(
    tables: &dyn TableRead,
    repository: &RepositoryName,
    digest: &Digest,
    wanted: Option<&Digest>,
) -> Result<TagSearch, TableError> {
    let mut queue = vec![digest.clone()];
    let mut seen = BTreeSet::from([digest.clone()]);
    let mut visited = 0;
    while let Some(current) = queue.get(visited).cloned() {
        visited += 1;
        if wanted == Some(&current) || visited > VISITED_MAX {
            return Ok(TagSearch::Kept(Keeper::Untagged(current)));
        }
        let prefix = key::of_content(repository, &current);
        if let Some(row) = rows::starting_with(tables, Table::Tagged, &prefix, 1)?.first() {
            let tag = key::tag(&row.key[prefix.len()..])?;
            return Ok(TagSearch::Kept(Keeper::Tag { tag, of: current }));
        }

        let mut parents = Vec::new();
        for row in rows::starting_with(tables, Table::References, &prefix, VISITED_MAX)? {
            parents.push(rows::decode_digest(&row.key[prefix.len()..])?);
        }
        if let Some(facts) = tables.get(Table::Facts, &prefix)?
            && let Some(subject) = read_facts(&mut FieldReader::new(&facts))?.subject
            && tables.get(Table::Manifests, &key::of_content(repository, &subject))?.is_some()
        {
            parents.push(subject);
        }
        for parent in parents {
            if seen.insert(parent.clone()) {
                queue.push(parent);
            }
        }
    }
    Ok(TagSearch::Untagged(queue))
}
