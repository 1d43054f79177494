//! Encodes commands as records that every later release can read. A command is a change of a node's metadata database,
//! and the records are stored in the journal, its write-ahead log.
//!
//! A record is a version byte, followed by fields in the layout of that version (for example, [`v1`]). Each version
//! encodes its own set of commands. The layout of a released version never changes: a new version is added, and the old
//! one is still read. Tests compare golden bytes and the files under `fixtures/`.

#[cfg(test)]
mod tests;
pub mod v1;
pub mod v2;
pub mod v3;
pub mod v4;
pub mod v5;
pub mod v6;
pub mod v7;
pub mod v8;

use crate::account::{ACCOUNT_BYTES_MAX, ACCOUNT_CHANGES_MAX, AccountChange};
use crate::change::CHANGES_MAX;
use crate::command::{Command, JournalEntry, PULLS_MAX, Rejection, TAGS_MAX};
pub use crate::field::RecordError;
use crate::shared_blob::{RETIRED_MAX, SharedChange};

/// The maximum length of a record. It has room for a manifest of 4 MiB, the fields parsed from the manifest (which are
/// shorter), and tags.
pub const ENTRY_BYTES_MAX: usize = 9 << 20;

/// Encodes a command that was accepted at `time_ms` (milliseconds since 1970). The number of the command is not
/// included.
#[must_use]
pub fn encode(time_ms: u64, command: &Command) -> Vec<u8> {
    v8::encode(time_ms, command)
        .or_else(|| v7::encode(time_ms, command))
        .or_else(|| v6::encode(time_ms, command))
        .or_else(|| v5::encode(time_ms, command))
        .or_else(|| v4::encode(time_ms, command))
        .or_else(|| v3::encode(time_ms, command))
        .or_else(|| v2::encode(time_ms, command))
        .unwrap_or_else(|| v1::encode(time_ms, command))
}

/// Decodes a record. `index` is the number of its command, which the record does not contain.
///
/// # Errors
/// If the bytes are not a record, or the record has a version that this release does not know.
pub fn decode(index: u64, bytes: &[u8]) -> Result<JournalEntry, RecordError> {
    let (version, rest) = bytes.split_first().ok_or(RecordError::Truncated)?;
    let (time_ms, command) = match *version {
        v1::VERSION => v1::decode(rest),
        v2::VERSION => v2::decode(rest),
        v3::VERSION => v3::decode(rest),
        v4::VERSION => v4::decode(rest),
        v5::VERSION => v5::decode(rest),
        v6::VERSION => v6::decode(rest),
        v7::VERSION => v7::decode(rest),
        v8::VERSION => v8::decode(rest),
        version => Err(RecordError::Version(version)),
    }?;
    Ok(JournalEntry { index, time_ms, command })
}

/// Whether a command is small enough for the journal.
///
/// # Errors
/// [`Rejection::TooLarge`] if it exceeds [`TAGS_MAX`] or [`ENTRY_BYTES_MAX`].
pub fn check_limits(command: &Command) -> Result<(), Rejection> {
    let put = match command {
        Command::PutManifest(put) | Command::CopyManifest(put) => put,
        Command::MergeChanges { changes } if changes.len() > CHANGES_MAX => {
            return Err(Rejection::TooLarge { limit: "1,000 changes at once" });
        }
        Command::Restamp { names } if names.len() > CHANGES_MAX => {
            return Err(Rejection::TooLarge { limit: "1,000 changes at once" });
        }
        Command::NotePulls { manifests } if manifests.len() > PULLS_MAX => {
            return Err(Rejection::TooLarge { limit: "1,000 pulls at once" });
        }
        Command::ChangeAccounts { changes } => return check_accounts(changes),
        Command::ChangeShared(SharedChange::Retire { objects, .. }) if objects.len() > RETIRED_MAX => {
            return Err(Rejection::TooLarge { limit: "1,000 objects at once" });
        }
        _ => return Ok(()),
    };
    if put.tags.len() > TAGS_MAX {
        return Err(Rejection::TooLarge { limit: "1,000 tags in one put" });
    }
    if v1::size_bound(put) > ENTRY_BYTES_MAX {
        return Err(Rejection::TooLarge { limit: "9 MiB for a manifest with what was read from it" });
    }
    Ok(())
}

fn check_accounts(changes: &[AccountChange]) -> Result<(), Rejection> {
    if changes.len() > ACCOUNT_CHANGES_MAX {
        return Err(Rejection::TooLarge { limit: "1,000 changes of accounts at once" });
    }
    let has_oversized_change = changes.iter().any(|change| change_bytes(change) > ACCOUNT_BYTES_MAX);
    if has_oversized_change || changes.iter().map(change_bytes).sum::<usize>() > ENTRY_BYTES_MAX / 2 {
        return Err(Rejection::TooLarge { limit: "1 MiB for an account" });
    }
    Ok(())
}

/// The length of the key and both values.
fn change_bytes(change: &AccountChange) -> usize {
    let before = change.before.as_ref().map_or(0, String::len);
    let after = change.after.as_ref().map_or(0, String::len);
    change.key.len() + before + after
}
