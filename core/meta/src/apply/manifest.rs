//! Commands on manifests: their bytes, references and referrers.
//!
//! The *facts* of a manifest are the fields parsed from it. Its bytes are stored once in the table `Contents`, and
//! `ContentHolders` lists the repositories that have it. The *bin* is the recycle bin, from which deletions can be
//! undone. An *object* belongs to the object storage, and is stored as a tagged manifest.

use bytes::Bytes;
use dockless_oci::descriptor::Descriptor;
use dockless_oci::digest::Digest;
use dockless_oci::manifest::{ManifestFacts, ReferenceFact, ReferenceKind};
use dockless_oci::name::RepositoryName;

use super::counts::{Counts, signed};
use super::{Outcome, change, object, tag, unused};
use crate::answer::UnusedCause;
use crate::bin::{self, Deletion, DeletionTime};
use crate::command::{PutManifest, Rejection};
use crate::event::Event;
use crate::field::{FieldReader, FieldWriter};
use crate::record::v1::{read_facts, write_facts};
use crate::rows::{self, ManifestRow, key};
use crate::tables::{Table, TableError, TableRead, TableWrite};

/// The number of tags that are read at once when a manifest is deleted with its tags.
const TAGS_PAGE: usize = 256;

/// Stores a manifest and sets its tags. A manifest without tags is listed as possibly unused.
pub(super) fn put(
    tables: &mut dyn TableWrite,
    put: &PutManifest,
    time_ms: u64,
) -> Result<Outcome, TableError> {
    if let Some(rejection) = refusal(tables, put)? {
        return Ok(Err(rejection));
    }
    let PutManifest { repository, digest, media_type, bytes, facts, .. } = put;
    let mut counts = Counts::default();
    let row = ManifestRow { size: bytes.len() as u64, media_type: media_type.clone() };
    let existing = find(tables, repository, digest)?;
    let created = existing.is_none();
    let needs_new_rows =
        existing.as_ref().is_none_or(|(old_row, old_facts)| *old_row != row || old_facts != facts);
    if needs_new_rows {
        // If the manifest was pushed with another media type before, replace its rows.
        if let Some((old_row, old_facts)) = &existing {
            erase(tables, &mut counts, repository, digest, old_row, old_facts)?;
        }
        put_content(tables, digest, bytes)?;
        insert(tables, &mut counts, repository, digest, &row, facts)?;
    } else {
        put_content(tables, digest, bytes)?;
        // Repair the index of objects, because earlier releases did not index manifests that were copied from other
        // nodes.
        object::list_all(tables, repository, digest)?;
    }
    if created {
        bin::on_manifest_put(tables, repository, digest)?;
    }

    let mut events = vec![Event::ManifestPut {
        repository: repository.clone(),
        digest: digest.clone(),
        media_type: media_type.clone(),
        size: row.size,
        subject: facts.subject.clone(),
        created,
    }];
    for tag in &put.tags {
        events.push(tag::point(tables, &mut counts, repository, tag, digest, Some(time_ms), time_ms)?);
    }
    if put.tags.is_empty() {
        unused::list(tables, ReferenceKind::Manifest, repository, digest, time_ms, UnusedCause::Pushed)?;
    }
    counts.store(tables, Some(repository))?;
    Ok(Ok(events))
}

/// Stores the bytes of a manifest, unless identical bytes are stored already. A push thereby repairs damaged bytes.
fn put_content(tables: &mut dyn TableWrite, digest: &Digest, bytes: &Bytes) -> Result<(), TableError> {
    if tables.get(Table::Contents, &key::of_digest(digest))?.as_ref() != Some(bytes) {
        tables.put(Table::Contents, &key::of_digest(digest), bytes)?;
    }
    Ok(())
}

/// Stores a manifest from another node, unless the manifest is known to be deleted.
pub(super) fn copy(
    tables: &mut dyn TableWrite,
    copied: &PutManifest,
    time_ms: u64,
) -> Result<Outcome, TableError> {
    if change::is_deleted(tables, &copied.repository, &copied.digest)? {
        return Ok(Err(Rejection::ManifestUnknown));
    }
    put(tables, copied, time_ms)
}

/// The reason to refuse a manifest; `None` if it is acceptable.
fn refusal(tables: &dyn TableRead, put: &PutManifest) -> Result<Option<Rejection>, TableError> {
    match refusal_of_tags(tables, put)? {
        None => refusal_of_references(tables, put),
        refused => Ok(refused),
    }
}

