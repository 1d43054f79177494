//! Applies commands to the tables of the ledger (the metadata database). Deterministic: the same commands in the same
//! order give the same tables on every node.
//!
//! Commands are numbered entries of a journal. A swarm is a group of nodes that exchange changes, of which the latest
//! wins. A *stamp* is the time and the node of such a change.

mod account;
mod blob;
pub(crate) mod change;
mod counts;
pub(crate) mod load;
mod manifest;
pub(crate) mod object;
pub(crate) mod origin;
mod removals;
mod restamp;
mod shared_blob;
mod tag;
#[cfg(test)]
mod tests;
pub(crate) mod unused;
pub(crate) mod upgrade;

use crate::bin;
use crate::command::{Command, JournalEntry, Rejection};
use crate::event::{Applied, Event};
use crate::rows::{self, key, meta};
use crate::scan_marks;
use crate::tables::{Table, TableError, TableWrite};

/// The events of a command, or why it was refused.
type Outcome = Result<Vec<Event>, Rejection>;

/// Applies one command. All checks come before the first write, so a rejected command changes nothing. `index` and
/// `time_ms` are those of its journal entry; no clock and no randomness may be used here.
///
/// # Errors
/// If the tables cannot be read or written. The transaction must then be aborted, because it may hold half of a change.
pub fn apply(
    tables: &mut dyn TableWrite,
    index: u64,
    time_ms: u64,
    command: &Command,
) -> Result<Result<Vec<Event>, Rejection>, TableError> {
    // Look up the manifest's earlier push and the affected scan results first, because the command may overwrite or
    // delete their rows.
    let earlier_push = origin::earlier_push(tables, command)?;
    let scans = scan_marks::find(tables, command)?;
    let outcome = match command {
        Command::PutManifest(put) => manifest::put(tables, put, time_ms),
        Command::SetTag { repository, tag, digest, immutable } => {
            tag::set(tables, repository, tag, digest, *immutable, time_ms)
        }
        Command::DeleteTag { repository, tag, only_if } => {
            tag::delete(tables, repository, tag, only_if.as_ref(), time_ms)
        }
        Command::DeleteManifest { repository, digest } => {
            manifest::delete(tables, repository, digest, time_ms)
        }
        Command::ExpectBlob { digest } => blob::expect(tables, digest, time_ms),
        Command::LinkBlob { repository, digest, size } => {
            blob::link(tables, repository, digest, *size, None, time_ms)
        }
        Command::MountBlob { from, repository, digest } => {
            blob::mount(tables, from, repository, digest, time_ms)
        }
        Command::UnlinkBlob { repository, digest } => blob::delete(tables, repository, digest, time_ms),
        Command::ForgetBlob { digest } => blob::forget(tables, digest),
        Command::SetMember { member } => change::set_member(tables, member.as_ref()),
        Command::MergeChanges { changes } => change::merge(tables, changes, time_ms),
        Command::Restamp { names } => restamp::restamp(tables, names),
        Command::CopyManifest(put) => manifest::copy(tables, put, time_ms),
        Command::ForgetDeletions { before_ms } => change::forget(tables, *before_ms),
        Command::RemoveUnused { repository, digest, kind, since_ms } => {
            // A flag in `since_ms` turns this into `Command::forget_deleted`, which removes entries of the recycle bin.
            match bin::forgotten_until(*since_ms) {
                Some(until_ms) => bin::forget(tables, repository, digest, until_ms).map(|()| Ok(Vec::new())),
                None => unused::remove(tables, repository, digest, *kind, *since_ms),
            }
        }
        Command::DropCopy { repository, digest } => unused::drop_copy(tables, repository, digest, time_ms),
        Command::DropBlobCopy { repository, digest } => blob::drop_copy(tables, repository, digest, time_ms),
        Command::NotePulls { manifests } => unused::note_pulls(tables, manifests, time_ms),
        Command::ChangeAccounts { changes } => account::change(tables, index, changes),
        Command::ChangeShared(change) => shared_blob::change(tables, change, time_ms),
    }?;

    let (renewals, events): (Vec<_>, Vec<_>) = match outcome {
        Ok(events) => events.into_iter().partition(Event::is_renewal),
        Err(rejection) => return Ok(Err(rejection)),
    };
    change::stamp(tables, time_ms, command, &events)?;
    removals::note_removals(tables, time_ms, command, &events, earlier_push.is_some())?;

    if !events.is_empty() || !renewals.is_empty() {
        scan_marks::store(tables, index, &scans)?;
        let mut origins = origin::of_events(tables, command, &events, earlier_push)?;
        // An origin says which member made a change. A row has an entry for each event, or outside a swarm no entries.
        if !origins.is_empty() {
            origins.extend(renewals.iter().map(|_| None));
        }
        let row = rows::event::encode(&[&events[..], &renewals].concat(), Some(time_ms), &origins);
        tables.put(Table::Events, &key::of_index(index), &row)?;
    }
    Ok(Ok(events))
}

/// Applies a batch and stores the number of its last entry.
pub(crate) fn apply_batch(
    tables: &mut dyn TableWrite,
    entries: &[JournalEntry],
) -> Result<Vec<Applied>, TableError> {
    let applied = entries
        .iter()
        .map(|entry| {
            let outcome = apply(tables, entry.index, entry.time_ms, &entry.command)?;
            Ok(Applied { index: entry.index, outcome })
        })
        .collect::<Result<Vec<_>, TableError>>()?;
    if let Some(last) = applied.last() {
        tables.put(Table::Meta, meta::APPLIED, &rows::encode_integer(last.index))?;
    }
    Ok(applied)
}

/// Deletes the events of up to `limit` commands whose index is below `first`; returns true if more are left.
pub(crate) fn trim_events(tables: &mut dyn TableWrite, first: u64, limit: usize) -> Result<bool, TableError> {
    tables.put(Table::Meta, meta::EVENTS_FROM, &rows::encode_integer(first))?;
    scan_marks::trim(tables, first, limit)?;
    let rows = tables.range(Table::Events, &[], Some(&key::of_index(first)), limit)?;
    for row in &rows {
        tables.delete(Table::Events, &row.key)?;
    }
    Ok(rows.len() == limit)
}
