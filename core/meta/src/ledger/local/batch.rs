//! The writer task of the ledger, a node's metadata database.
//!
//! The task appends each batch of commands to the journal (the write-ahead log), applies the batch to the tables (the
//! current state), and then answers the callers. Changes of the tables become durable at the next checkpoint.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use super::maintenance;
use super::shared::{Shared, State};
use crate::apply::apply_batch;
use crate::command::{Command, JournalEntry};
use crate::error::LedgerError;
use crate::event::Applied;
use crate::journal::JournalError;
use crate::journal::frame::{BATCH_BYTES, FRAME_RECORDS_MAX};
use crate::tables::{TableError, Tables};

/// The maximum number of commands in the queue. Further callers wait.
pub(super) const QUEUE_COMMANDS_MAX: usize = 1_024;

/// The maximum number of commands in a batch.
const BATCH_COMMANDS_MAX: usize = QUEUE_COMMANDS_MAX;
const _: () = assert!(BATCH_COMMANDS_MAX <= FRAME_RECORDS_MAX, "a batch is one frame");

/// A request to the writer.
pub(super) enum Request {
    Submit(Box<Submission>),
    Stop(oneshot::Sender<Result<(), LedgerError>>),
}

/// A command in the queue.
pub(super) struct Submission {
    pub(super) time_ms: u64,
    pub(super) command: Command,
    /// The command, encoded for the journal.
    pub(super) record: Vec<u8>,
    pub(super) reply: oneshot::Sender<Result<Applied, LedgerError>>,
    /// Counts the bytes of `record` towards the size limit of the queue.
    pub(super) permit: OwnedSemaphorePermit,
}

/// Runs until the ledger is stopped or dropped.
pub(super) async fn run(shared: Arc<Shared>, mut requests: mpsc::Receiver<Request>) {
    let mut stop_reply = None;
    while stop_reply.is_none() {
        let Some(first) = requests.recv().await else { return };
        let batch = collect_batch(first, &mut requests, &mut stop_reply);
        if batch.is_empty() {
            continue;
        }
        let worker = shared.clone();
        // If the batch panics, its callers see that their channels are closed.
        if shared.runtime.blocking("ledger-batch", move || commit(&worker, batch)).await.is_err() {
            shared.fail("the task that writes a batch ended unexpectedly");
        }
    }
    let worker = shared.clone();
    let stopped = shared.runtime.blocking("ledger-stop", move || stop(&worker)).await;
    // New callers find the queue closed and read the reason from the state.
    drop(requests);
    if let Some(reply) = stop_reply {
        let stopped = stopped
            .unwrap_or_else(|_| Err(shared.fail("the task that closes the ledger ended unexpectedly")));
        let _ = reply.send(stopped);
    }
}

/// Takes waiting commands, up to the limits of a batch. A request to stop ends the batch, and sets `stop_reply`.
fn collect_batch(
    first: Request,
    requests: &mut mpsc::Receiver<Request>,
    stop_reply: &mut Option<oneshot::Sender<Result<(), LedgerError>>>,
) -> Vec<Submission> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    let mut next = Some(first);
    while let Some(request) = next {
        match request {
            Request::Submit(submission) => {
                bytes += submission.record.len();
                batch.push(*submission);
            }
            Request::Stop(reply) => {
                *stop_reply = Some(reply);
                break;
            }
        }
        let is_full = batch.len() == BATCH_COMMANDS_MAX || bytes >= BATCH_BYTES;
        next = if is_full { None } else { requests.try_recv().ok() };
    }
    batch
}

/// Writes and applies a batch, then answers its callers. Blocks.
fn commit(shared: &Shared, mut batch: Vec<Submission>) {
    let _guard = shared.changing.lock();
    if let Err(error) = shared.check() {
        return answer_all(batch, &error);
    }
    if shared.is_nearly_full() {
        let (removals, refused) = batch.into_iter().partition(|submission| submission.command.is_removal());
        answer_all(refused, &LedgerError::Full);
        batch = removals;
        if !batch.is_empty() {
            // The ballast is disk space that was set aside so that removals can still be written.
            shared.runtime.budget.release_ballast();
        }
    }

    let mut entries = Vec::new();
    let mut records = Vec::new();
    let mut waiting = Vec::new();
    for Submission { time_ms, command, record, reply, permit } in batch {
        // The entry gets its number when it is appended to the journal.
        entries.push(JournalEntry { index: 0, time_ms, command });
        records.push(record);
        waiting.push((reply, permit));
    }
    let answers = journal_and_apply(shared, &mut entries, &records);
    // The permits are released only here, so the commands count towards the queue's limit until they are answered.
    match answers {
        Ok(applied) => {
            for ((reply, _permit), applied) in waiting.into_iter().zip(applied) {
                let _ = reply.send(Ok(applied));
            }
        }
        Err(error) => {
            for (reply, _permit) in waiting {
                let _ = reply.send(Err(error.clone()));
            }
        }
    }
}