fn refusal_of_tags(tables: &dyn TableRead, put: &PutManifest) -> Result<Option<Rejection>, TableError> {
    let is_condition_met =
        |current: Option<&Digest>| put.only_if.as_ref().is_none_or(|condition| condition.holds(current));
    if put.tags.is_empty() {
        // Without tags, the condition applies to the manifest itself.
        let existing = tables.get(Table::Manifests, &key::of_content(&put.repository, &put.digest))?;
        let current = existing.is_some().then(|| put.digest.clone());
        if is_condition_met(current.as_ref()) {
            return Ok(None);
        }
        return Ok(Some(Rejection::TagChanged { current }));
    }
    for tag in &put.tags {
        let current = tag::current(tables, &put.repository, tag)?;
        if !is_condition_met(current.as_ref()) {
            return Ok(Some(Rejection::TagChanged { current }));
        }
        if let Some(current) = current
            && put.immutable_tags
            && current != put.digest
        {
            return Ok(Some(Rejection::TagImmutable { tag: tag.clone(), current }));
        }
    }
    Ok(None)
}

fn refusal_of_references(tables: &dyn TableRead, put: &PutManifest) -> Result<Option<Rejection>, TableError> {
    let mut missing = Vec::new();
    for reference in &put.facts.references {
        match size_held(tables, &put.repository, reference)? {
            Some(stored) if stored != reference.size => {
                let digest = reference.digest.clone();
                let stated = reference.size;
                return Ok(Some(Rejection::SizeConflict { digest, stored, stated }));
            }
            None if put.require_references && !reference.foreign => missing.push(reference.digest.clone()),
            _ => {}
        }
    }
    if missing.is_empty() {
        return Ok(None);
    }
    Ok(Some(Rejection::ReferencesMissing { digests: missing }))
}

/// The size of a referenced blob or manifest if this repository holds it. Other repositories are not checked, since
/// their contents may be private.
fn size_held(
    tables: &dyn TableRead,
    repository: &RepositoryName,
    reference: &ReferenceFact,
) -> Result<Option<u64>, TableError> {
    let key = key::of_content(repository, &reference.digest);
    Ok(match reference.kind {
        ReferenceKind::Blob => {
            tables.get(Table::Links, &key)?.map(|value| rows::decode_integer(&value)).transpose()?
        }
        ReferenceKind::Manifest => {
            let row = tables.get(Table::Manifests, &key)?.map(|value| ManifestRow::decode(&value));
            row.transpose()?.map(|row| row.size)
        }
    })
}

/// Deletes a manifest and its tags, and lists what it referenced as possibly unused.
pub(super) fn delete(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    digest: &Digest,
    time_ms: u64,
) -> Result<Outcome, TableError> {
    let Some((row, facts)) = find(tables, repository, digest)? else {
        return Ok(Err(Rejection::ManifestUnknown));
    };
    let mut counts = Counts::default();
    let mut events = Vec::new();
    let prefix = key::of_content(repository, digest);
    let deletion = Deletion { repository, time: DeletionTime::own(time_ms) };
    deletion.note_manifest(tables, digest, &row, &facts)?;
    loop {
        let page = rows::starting_with(tables, Table::Tagged, &prefix, TAGS_PAGE)?;
        for tagged in &page {
            let tag = key::tag(&tagged.key[prefix.len()..])?;
            deletion.note_tag(tables, &tag, digest)?;
            events.push(tag::remove(tables, &mut counts, repository, &tag, digest)?);
        }
        if page.len() < TAGS_PAGE {
            break;
        }
    }
    erase(tables, &mut counts, repository, digest, &row, &facts)?;
    unused::list_released(tables, repository, digest, &facts, time_ms)?;
    counts.store(tables, Some(repository))?;
    let repository = repository.clone();
    let digest = digest.clone();
    events.push(Event::ManifestDeleted { repository, digest, subject: facts.subject });
    Ok(Ok(events))
}

/// Puts a manifest into the bin, if the repository has it. The caller then removes it from the repository.
pub(super) fn keep_in_bin(
    tables: &mut dyn TableWrite,
    deletion: &Deletion<'_>,
    digest: &Digest,
) -> Result<(), TableError> {
    match find(tables, deletion.repository, digest)? {
        Some((row, facts)) => deletion.note_manifest(tables, digest, &row, &facts),
        None => Ok(()),
    }
}

