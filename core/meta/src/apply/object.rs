//! Maintains the index that lists the objects of the S3-compatible object storage by their object keys (their names).
//!
//! An object is a tagged manifest whose annotation [`KEY`] holds the object key. A tag can exist without its manifest,
//! if another node has set it; such a tag is not in the index.
//!
//! The tag is `CLASS.HASH` or `CLASS.HASH.VERSION`. `HASH` is the hash of the object key, because a tag cannot hold the
//! key itself. `CLASS` separates different kinds of entries in the index.
//!
//! The index is derived from manifests and tags, so it has no commands of its own and is not part of database
//! snapshots.

use std::collections::BTreeMap;

use dockless_oci::digest::Digest;
use dockless_oci::name::{RepositoryName, Tag};
use serde::Deserialize;

use crate::rows::object::{KEY, ObjectRow, SUMMARY};
use crate::rows::{self, key};
use crate::tables::{Table, TableError, TableRead, TableWrite};

/// The maximum number of tags of one manifest that are indexed when the manifest is added or removed.
const TAGS_MAX: usize = 16;

/// What is read from the manifest of an object.
#[derive(Deserialize)]
struct Annotated {
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

/// Adds an object to the index after its tag was set to `digest`. Does nothing for other tags.
pub(super) fn list(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    tag: &Tag,
    digest: &Digest,
) -> Result<(), TableError> {
    let Some((index_key, summary)) = find(tables, repository, tag, digest)? else { return Ok(()) };
    let row = ObjectRow { digest: digest.clone(), summary };
    tables.put(Table::Objects, &index_key, &row.encode())
}

/// Removes an object from the index when its tag stops pointing to `digest`.
pub(super) fn unlist(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    tag: &Tag,
    digest: &Digest,
) -> Result<(), TableError> {
    if let Some((index_key, _)) = find(tables, repository, tag, digest)? {
        tables.delete(Table::Objects, &index_key)?;
    }
    Ok(())
}

/// Indexes the objects of all tags that point to a manifest, which has just been added.
pub(super) fn list_all(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<(), TableError> {
    for_each_tag(tables, repository, digest, list)
}

/// Removes the objects of all tags that point to a manifest, which is about to be removed.
pub(super) fn unlist_all(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<(), TableError> {
    for_each_tag(tables, repository, digest, unlist)
}

/// Whether the object of a tag that points to `digest` is in the index.
pub(crate) fn is_listed(
    tables: &dyn TableRead,
    repository: &RepositoryName,
    tag: &Tag,
    digest: &Digest,
) -> Result<bool, TableError> {
    let Some((index_key, _)) = find(tables, repository, tag, digest)? else { return Ok(false) };
    Ok(tables.get(Table::Objects, &index_key)?.is_some())
}

fn for_each_tag(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    digest: &Digest,
    change: impl Fn(&mut dyn TableWrite, &RepositoryName, &Tag, &Digest) -> Result<(), TableError>,
) -> Result<(), TableError> {
    let prefix = key::of_content(repository, digest);
    // The limit is enough, because an object has one tag, and a second one if versions are kept.
    for row in rows::starting_with(tables, Table::Tagged, &prefix, TAGS_MAX)? {
        change(tables, repository, &key::tag(&row.key[prefix.len()..])?, digest)?;
    }
    Ok(())
}

/// The key of an object's row in the index, and the object's summary annotation. `None` if the tag and manifest are not
/// an object.
fn find(
    tables: &dyn TableRead,
    repository: &RepositoryName,
    tag: &Tag,
    digest: &Digest,
) -> Result<Option<(Vec<u8>, String)>, TableError> {
    // Check the tag first, so that the manifests of ordinary images are never read.
    let Some((class, version)) = rows::object::split_tag(tag.as_str()) else { return Ok(None) };
    if tables.get(Table::Manifests, &key::of_content(repository, digest))?.is_none() {
        return Ok(None);
    }
    let Some(bytes) = tables.get(Table::Contents, &key::of_digest(digest))? else { return Ok(None) };
    let Ok(Annotated { mut annotations }) = serde_json::from_slice(&bytes) else { return Ok(None) };
    let Some(name) = annotations.remove(KEY).filter(|name| !name.contains('\0')) else { return Ok(None) };
    let index_key = rows::object::key(repository, class, &name, version);
    Ok(Some((index_key, annotations.remove(SUMMARY).unwrap_or_default())))
}
