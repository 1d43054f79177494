//! Queries of this node's ledger (its metadata store) that several parts of the swarm need. A *name* is a tag or the
//! digest of a manifest.

use std::collections::BTreeSet;

use dockless_meta::{LedgerError, NameChange, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_overlay::spread::Parts;
use dockless_registry::{Error, Registry};

/// The maximum number of changed names that are read since a position in the ledger. If more names have changed,
/// members exchange all names instead.
pub const CHANGED_MAX: usize = 20_000;

/// The maximum number of tags that [`latest_changes`] adds for one manifest.
const TAGS_MAX: usize = 100;

/// Whether content must exist, because a tag points to it or an image has it as a layer. An entry of an index does not
/// count, because an index may lack platforms.
pub fn must_exist(registry: &Registry, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
    if registry.stored().is_tagged(repository, digest)? {
        return Ok(true);
    }
    is_layer(&registry.stored().view()?, repository, digest)
}

/// Whether an image has a blob as a layer or as its configuration.
pub fn is_layer(view: &View, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
    let Some(parent) = view.referenced_by(repository, digest)? else { return Ok(false) };
    let references = view.facts(repository, &parent)?.unwrap_or_default().references;
    Ok(references
        .iter()
        .any(|part| part.digest == *digest && part.kind == ReferenceKind::Blob && !part.foreign))
}

/// The digest of a manifest that refers to a blob, and the blob's size as that manifest states it.
pub fn stated(registry: &Registry, repository: &RepositoryName, digest: &Digest) -> Option<(Digest, u64)> {
    let view = registry.stored().view().ok()?;
    let manifest = view.referenced_by(repository, digest).ok()??;
    let facts = view.facts(repository, &manifest).ok()??;
    let size = facts.references.iter().find(|reference| reference.digest == *digest)?.size;
    Some((manifest, size))
}

/// Whether the ledger has a change of one of the `names`. If `names` is `None`, returns whether the repository has a
/// tag.
pub fn knows(registry: &Registry, repository: &RepositoryName, names: Option<&[Reference]>) -> bool {
    let Ok(view) = registry.stored().view() else { return false };
    match names {
        Some(names) => {
            names.iter().any(|name| view.change(repository, name).is_ok_and(|change| change.is_some()))
        }
        None => view.tags(repository, None, 1).is_ok_and(|tags| !tags.is_empty()),
    }
}

/// Whether this node has a manifest, but knows of no push of it.
pub fn is_only_cached(
    registry: &Registry,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<bool, Error> {
    let view = registry.stored().view()?;
    Ok(view.manifest_head(repository, digest)?.is_some()
        && view.change(repository, &Reference::Digest(digest.clone()))?.is_none()
        && view.tags_of(repository, digest, 1)?.is_empty())
}

/// The blobs that a replica of a manifest needs.
pub fn blobs_of(
    view: &View,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<BTreeSet<Digest>, LedgerError> {
    let references = view.facts(repository, digest)?.unwrap_or_default().references;
    let blobs = references.into_iter().filter(|part| part.kind == ReferenceKind::Blob && !part.foreign);
    Ok(blobs.map(|part| part.digest).collect())
}

/// The blobs of [`blobs_of`] that are in `parts`; all of them for `None`.
pub fn blobs_in(
    view: &View,
    repository: &RepositoryName,
    digest: &Digest,
    parts: Option<Parts>,
) -> Result<BTreeSet<Digest>, LedgerError> {
    let mut blobs = blobs_of(view, repository, digest)?;
    blobs.retain(|blob| parts.is_none_or(|parts| parts.contains(Parts::of(blob.hex()))));
    Ok(blobs)
}

/// The latest change of each of the `names`, as in [`View::changes`]. A manifest digest is reported only if the
/// manifest was deleted.
pub fn latest_changes(
    view: &View,
    repository: &RepositoryName,
    mut names: BTreeSet<Reference>,
) -> Result<Vec<NameChange>, Error> {
    // Add the tags of each manifest. A tag that was pushed again with the same manifest has a new time, but the ledger
    // emits no event for the tag, so `names` may lack it.
    for name in names.clone() {
        if let Reference::Digest(digest) = name {
            names.extend(view.tags_of(repository, &digest, TAGS_MAX)?.into_iter().map(Reference::Tag));
        }
    }
    let mut changes = Vec::new();
    for name in names {
        let is_tag = matches!(name, Reference::Tag(_));
        if let Some(change) = view.change(repository, &name)?
            && (is_tag || change.target.is_none())
        {
            changes.push(change);
        }
    }
    Ok(changes)
}