/// Removes a manifest if the repository has it, but not the tags that point to it. Lists the content that it referenced
/// as possibly unused since `since_ms`.
pub(super) fn erase_held(
    tables: &mut dyn TableWrite,
    counts: &mut Counts,
    repository: &RepositoryName,
    digest: &Digest,
    since_ms: u64,
) -> Result<Option<Event>, TableError> {
    let Some((row, facts)) = find(tables, repository, digest)? else { return Ok(None) };
    erase(tables, counts, repository, digest, &row, &facts)?;
    unused::list_released(tables, repository, digest, &facts, since_ms)?;
    let repository = repository.clone();
    let digest = digest.clone();
    Ok(Some(Event::ManifestDeleted { repository, digest, subject: facts.subject }))
}

/// The row of a manifest and its facts, if the repository has the manifest.
fn find(
    tables: &dyn TableRead,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<Option<(ManifestRow, ManifestFacts)>, TableError> {
    let key = key::of_content(repository, digest);
    let Some(row) = tables.get(Table::Manifests, &key)? else { return Ok(None) };
    let facts = tables.get(Table::Facts, &key)?;
    let facts =
        facts.ok_or_else(|| TableError::Damaged("the parsed fields of a manifest are missing".to_owned()))?;
    Ok(Some((ManifestRow::decode(&row)?, read_facts(&mut FieldReader::new(&facts))?)))
}

/// Adds a manifest, without its bytes, to a repository that does not have it.
pub(super) fn insert(
    tables: &mut dyn TableWrite,
    counts: &mut Counts,
    repository: &RepositoryName,
    digest: &Digest,
    row: &ManifestRow,
    facts: &ManifestFacts,
) -> Result<(), TableError> {
    let key = key::of_content(repository, digest);
    tables.put(Table::Manifests, &key, &row.encode())?;
    let mut writer = FieldWriter::default();
    write_facts(&mut writer, facts);
    tables.put(Table::Facts, &key, &writer.finish())?;
    for reference in &facts.references {
        tables.put(Table::References, &key::of_reference(repository, &reference.digest, digest), &[])?;
    }
    if let Some(subject) = &facts.subject {
        let descriptor = rows::encode_descriptor(&referrer(digest, row, facts));
        tables.put(Table::Referrers, &key::of_reference(repository, subject, digest), &descriptor)?;
    }
    if !rows::any_with(tables, Table::ContentHolders, &key::of_digest(digest))? {
        counts.distinct_bytes += signed(row.size);
    }
    tables.put(Table::ContentHolders, &key::of_holder(digest, repository), &[])?;
    counts.manifests += 1;
    counts.bytes += signed(row.size);
    // Another node may have set tags before the manifest arrived, so add their objects to the index now.
    object::list_all(tables, repository, digest)
}

/// Removes the rows of a manifest, but not the tags that point to it.
fn erase(
    tables: &mut dyn TableWrite,
    counts: &mut Counts,
    repository: &RepositoryName,
    digest: &Digest,
    row: &ManifestRow,
    facts: &ManifestFacts,
) -> Result<(), TableError> {
    object::unlist_all(tables, repository, digest)?;
    if !bin::has_manifest(tables, repository, digest)? {
        crate::history::forget(tables, repository, digest)?;
    }
    let key = key::of_content(repository, digest);
    tables.delete(Table::Manifests, &key)?;
    tables.delete(Table::Facts, &key)?;
    tables.delete(Table::Pulled, &key)?;
    tables.delete(Table::Unused, &key::of_unused(ReferenceKind::Manifest, repository, digest))?;
    for reference in &facts.references {
        tables.delete(Table::References, &key::of_reference(repository, &reference.digest, digest))?;
    }
    if let Some(subject) = &facts.subject {
        tables.delete(Table::Referrers, &key::of_reference(repository, subject, digest))?;
    }
    tables.delete(Table::ContentHolders, &key::of_holder(digest, repository))?;
    if !rows::any_with(tables, Table::ContentHolders, &key::of_digest(digest))? {
        tables.delete(Table::Contents, &key::of_digest(digest))?;
        counts.distinct_bytes -= signed(row.size);
    }
    counts.manifests -= 1;
    counts.bytes -= signed(row.size);
    Ok(())
}

/// The entry of a manifest in a referrers list (distribution-spec, "Listing Referrers").
fn referrer(digest: &Digest, row: &ManifestRow, facts: &ManifestFacts) -> Descriptor {
    let mut descriptor = Descriptor::new(row.media_type.clone(), digest.clone(), row.size);
    descriptor.artifact_type.clone_from(&facts.artifact_type);
    descriptor.annotations = (!facts.annotations.is_empty()).then(|| facts.annotations.clone());
    descriptor
}
