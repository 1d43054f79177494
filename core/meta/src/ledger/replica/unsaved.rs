//! The changes of a cluster node's metadata tables since their last checkpoint (their last durable state).
//!
//! A full disk makes the tables unusable until they are reopened, and reopening loses these changes. So the node keeps
//! the changes in memory and applies them again.

use crate::apply::{apply, apply_batch};
use crate::command::{Command, JournalEntry};
use crate::event::Applied;
use crate::rows::{self, meta};
use crate::tables::redb::RedbTables;
use crate::tables::{Table, TableError, Tables};

/// One transaction.
pub(super) enum Change {
    /// Commands that the cluster has agreed on, up to the number `last`. `progress` is the encoded position in the Raft
    /// log.
    Agreed { entries: Vec<JournalEntry>, last: u64, progress: Vec<u8> },
    /// A command about the files of this node only.
    Local { time_ms: u64, command: Box<Command> },
}

#[derive(Default)]
pub(super) struct Unsaved {
    pub(super) changes: Vec<Change>,
    /// Whether a write has found the disk full, and no checkpoint has succeeded since.
    pub(super) has_failed: bool,
}

impl Change {
    pub(super) fn write(&self, tables: &RedbTables) -> Result<Vec<Applied>, TableError> {
        let mut applied = Vec::new();
        tables.write(&mut |tables| match self {
            Self::Agreed { entries, last, progress } => {
                applied = apply_batch(tables, entries)?;
                tables.put(Table::Meta, meta::APPLIED, &rows::encode_integer(*last))?;
                tables.put(Table::Meta, meta::PROGRESS, progress)
            }
            // A local command is not in the cluster's log, so it has no number and 0 is passed.
            Self::Local { time_ms, command } => apply(tables, 0, *time_ms, command).map(drop),
        })?;
        Ok(applied)
    }
}

impl Unsaved {
    /// Returns the result of a write unchanged, and remembers if the disk was full.
    pub(super) fn track_full_disk<T>(&mut self, result: Result<T, TableError>) -> Result<T, TableError> {
        self.has_failed |= matches!(result, Err(TableError::Full));
        result
    }

    pub(super) fn checkpoint(&mut self, tables: &RedbTables) -> Result<(), TableError> {
        self.track_full_disk(tables.checkpoint())?;
        *self = Self::default();
        Ok(())
    }

    /// Applies the changes to reopened tables. Skips those that the tables already have, because a checkpoint that
    /// reported an error may still have become durable.
    pub(super) fn replay(&self, tables: &RedbTables) -> Result<(), TableError> {
        let applied = rows::meta_integer(&*tables.read()?, meta::APPLIED)?.unwrap_or(0);
        let is_applied = |change: &Change| matches!(change, Change::Agreed { last, .. } if *last <= applied);
        let first_missing = self.changes.iter().rposition(is_applied).map_or(0, |position| position + 1);
        for change in &self.changes[first_missing..] {
            change.write(tables)?;
        }
        Ok(())
    }
}
