//! Commands on blobs. A link records that a repository has a blob; an orphan is a blob file without any link.
//!
//! The table `Links` is keyed by repository, and `Holders` has the same links keyed by blob. `Blobs` has the size of
//! each linked blob. Garbage collection removes the links that are listed in `Unused` after a grace period, and deletes
//! the files of orphans.

use dockless_oci::digest::Digest;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::name::RepositoryName;

use super::counts::{Counts, signed};
use super::{Outcome, unused};
use crate::answer::UnusedCause;
use crate::bin::{Deletion, DeletionTime};
use crate::command::Rejection;
use crate::event::Event;
use crate::rows::{self, key};
use crate::tables::{Table, TableError, TableRead, TableWrite};

/// Announces the upload of a blob. Unless a repository links the blob, it is listed as an orphan, so that its file is
/// deleted if no link follows.
pub(super) fn expect(
    tables: &mut dyn TableWrite,
    digest: &Digest,
    time_ms: u64,
) -> Result<Outcome, TableError> {
    if tables.get(Table::Blobs, &key::of_digest(digest))?.is_none() {
        let mut counts = Counts::default();
        add_orphan(tables, &mut counts, digest, time_ms, true)?;
        counts.store(tables, None)?;
    }
    Ok(Ok(Vec::new()))
}

/// Removes a blob from the list of orphans after its file was deleted.
pub(super) fn forget(tables: &mut dyn TableWrite, digest: &Digest) -> Result<Outcome, TableError> {
    let mut counts = Counts::default();
    remove_orphan(tables, &mut counts, digest)?;
    counts.store(tables, None)?;
    Ok(Ok(Vec::new()))
}

/// Adds a blob to a repository, for an upload or a mount. Refused if the blob is known with another size.
pub(super) fn link(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    digest: &Digest,
    size: u64,
    mounted_from: Option<&RepositoryName>,
    time_ms: u64,
) -> Result<Outcome, TableError> {
    let stored = tables.get(Table::Blobs, &key::of_digest(digest))?;
    let stored = stored.map(|value| rows::decode_integer(&value)).transpose()?;
    if let Some(stored) = stored
        && stored != size
    {
        return Ok(Err(Rejection::SizeConflict { digest: digest.clone(), stored, stated: size }));
    }
    // Until a manifest references it, the blob counts as unused; pushing it again restarts its grace period.
    if linked_size(tables, repository, digest)?.is_some() {
        if tables.get(Table::Unused, &key::of_unused(ReferenceKind::Blob, repository, digest))?.is_some() {
            unused::list(tables, ReferenceKind::Blob, repository, digest, time_ms, UnusedCause::Pushed)?;
        }
        return Ok(Ok(Vec::new()));
    }
    let mut counts = Counts::default();
    insert(tables, &mut counts, repository, digest, size)?;
    unused::list(tables, ReferenceKind::Blob, repository, digest, time_ms, UnusedCause::Pushed)?;
    counts.store(tables, Some(repository))?;
    let repository = repository.clone();
    let digest = digest.clone();
    Ok(Ok(vec![Event::BlobLinked { repository, digest, size, mounted_from: mounted_from.cloned() }]))
}

/// Links a blob of the repository `from` into `repository`.
pub(super) fn mount(
    tables: &mut dyn TableWrite,
    from: &RepositoryName,
    repository: &RepositoryName,
    digest: &Digest,
    time_ms: u64,
) -> Result<Outcome, TableError> {
    match linked_size(tables, from, digest)? {
        Some(size) => link(tables, repository, digest, size, Some(from), time_ms),
        None => Ok(Err(Rejection::SourceUnknown)),
    }
}

/// Deletes a blob from a repository. Refused if a manifest references the blob.
pub(super) fn delete(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    digest: &Digest,
    time_ms: u64,
) -> Result<Outcome, TableError> {
    if rows::referenced_by(tables, repository, digest)?.is_none() {
        // Record the blob in the recycle bin, so that the deletion can be undone.
        Deletion { repository, time: DeletionTime::own(time_ms) }.note_blob(tables, digest)?;
    }
    unlink(tables, repository, digest, time_ms)
}

