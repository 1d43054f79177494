//! Commands on tags.
//!
//! The table `Tags` maps a tag to its manifest. `Tagged` is the reverse index, and holds the time at which each tag was
//! set. The commands also update the tag history, the recycle bin, the index of the object storage, and the list of
//! content that may be unused.

use dockless_oci::digest::Digest;
use dockless_oci::name::{RepositoryName, Tag};

use super::counts::Counts;
use super::{Outcome, object, unused};
use crate::answer::UnusedCause;
use crate::bin::{self, Deletion, DeletionTime};
use crate::command::{Rejection, TagCondition};
use crate::event::Event;
use crate::history;
use crate::rows::{self, key};
use crate::tables::{Table, TableError, TableRead, TableWrite};

/// The manifest that a tag points to.
pub(super) fn current(
    tables: &dyn TableRead,
    repository: &RepositoryName,
    tag: &Tag,
) -> Result<Option<Digest>, TableError> {
    let value = tables.get(Table::Tags, &key::of_tag(repository, tag.as_str()))?;
    Ok(value.map(|value| rows::decode_digest(&value)).transpose()?)
}

/// Sets a tag to a manifest; `since_ms` is when that was done, if known.
///
/// If the tag already points to that manifest, only its time moves forward, and the event is a
/// [renewal](Event::is_renewal). Otherwise the previous manifest is listed as possibly unused since `now_ms`.
pub(super) fn point(
    tables: &mut dyn TableWrite,
    counts: &mut Counts,
    repository: &RepositoryName,
    tag: &Tag,
    digest: &Digest,
    since_ms: Option<u64>,
    now_ms: u64,
) -> Result<Event, TableError> {
    let previous = current(tables, repository, tag)?;
    let event = Event::TagSet {
        repository: repository.clone(),
        tag: tag.clone(),
        digest: digest.clone(),
        previous: previous.clone(),
    };
    match &previous {
        Some(previous) if previous == digest => {
            let known_ms = rows::tagged_since(tables, repository, digest, tag)?;
            if let Some(since_ms) = since_ms
                && Some(since_ms) > known_ms
            {
                let key = key::of_tagged(repository, digest, tag);
                tables.put(Table::Tagged, &key, &rows::encode_integer(since_ms))?;
            }
            return Ok(event);
        }
        Some(previous) => {
            history::note(tables, repository, tag, previous, now_ms)?;
            tables.delete(Table::Tagged, &key::of_tagged(repository, previous, tag))?;
            object::unlist(tables, repository, tag, previous)?;
            unused::list_manifest(tables, repository, previous, now_ms, UnusedCause::TagMoved)?;
        }
        None => counts.tags += 1,
    }
    tables.put(Table::Tags, &key::of_tag(repository, tag.as_str()), &rows::encode_digest(digest))?;
    // An empty value means that the time is unknown.
    let since = since_ms.map(rows::encode_integer).unwrap_or_default();
    tables.put(Table::Tagged, &key::of_tagged(repository, digest, tag), &since)?;
    object::list(tables, repository, tag, digest)?;
    bin::on_tag_set(tables, repository, tag, digest)?;
    Ok(event)
}

/// Deletes a tag that points to `digest`.
pub(super) fn remove(
    tables: &mut dyn TableWrite,
    counts: &mut Counts,
    repository: &RepositoryName,
    tag: &Tag,
    digest: &Digest,
) -> Result<Event, TableError> {
    tables.delete(Table::Tags, &key::of_tag(repository, tag.as_str()))?;
    tables.delete(Table::Tagged, &key::of_tagged(repository, digest, tag))?;
    object::unlist(tables, repository, tag, digest)?;
    counts.tags -= 1;
    Ok(Event::TagDeleted { repository: repository.clone(), tag: tag.clone(), digest: digest.clone() })
}

/// Points a tag at a manifest of the repository. With `immutable`, refuses to move an existing tag.
pub(super) fn set(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    tag: &Tag,
    digest: &Digest,
    immutable: bool,
    time_ms: u64,
) -> Result<Outcome, TableError> {
    if tables.get(Table::Manifests, &key::of_content(repository, digest))?.is_none() {
        return Ok(Err(Rejection::ManifestUnknown));
    }
    if immutable
        && let Some(current) = current(tables, repository, tag)?
        && current != *digest
    {
        return Ok(Err(Rejection::TagImmutable { tag: tag.clone(), current }));
    }
    let mut counts = Counts::default();
    let event = point(tables, &mut counts, repository, tag, digest, Some(time_ms), time_ms)?;
    counts.store(tables, Some(repository))?;
    Ok(Ok(vec![event]))
}

/// Deletes a tag if `only_if` holds, and lists its manifest as possibly unused.
pub(super) fn delete(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    tag: &Tag,
    only_if: Option<&TagCondition>,
    time_ms: u64,
) -> Result<Outcome, TableError> {
    let Some(digest) = current(tables, repository, tag)? else { return Ok(Err(Rejection::TagUnknown)) };
    if only_if.is_some_and(|condition| !condition.holds(Some(&digest))) {
        return Ok(Err(Rejection::TagChanged { current: Some(digest) }));
    }
    let mut counts = Counts::default();
    history::note(tables, repository, tag, &digest, time_ms)?;
    Deletion { repository, time: DeletionTime::own(time_ms) }.note_tag(tables, tag, &digest)?;
    let event = remove(tables, &mut counts, repository, tag, &digest)?;
    unused::list_manifest(tables, repository, &digest, time_ms, UnusedCause::Released)?;
    counts.store(tables, Some(repository))?;
    Ok(Ok(vec![event]))
}