fn answer_all(batch: Vec<Submission>, error: &LedgerError) {
    for submission in batch {
        // The caller may have stopped waiting.
        let _ = submission.reply.send(Err(error.clone()));
    }
}

fn journal_and_apply(
    shared: &Shared,
    entries: &mut [JournalEntry],
    records: &[Vec<u8>],
) -> Result<Vec<Applied>, LedgerError> {
    if entries.is_empty() {
        return Ok(Vec::new());
    }
    {
        let mut journal = shared.journal.lock();
        for (index, entry) in (journal.newest() + 1..).zip(entries.iter_mut()) {
            entry.index = index;
        }
        journal.append(records).map_err(|error| match error {
            JournalError::Full => LedgerError::Full,
            // The disk became full during the write, so the batch may be in the journal. Refuse further commands until
            // the disk has room.
            JournalError::Unsettled(_) => {
                shared.suspend();
                LedgerError::Delayed
            }
            error => shared.fail(&error.to_string()),
        })?;
    }
    let applied = apply_and_publish(shared, entries).map_err(|error| match error {
        // The batch is already in the journal, so it will be applied once the disk has room.
        TableError::Full => {
            shared.suspend();
            LedgerError::Delayed
        }
        error => shared.fail(&format!("cannot apply the journal to the tables: {error}")),
    })?;
    record_batch(shared, &applied, records);
    Ok(applied)
}

fn apply_and_publish(shared: &Shared, entries: &[JournalEntry]) -> Result<Vec<Applied>, TableError> {
    let mut applied = Vec::new();
    shared.tables.write(&mut |tables| {
        applied = apply_batch(tables, entries)?;
        Ok(())
    })?;
    shared.publish_view()?;
    Ok(applied)
}

/// Updates the counters, and wakes the task that writes checkpoints.
fn record_batch(shared: &Shared, applied: &[Applied], records: &[Vec<u8>]) {
    let rejected = applied.iter().filter(|applied| applied.outcome.is_err()).count();
    let counters = &shared.counters;
    counters.commands.fetch_add(applied.len() as u64, Ordering::Relaxed);
    counters.rejected.fetch_add(rejected as u64, Ordering::Relaxed);
    counters.batches.fetch_add(1, Ordering::Relaxed);
    let bytes: u64 = records.iter().map(|record| record.len() as u64).sum();
    let before = shared.uncheckpointed.fetch_add(bytes, Ordering::Relaxed);
    if before + bytes >= shared.settings.checkpoint_bytes {
        shared.checkpoint_due.notify_one();
    }
    shared.changed.notify_one();
}

/// Stops the ledger: writes a snapshot (a full copy of the state) if the tables are small, writes a checkpoint, and
/// closes the tables. Blocks.
fn stop(shared: &Shared) -> Result<(), LedgerError> {
    if let Err(error) = shared.check() {
        // A recovery from a full disk may be running. The lock waits for it, and `Stopped` prevents another one.
        let _guard = shared.changing.lock();
        let mut state = shared.state.lock();
        if matches!(*state, State::Full) {
            *state = State::Stopped;
        }
        return Err(error);
    }
    let snapshot_result = maintenance::last_snapshot(shared);
    *shared.state.lock() = State::Stopped;
    // The tables stay open if a cluster replica takes them over.
    let is_handed_over = shared.handed_over.load(Ordering::Relaxed);
    let closed = if is_handed_over { shared.tables.checkpoint() } else { shared.tables.close() };
    // Without the snapshot nothing is lost; the journal is only kept for longer.
    if let Err(error) = snapshot_result {
        tracing::warn!(%error, "cannot write a snapshot of the ledger at shutdown; the journal has all changes");
    }
    closed.map_err(|error| LedgerError::Failed(format!("the last checkpoint: {error}")))
}
