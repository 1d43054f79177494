//! The state that the ledger, a node's metadata database, shares with its tasks.
//!
//! The writer task appends commands to the journal (the write-ahead log) and applies them to the tables. Two more tasks
//! write checkpoints, which make the tables durable, and snapshots, from which the tables can be rebuilt.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dockless_runtime::{Priority, Runtime};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, Semaphore, watch};

use crate::error::LedgerError;
use crate::journal::Journal;
use crate::journal::frame::BATCH_BYTES;
use crate::record::ENTRY_BYTES_MAX;
use crate::settings::Settings;
use crate::tables::redb::RedbTables;
use crate::tables::{TableError, Tables};
use crate::view::View;

/// Bytes of commands that may wait for the writer: two full batches and four of the longest commands.
const QUEUE_BYTES_MAX: usize = 2 * BATCH_BYTES + 4 * ENTRY_BYTES_MAX;

/// The directory of the snapshots, inside the ledger's directory.
pub(super) const SNAPSHOTS: &str = "snapshots";

/// A ledger that was opened, before its tasks start.
pub(super) struct Opened {
    pub(super) journal: Journal,
    pub(super) tables: RedbTables,
    pub(super) view: View,
    /// The number of commands that were applied again from the journal.
    pub(super) replayed: u64,
    /// Whether a snapshot should be written immediately. True if the snapshots and the journal would not suffice to
    /// rebuild the tables, or if the rebuild would replay a very long journal.
    pub(super) snapshot_due: bool,
}

/// The state that the ledger and its tasks share.
pub(super) struct Shared {
    pub(super) runtime: Runtime,
    pub(super) settings: Settings,
    pub(super) directory: PathBuf,
    pub(super) tables: RedbTables,
    pub(super) journal: Mutex<Journal>,
    pub(super) view: RwLock<View>,
    /// The number of the last applied command.
    pub(super) applied: watch::Sender<u64>,
    pub(super) state: Mutex<State>,
    /// One permit for each byte of the commands that may wait for the writer.
    pub(super) waiting_bytes: Arc<Semaphore>,
    /// Held while a snapshot is written: stopping the ledger writes one, and the snapshot task may be writing one too.
    pub(super) snapshotting: Mutex<()>,
    /// Held while the journal and the tables change together.
    pub(super) changing: Mutex<()>,
    /// Notified when a command was applied.
    pub(super) changed: Notify,
    /// Notified when a checkpoint is due early.
    pub(super) checkpoint_due: Notify,
    /// Bytes written to the journal since the last checkpoint.
    pub(super) uncheckpointed: AtomicU64,
    /// Whether the tables stay open after the stop, so that a `Replica` in a cluster can take them over.
    pub(super) handed_over: AtomicBool,
    pub(super) counters: Counters,
}

#[derive(Debug)]
pub(super) enum State {
    Running,
    /// The disk was full: no command is accepted until a checkpoint succeeds.
    Full,
    Failed(String),
    Stopped,
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) commands: AtomicU64,
    pub(super) rejected: AtomicU64,
    pub(super) batches: AtomicU64,
    pub(super) checkpoints: AtomicU64,
    pub(super) snapshots: AtomicU64,
    pub(super) replayed: AtomicU64,
    pub(super) open_ms: AtomicU64,
}

impl Shared {
    pub(super) fn new(runtime: Runtime, settings: Settings, directory: PathBuf, opened: Opened) -> Self {
        Self {
            runtime,
            settings,
            directory,
            applied: watch::Sender::new(opened.view.index()),
            tables: opened.tables,
            journal: Mutex::new(opened.journal),
            view: RwLock::new(opened.view),
            state: Mutex::new(State::Running),
            waiting_bytes: Arc::new(Semaphore::new(QUEUE_BYTES_MAX)),
            snapshotting: Mutex::new(()),
            changing: Mutex::new(()),
            changed: Notify::new(),
            checkpoint_due: Notify::new(),
            uncheckpointed: AtomicU64::new(0),
            handed_over: AtomicBool::new(false),
            counters: Counters { replayed: opened.replayed.into(), ..Counters::default() },
        }
    }

    pub(super) fn view(&self) -> View {
        self.view.read().clone()
    }

    /// Makes the current tables visible to readers.
    pub(super) fn publish_view(&self) -> Result<(), TableError> {
        let view = View::new(self.tables.read()?)?;
        let index = view.index();
        *self.view.write() = view;
        self.applied.send_replace(index);
        Ok(())
    }

    /// Whether commands are accepted.
    pub(super) fn check(&self) -> Result<(), LedgerError> {
        match &*self.state.lock() {
            State::Running => Ok(()),
            State::Full => Err(LedgerError::Full),
            State::Failed(why) => Err(LedgerError::Failed(why.clone())),
            State::Stopped => Err(LedgerError::Stopped),
        }
    }

    /// Why the writer ended.
    pub(super) fn end_reason(&self) -> LedgerError {
        self.check().err().unwrap_or_else(|| LedgerError::Failed("its writer ended unexpectedly".to_owned()))
    }

    /// Makes the ledger refuse commands until the node is restarted. If it has already failed, the earlier reason is
    /// kept.
    pub(super) fn fail(&self, why: &str) -> LedgerError {
        let mut state = self.state.lock();
        if matches!(*state, State::Running | State::Full) {
            tracing::error!(why, "the ledger takes no more writes until the node starts again");
            *state = State::Failed(why.to_owned());
        }
        LedgerError::Failed(why.to_owned())
    }

    /// Makes the ledger refuse commands until [`recovery`](super::recovery) finds space on the disk.
    pub(super) fn suspend(&self) {
        let mut state = self.state.lock();
        if matches!(*state, State::Running) {
            tracing::error!("the disk is full: the ledger takes no more writes until it has room");
            *state = State::Full;
        }
        drop(state);
        // Wake the checkpoint task, which runs the recovery.
        self.changed.notify_one();
    }

    /// Whether the disk has room for deletions only. Blocks.
    pub(super) fn is_nearly_full(&self) -> bool {
        self.runtime.budget.try_allocate(Priority::Ledger, 0).is_err()
    }

    /// Writes a checkpoint, so that the commands applied so far need no replay after a crash. Blocks.
    pub(super) fn checkpoint(&self) -> Result<(), LedgerError> {
        self.uncheckpointed.store(0, Ordering::Relaxed);
        self.tables.checkpoint().map_err(|error| match error {
            TableError::Full => {
                self.suspend();
                LedgerError::Full
            }
            error => self.fail(&format!("a checkpoint: {error}")),
        })?;
        self.counters.checkpoints.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}
