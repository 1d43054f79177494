//! The ledger (metadata database) of a single node. It consists of a journal, which is a write-ahead log of commands,
//! and of tables, which hold the current state.
//!
//! One task writes all waiting commands as a batch. It appends the batch to the journal, syncs once, applies the batch
//! to the tables in one transaction, and then answers the callers. Meanwhile new commands queue up for the next batch.
//! All commands of a batch thus share the cost of one sync.
//!
//! A second task writes checkpoints, which make the tables durable ([`Settings::checkpoint_every`]). A third task
//! writes snapshots: full copies of the state, from which the tables can be rebuilt.

mod batch;
mod maintenance;
pub(super) mod open;
mod recovery;
mod shared;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use batch::{QUEUE_COMMANDS_MAX, Request, Submission};
use dockless_runtime::{Runtime, ShutdownTrigger, async_trait, shutdown};
use shared::{Shared, State};
use tokio::sync::{mpsc, oneshot, watch};

use crate::command::Command;
use crate::error::LedgerError;
use crate::event::{Applied, Event};
use crate::ledger::Ledger;
use crate::record::{self, check_limits};
use crate::settings::Settings;
use crate::tables::redb::RedbTables;
use crate::view::View;

pub use open::OpenError;

/// The ledger of one node.
pub struct LocalLedger {
    shared: Arc<Shared>,
    queue: mpsc::Sender<Request>,
    /// Ends the tasks when the ledger is dropped.
    ended: ShutdownTrigger,
}

/// Counters since the ledger was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// Commands that were written to the journal.
    pub commands: u64,
    /// Commands that were refused and changed nothing.
    pub rejected: u64,
    /// Batches that were written to the journal.
    pub batches: u64,
    /// Syncs of the journal's files and directory.
    pub syncs: u64,
    /// Checkpoints of the tables, two syncs each.
    pub checkpoints: u64,
    /// Snapshots that were written.
    pub snapshots: u64,
    /// Commands that were applied again when the ledger was opened.
    pub replayed: u64,
    /// Milliseconds that opening took.
    pub open_ms: u64,
}

impl LocalLedger {
    /// Opens or creates the ledger in `directory` and applies the commands of the journal that the tables lack. The
    /// caller makes sure that no other process has the ledger open.
    ///
    /// # Errors
    /// [`OpenError::Damaged`] if acknowledged commands are missing or unreadable.
    pub async fn open(
        runtime: Runtime,
        directory: PathBuf,
        settings: Settings,
    ) -> Result<Arc<Self>, OpenError> {
        let started_at = runtime.clock.monotonic();
        let disk = runtime.disk.clone();
        let task_directory = directory.clone();
        let task_settings = settings.clone();
        let now_ms = runtime.clock.unix_ms();
        let opened = runtime
            .blocking("ledger-open", move || open::open(&disk, &task_directory, &task_settings, now_ms))
            .await
            .map_err(|error| OpenError::Io(error.to_string()))??;
        let replayed = opened.replayed;
        let snapshot_due = opened.snapshot_due;
        let mut shared = Shared::new(runtime.clone(), settings, directory, opened);
        let took = runtime.clock.monotonic().saturating_sub(started_at);
        shared.counters.open_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX).into();
        let shared = Arc::new(shared);
        // Wake the checkpoint task, so that it makes the replayed changes durable.
        if replayed > 0 {
            shared.changed.notify_one();
        }
        let (queue, requests) = mpsc::channel(QUEUE_COMMANDS_MAX);
        let (ended, ending) = shutdown();
        runtime.spawn("ledger-writer", batch::run(shared.clone(), requests));
        runtime.spawn("ledger-checkpoints", maintenance::checkpoints(shared.clone(), ending.clone()));
        runtime.spawn("ledger-snapshots", maintenance::snapshots(shared.clone(), ending, snapshot_due));
        Ok(Arc::new(Self { shared, queue, ended }))
    }

    /// Stops the ledger as [`Ledger::stop`] does, but returns the tables still open, so that a
    /// [`Replica`](crate::Replica) in a cluster can continue with them. Views stay readable.
    ///
    /// # Errors
    /// As [`Ledger::stop`].
    pub async fn hand_over(&self) -> Result<RedbTables, LedgerError> {
        self.shared.handed_over.store(true, Ordering::Relaxed);
        self.stop().await?;
        Ok(self.shared.tables.take())
    }

    /// Counters since the ledger was opened.
    #[must_use]
    pub fn statistics(&self) -> Statistics {
        let counters = &self.shared.counters;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Statistics {
            commands: read(&counters.commands),
            rejected: read(&counters.rejected),
            batches: read(&counters.batches),
            syncs: self.shared.journal.lock().syncs(),
            checkpoints: read(&counters.checkpoints),
            snapshots: read(&counters.snapshots),
            replayed: read(&counters.replayed),
            open_ms: read(&counters.open_ms),
        }
    }
}

impl std::fmt::Debug for LocalLedger {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalLedger").field("directory", &self.shared.directory).finish_non_exhaustive()
    }
}

#[async_trait]
impl Ledger for LocalLedger {
    async fn submit_at(&self, command: Command, time_ms: Option<u64>) -> Result<Applied, LedgerError> {
        self.shared.check()?;
        self.shared.runtime.disk_watch.check()?;
        if let Err(rejection) = check_limits(&command) {
            // The number is 0, because an oversized command is never written to the journal.
            return Ok(Applied { index: 0, outcome: Err(rejection) });
        }
        let time_ms = time_ms.unwrap_or_else(|| self.shared.runtime.clock.unix_ms());
        let record = record::encode(time_ms, &command);
        // Take one permit for each byte, which limits the memory of the queue. A record is far below 4 GiB. The
        // semaphore is closed only when the ledger is dropped.
        let bytes = u32::try_from(record.len()).unwrap_or(u32::MAX);
        let permit = self.shared.waiting_bytes.clone().acquire_many_owned(bytes).await;
        let permit = permit.map_err(|_| LedgerError::Stopped)?;
        let (reply, answer) = oneshot::channel();
        let submission = Submission { time_ms, command, record, reply, permit };
        self.queue.send(Request::Submit(Box::new(submission))).await.map_err(|_| self.shared.end_reason())?;
        answer.await.map_err(|_| self.shared.end_reason())?
    }

    fn check(&self) -> Result<(), LedgerError> {
        self.shared.check()
    }

    fn view(&self) -> Result<View, LedgerError> {
        if matches!(*self.shared.state.lock(), State::Stopped) {
            return Err(LedgerError::Stopped);
        }
        Ok(self.shared.view())
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.shared.applied.subscribe()
    }

    async fn events(&self, after: u64, limit: usize) -> Result<Vec<(u64, Event)>, LedgerError> {
        let view = self.view()?;
        let read = self.shared.runtime.blocking("ledger-events", move || view.events(after, limit)).await;
        read.map_err(|_| self.shared.end_reason())?
    }

    async fn stop(&self) -> Result<(), LedgerError> {
        self.ended.trigger();
        let (reply, answer) = oneshot::channel();
        if self.queue.send(Request::Stop(reply)).await.is_ok()
            && let Ok(stopped) = answer.await
        {
            return stopped;
        }
        // The writer task has already ended. That is a success if an earlier call has stopped it.
        match self.shared.end_reason() {
            LedgerError::Stopped => Ok(()),
            error => Err(error),
        }
    }
}