/// Removes a link that no manifest needs. `time_ms` is when the blob becomes an orphan if this was its last link.
pub(super) fn unlink(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    digest: &Digest,
    time_ms: u64,
) -> Result<Outcome, TableError> {
    if linked_size(tables, repository, digest)?.is_some()
        && let Some(by) = rows::referenced_by(tables, repository, digest)?
    {
        return Ok(Err(Rejection::BlobReferenced { by }));
    }
    drop_copy(tables, repository, digest, time_ms)
}

/// Removes a link even if manifests reference the blob. The blob becomes an orphan if this was its last link.
pub(super) fn drop_copy(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    digest: &Digest,
    time_ms: u64,
) -> Result<Outcome, TableError> {
    let Some(size) = linked_size(tables, repository, digest)? else { return Ok(Err(Rejection::BlobUnknown)) };
    let mut counts = Counts { blobs: -1, bytes: -signed(size), ..Counts::default() };
    tables.delete(Table::Links, &key::of_content(repository, digest))?;
    tables.delete(Table::Holders, &key::of_holder(digest, repository))?;
    tables.delete(Table::Unused, &key::of_unused(ReferenceKind::Blob, repository, digest))?;
    let mut events = vec![Event::BlobUnlinked { repository: repository.clone(), digest: digest.clone() }];
    if !rows::any_with(tables, Table::Holders, &key::of_digest(digest))? {
        tables.delete(Table::Blobs, &key::of_digest(digest))?;
        counts.distinct_blobs -= 1;
        counts.distinct_bytes -= signed(size);
        add_orphan(tables, &mut counts, digest, time_ms, false)?;
        events.push(Event::BlobOrphaned { digest: digest.clone() });
    }
    counts.store(tables, Some(repository))?;
    Ok(Ok(events))
}

/// The size of a blob, if the repository links it.
fn linked_size(
    tables: &dyn TableRead,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<Option<u64>, TableError> {
    let value = tables.get(Table::Links, &key::of_content(repository, digest))?;
    Ok(value.map(|value| rows::decode_integer(&value)).transpose()?)
}

/// Adds a new link.
pub(super) fn insert(
    tables: &mut dyn TableWrite,
    counts: &mut Counts,
    repository: &RepositoryName,
    digest: &Digest,
    size: u64,
) -> Result<(), TableError> {
    tables.put(Table::Links, &key::of_content(repository, digest), &rows::encode_integer(size))?;
    tables.put(Table::Holders, &key::of_holder(digest, repository), &[])?;
    counts.blobs += 1;
    counts.bytes += signed(size);
    if tables.get(Table::Blobs, &key::of_digest(digest))?.is_none() {
        tables.put(Table::Blobs, &key::of_digest(digest), &rows::encode_integer(size))?;
        counts.distinct_blobs += 1;
        counts.distinct_bytes += signed(size);
        remove_orphan(tables, counts, digest)?;
    }
    Ok(())
}

/// Lists a blob as an orphan, or updates its time. `expected` is true if an upload has announced the file, and false if
/// the last link was removed.
pub(super) fn add_orphan(
    tables: &mut dyn TableWrite,
    counts: &mut Counts,
    digest: &Digest,
    time_ms: u64,
    expected: bool,
) -> Result<(), TableError> {
    let key = key::of_digest(digest);
    if tables.get(Table::Orphans, &key)?.is_none() {
        counts.orphans += 1;
    }
    tables.put(Table::Orphans, &key, &rows::encode_orphan(time_ms, expected))
}

/// Removes a blob from the list of orphans.
fn remove_orphan(
    tables: &mut dyn TableWrite,
    counts: &mut Counts,
    digest: &Digest,
) -> Result<(), TableError> {
    if tables.delete(Table::Orphans, &key::of_digest(digest))? {
        counts.orphans -= 1;
    }
    Ok(())
}
