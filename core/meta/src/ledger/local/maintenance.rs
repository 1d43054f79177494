//! The two background tasks of the ledger, a node's metadata database.
//!
//! One task writes checkpoints, which make the tables (the current state) durable. The other task writes snapshots,
//! which are full copies of the state. The journal (the write-ahead log) is kept only from the oldest snapshot on.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dockless_runtime::{Backoff, Job, ProblemKind, Shutdown, Worker};

use super::recovery;
use super::shared::{SNAPSHOTS, Shared};
use crate::apply::trim_events;
use crate::error::LedgerError;
use crate::snapshot::{self, SnapshotError};
use crate::tables::{RANGE_ROWS_MAX, Tables};

/// The name of the job that writes a snapshot.
const JOB: &str = "snapshot of the ledger";

const NO_SNAPSHOT: ProblemKind = ProblemKind::warning(
    "disk",
    "cannot write a snapshot of the ledger",
    "the journal is kept for longer, and grows",
    "check the disk of the data directory",
);

/// A snapshot is written at shutdown only if the total of manifests, tags and blobs is at most this. A snapshot of that
/// size takes about a second.
const STOP_SNAPSHOT_ITEMS_MAX: u64 = 200_000;

/// A snapshot is written at startup if more than this many commands follow the last snapshot, because the node may
/// never run for a whole snapshot interval.
pub(super) const UNSAVED_COMMANDS_MAX: u64 = 1_000_000;

/// Writes a checkpoint some time after each change, until the ledger ends.
pub(super) async fn checkpoints(shared: Arc<Shared>, ending: Shutdown) {
    loop {
        tokio::select! {
            biased;
            () = ending.requested() => return,
            () = shared.changed.notified() => {}
        }
        tokio::select! {
            biased;
            () = ending.requested() => return,
            () = shared.checkpoint_due.notified() => {}
            () = shared.runtime.clock.sleep(shared.settings.checkpoint_every) => {}
        }
        let worker = shared.clone();
        let done = shared.runtime.blocking("ledger-checkpoint", move || worker.checkpoint()).await;
        // If the disk is full, wait until it has room. Any other failure lasts until a restart, so it ends this task.
        if done.is_err() || !recovery::until_there_is_room(&shared, &ending).await {
            return;
        }
    }
}

/// Writes a snapshot at regular intervals if there were changes, until the ledger ends. If `is_due`, the first snapshot
/// is written immediately.
pub(super) async fn snapshots(shared: Arc<Shared>, ending: Shutdown, is_due: bool) {
    let every = shared.settings.snapshot_every;
    let mut rounds = Worker::every(&shared.runtime, JOB, every)
        .first_after(if is_due { Duration::ZERO } else { every })
        .retrying(Backoff::new(every, every))
        .reporting(&NO_SNAPSHOT)
        .until(ending.clone());
    while rounds.next_round().await {
        let job = shared.runtime.job(JOB);
        let worker = shared.clone();
        let worker_job = job.clone();
        let written = tokio::select! {
            biased;
            written = shared.runtime.blocking("ledger-snapshot", move || snapshot_for(&worker, &worker_job)) => written,
            () = ending.requested() => return job.cancel(),
        };
        match written {
            Ok(result) => rounds.record(&result),
            lost => rounds.record(&lost),
        }
    }
}

/// Writes the snapshot at shutdown. Large tables get none, so that the time to stop does not grow with them. Blocks.
pub(super) fn last_snapshot(shared: &Shared) -> Result<(), SnapshotError> {
    let totals = shared.view().totals().map_err(|error| tables_error(&error))?;
    if totals.manifests + totals.tags + totals.blobs <= STOP_SNAPSHOT_ITEMS_MAX {
        return snapshot(shared);
    }
    // Waits until a cancelled snapshot has stopped reading the tables.
    drop(shared.snapshotting.lock());
    Ok(())
}

/// Writes a snapshot, and deletes the snapshots and the part of the journal that are no longer needed.
///
/// Does nothing if no command follows the newest snapshot, or if the ledger accepts no commands. Blocks, and first
/// waits for any other snapshot that is being written.
pub(super) fn snapshot(shared: &Shared) -> Result<(), SnapshotError> {
    snapshot_for(shared, &shared.runtime.job(JOB))
}

/// Like [`snapshot()`], but runs as part of `job`. Cancelling the job stops the work.
fn snapshot_for(shared: &Shared, job: &Job) -> Result<(), SnapshotError> {
    let _guard = shared.snapshotting.lock();
    if shared.check().is_err() || job.is_cancelled() {
        return Ok(());
    }
    let directory = directory(shared);
    let disk = &shared.runtime.disk;
    let view = shared.view().for_job(job);
    let newest = snapshot::list(&**disk, &directory)?.last().copied();
    if newest == Some(view.index()) || view.index() == 0 {
        return Ok(());
    }

    // The checkpoint comes first, because the journal is about to be trimmed, and the tables may have the trimmed
    // commands only in memory.
    shared.checkpoint().map_err(|error| tables_error(&error))?;
    snapshot::write(disk, &directory, shared.runtime.clock.unix_ms(), &view)?;
    shared.counters.snapshots.fetch_add(1, Ordering::Relaxed);
    drop(view);

    // Delete old snapshots. Then delete the commands and their events from before the oldest remaining snapshot.
    let oldest = snapshot::prune(&**disk, &directory, shared.settings.snapshots_kept)?;
    let first_kept = {
        let mut journal = shared.journal.lock();
        journal
            .trim(oldest.unwrap_or(0) + 1)
            .map_err(|error| tables_error(&LedgerError::Failed(error.to_string())))?;
        journal.first()
    };
    let mut has_more = true;
    while has_more && !job.is_cancelled() {
        shared.tables.write(&mut |tables| {
            has_more = trim_events(tables, first_kept, RANGE_ROWS_MAX)?;
            Ok(())
        })?;
    }
    Ok(())
}

fn directory(shared: &Shared) -> PathBuf {
    shared.directory.join(SNAPSHOTS)
}

fn tables_error(error: &LedgerError) -> SnapshotError {
    SnapshotError::Tables(crate::tables::TableError::Io(error.to_string()))
}
