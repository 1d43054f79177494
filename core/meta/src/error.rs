//! Errors of the ledger, a node's metadata database.
//!
//! Each change of the ledger is a numbered command, which is first written to the journal (the write-ahead log). The
//! events of a command say what it changed.

use crate::field::RecordError;
use crate::tables::TableError;

/// Errors of the ledger.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LedgerError {
    /// The ledger was stopped.
    #[error("the ledger is stopped")]
    Stopped,
    /// The disk failed, and it is unknown what was written. Nothing more is written until the ledger is opened again.
    #[error("the ledger takes no more writes until the node starts again: {0}")]
    Failed(String),
    /// The disk is full, or so nearly full that only deletions are accepted. Nothing was changed.
    #[error("the disk of the ledger is full")]
    Full,
    /// The disks of these cluster members are full, so too few members can store the blobs of a manifest. Nothing was
    /// changed.
    #[error("the disk of the registry is full on the cluster member {}: `dockless du` there shows what takes the space", .0.join(" and on "))]
    MembersFull(Vec<String>),
    /// The disk became full while the command was written. If the command reached the journal, it takes effect once
    /// there is space.
    #[error("the disk of the ledger became full; the change may take effect once it has room")]
    Delayed,
    /// The nodes of a cluster cannot agree now. The text says whether the change may still take effect.
    #[error("{0}")]
    Unavailable(String),
    /// The files are damaged. The text says what to do.
    #[error("{0}")]
    Damaged(String),
    /// The requested events were deleted; `first` is the first command whose events still exist.
    #[error("events before command {first} are no longer kept")]
    Trimmed {
        /// The first command whose events still exist.
        first: u64,
    },
}

impl From<dockless_runtime::disk::HungDisk> for LedgerError {
    fn from(error: dockless_runtime::disk::HungDisk) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl From<TableError> for LedgerError {
    fn from(error: TableError) -> Self {
        match error {
            TableError::Closed => Self::Stopped,
            TableError::Full => Self::Full,
            TableError::Io(what) => Self::Failed(format!("the tables of the ledger cannot be read: {what}")),
            TableError::Damaged(what) => Self::Damaged(format!(
                "the tables of the ledger are damaged ({what}): stop the node, move tables.redb away and start it: \
                 the tables are rebuilt from the newest snapshot and the journal"
            )),
        }
    }
}

impl From<RecordError> for LedgerError {
    fn from(error: RecordError) -> Self {
        TableError::from(error).into()
    }
}
