//! Marks the database commands that store or remove the results of vulnerability scans. A result is a manifest, so only
//! the mark distinguishes such a command from a user's push or deletion once the manifest is gone.
//!
//! The mark is not a field of the command's events, because a node of a cluster may be downgraded to a release that
//! would not know the field. Instead, the mark is a separate row with the digests of the results. That row is deleted
//! together with the events.

use dockless_oci::manifest::{ManifestFacts, ReferenceKind};
use dockless_oci::{Digest, Reference, RepositoryName};

use crate::command::Command;
use crate::event::ImageChange;
use crate::field::FieldReader;
use crate::record::v1::read_facts;
use crate::rows::{self, key};
use crate::tables::{Table, TableError, TableRead, TableWrite};

/// The prefix of the artifact types of scan results and scan requests.
const SCAN_TYPES: &str = "application/vnd.dockless.scan.";

/// The prefix of the keys in [`Table::Meta`]; the number of a command follows it.
const PREFIX: &[u8] = b"scans/";

fn key_of(index: u64) -> Vec<u8> {
    [PREFIX, &key::of_index(index)].concat()
}

/// Whether a manifest with these parsed fields is a scan result or a scan request.
pub(crate) fn is_scan(facts: &ManifestFacts) -> bool {
    facts.subject.is_some() && facts.artifact_type.as_ref().is_some_and(|kind| kind.starts_with(SCAN_TYPES))
}

/// The scan results that a command stores or removes. Must be called before the command is applied.
pub(crate) fn find(tables: &dyn TableRead, command: &Command) -> Result<Vec<Digest>, TableError> {
    let removed: Vec<(&RepositoryName, &Digest)> = match command {
        Command::PutManifest(put) if is_scan(&put.facts) => return Ok(vec![put.digest.clone()]),
        Command::DeleteManifest { repository, digest }
        | Command::RemoveUnused { repository, digest, kind: ReferenceKind::Manifest, .. } => {
            vec![(repository, digest)]
        }
        Command::MergeChanges { changes } => {
            let deleted = changes.iter().filter_map(|change| match (&change.name, &change.target) {
                (Reference::Digest(digest), None) => Some((&change.repository, digest)),
                _ => None,
            });
            deleted.collect()
        }
        _ => Vec::new(),
    };
    let mut found = Vec::new();
    for (repository, digest) in removed {
        if let Some(row) = tables.get(Table::Facts, &key::of_content(repository, digest))?
            && is_scan(&read_facts(&mut FieldReader::new(&row))?)
        {
            found.push(digest.clone());
        }
    }
    Ok(found)
}

/// Stores the result of [`find`] for a command.
pub(crate) fn store(tables: &mut dyn TableWrite, index: u64, scans: &[Digest]) -> Result<(), TableError> {
    if scans.is_empty() {
        return Ok(());
    }
    let digests = Vec::from_iter(scans.iter().map(Digest::as_str)).join(" ");
    tables.put(Table::Meta, &key_of(index), digests.as_bytes())
}

/// Removes the scan results from the changes of a command, except results that a user has tagged.
pub(crate) fn leave_out<T>(
    tables: &dyn TableRead,
    index: u64,
    changes: &mut Vec<(ImageChange, T)>,
) -> Result<(), TableError> {
    // Tagged changes always stay, so the mark need not be read if there are no others.
    if changes.iter().all(|(change, _)| change.tag.is_some()) {
        return Ok(());
    }
    let scans = rows::text(&tables.get(Table::Meta, &key_of(index))?.unwrap_or_default())?;
    let is_scan = |digest: &Digest| scans.contains(digest.as_str());
    changes.retain(|(change, _)| {
        let is_untagged_scan = change.tag.is_none() && change.digest.as_ref().is_some_and(is_scan);
        !is_untagged_scan
    });
    Ok(())
}

/// Deletes up to `limit` marks of the commands before number `first`.
pub(crate) fn trim(tables: &mut dyn TableWrite, first: u64, limit: usize) -> Result<(), TableError> {
    for row in tables.range(Table::Meta, PREFIX, Some(&key_of(first)), limit)? {
        tables.delete(Table::Meta, &row.key)?;
    }
    Ok(())
}
