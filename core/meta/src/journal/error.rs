//! Errors of the journal, the write-ahead log of a node's metadata database.

use std::io;

/// Errors of the journal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JournalError {
    /// The disk is full. Nothing was written.
    #[error("the disk of the journal is full")]
    Full,
    /// The disk became full during a write. Only opening the journal again shows whether the commands are in it.
    #[error("{0}")]
    Unsettled(String),
    /// The disk failed. It is unknown what was written, and no more commands are accepted.
    #[error("{0}")]
    Failed(String),
    /// The files are damaged. The text says what to do.
    #[error("{0}")]
    Damaged(String),
}

/// Returns a function that converts an I/O error to `Failed`. The message names the operation `doing`.
pub(super) fn io_error(doing: &'static str) -> impl Fn(io::Error) -> JournalError {
    move |error| JournalError::Failed(format!("cannot {doing} the journal: {error}"))
}

/// Like [`io_error`], for operations before the first write: a full disk gives `Full`, and the journal stays usable.
pub(super) fn full_or(doing: &'static str) -> impl Fn(io::Error) -> JournalError {
    move |error| if is_full(&error) { JournalError::Full } else { io_error(doing)(error) }
}

/// Like [`io_error`], for operations after the first write: a full disk gives `Unsettled`.
pub(super) fn unsettled_or(doing: &'static str) -> impl Fn(io::Error) -> JournalError {
    move |error| {
        let is_disk_full = is_full(&error);
        match io_error(doing)(error) {
            JournalError::Failed(why) if is_disk_full => JournalError::Unsettled(why),
            error => error,
        }
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
