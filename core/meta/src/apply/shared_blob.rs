//! Commands on blobs in an S3 bucket that all members of a cluster share.
//!
//! A push first *claims* the blob, which protects it from garbage collection. The push then uploads an object whose
//! name contains a random number, the *generation*, and *confirms* the upload. Finally it *links* the blob to a
//! repository, which ends the claim. Each blob has one row, which is kept in the table of accounts.

use dockless_oci::digest::Digest;

use super::{Outcome, blob};
use crate::command::Rejection;
use crate::rows::key;
use crate::shared_blob::{SharedBlob, SharedChange};
use crate::tables::{Table, TableError, TableWrite};

/// Updates the rows that say which object of the shared bucket holds a blob.
pub(super) fn change(
    tables: &mut dyn TableWrite,
    change: &SharedChange,
    time_ms: u64,
) -> Result<Outcome, TableError> {
    // Use at least 1, because 0 means that the blob is not claimed.
    let claimed_ms = time_ms.max(1);
    match change {
        SharedChange::Claim { digest, size, generation, replaces } => {
            // If the blob already has a row, only renew its claim. Use the new row if there is none, or if the caller
            // asks to replace the existing generation.
            let existing = SharedBlob::find(tables, digest)?.filter(|row| Some(row.generation) != *replaces);
            let new = SharedBlob { generation: *generation, size: *size, is_stored: false, claimed_ms };
            put(tables, digest, SharedBlob { claimed_ms, ..existing.unwrap_or(new) })?;
        }
        SharedChange::Confirm { digest, generation, keeps_claim } => {
            let Some(row) = find_generation(tables, digest, *generation)? else {
                return Ok(Err(Rejection::NotStored));
            };
            let claimed_ms = if *keeps_claim { claimed_ms } else { 0 };
            put(tables, digest, SharedBlob { is_stored: true, claimed_ms, ..row })?;
        }
        SharedChange::Link { repository, digest, size } => {
            let Some(row) = SharedBlob::find(tables, digest)?.filter(|row| row.is_stored) else {
                return Ok(Err(Rejection::NotStored));
            };
            let outcome = blob::link(tables, repository, digest, *size, None, time_ms)?;
            if outcome.is_ok() {
                put(tables, digest, SharedBlob { claimed_ms: 0, ..row })?;
            }
            return Ok(outcome);
        }
        // Garbage collection gives up the blobs that have neither a link nor a recent claim.
        SharedChange::Retire { objects, claimed_until_ms } => {
            for (digest, generation) in objects {
                let row = find_generation(tables, digest, *generation)?;
                // A claim made at or before `claimed_until_ms` has expired. `Table::Blobs` lists the linked blobs.
                let is_unclaimed = row.is_some_and(|row| row.claimed_ms <= *claimed_until_ms);
                if is_unclaimed && tables.get(Table::Blobs, &key::of_digest(digest))?.is_none() {
                    tables.delete(Table::Accounts, SharedBlob::key(digest).as_bytes())?;
                }
            }
        }
        // The object is damaged, so give it up even if the blob is linked.
        SharedChange::Discard { digest, generation } => {
            if find_generation(tables, digest, *generation)?.is_some() {
                tables.delete(Table::Accounts, SharedBlob::key(digest).as_bytes())?;
            }
        }
    }
    Ok(Ok(Vec::new()))
}

/// The row of a blob, if the blob still has this generation.
fn find_generation(
    tables: &dyn TableWrite,
    digest: &Digest,
    generation: u64,
) -> Result<Option<SharedBlob>, TableError> {
    Ok(SharedBlob::find(tables, digest)?.filter(|row| row.generation == generation))
}

/// Stores the row without marking the accounts as changed, so that a push does not make every member reload its
/// accounts.
fn put(tables: &mut dyn TableWrite, digest: &Digest, row: SharedBlob) -> Result<(), TableError> {
    tables.put(Table::Accounts, SharedBlob::key(digest).as_bytes(), row.encode().as_bytes())
}
