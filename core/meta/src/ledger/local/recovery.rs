//! Recovers the ledger, a node's metadata database, after the disk was full.
//!
//! The tables are opened again at their last checkpoint (their last durable state). The later commands are then applied
//! from the journal, the write-ahead log.

use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::Shutdown;

use super::open::{JOURNAL, OpenError, Replay, TABLES};
use super::shared::{Shared, State};
use crate::error::LedgerError;
use crate::journal::Journal;
use crate::rows::{self, meta};
use crate::tables::{TableError, Tables};

/// How often the free space is checked.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until commands can be accepted again. Returns false if the ledger ends or fails first.
pub(super) async fn until_there_is_room(shared: &Arc<Shared>, ending: &Shutdown) -> bool {
    while shared.check() == Err(LedgerError::Full) {
        let worker = shared.clone();
        let attempt = shared.runtime.blocking("ledger-recovery", move || recover(&worker)).await;
        if let Ok(Err(error)) = attempt {
            shared.fail(&format!("after the disk was full: {error}"));
        }
        if shared.check() != Err(LedgerError::Full) {
            break;
        }
        tokio::select! {
            biased;
            () = ending.requested() => return false,
            () = shared.runtime.clock.sleep(RETRY_INTERVAL) => {}
        }
    }
    shared.check().is_ok()
}

/// Opens the tables again, and accepts commands once a checkpoint fits on the disk. Blocks.
fn recover(shared: &Shared) -> Result<(), OpenError> {
    let _guard = shared.changing.lock();
    if !matches!(*shared.state.lock(), State::Full) {
        return Ok(());
    }
    // The ballast is disk space that was set aside for this situation.
    shared.runtime.budget.release_ballast();
    match reopen(shared) {
        // The disk may be too full even to reopen the tables, so retry later. The tables in memory stay readable.
        Err(OpenError::Io(error)) => {
            tracing::debug!(error, "cannot reopen the tables of the ledger yet; retrying");
            return Ok(());
        }
        reopened => reopened?,
    }
    match shared.tables.checkpoint() {
        Err(TableError::Full) => return Ok(()),
        done => done?,
    }
    let mut state = shared.state.lock();
    if matches!(*state, State::Full) {
        tracing::info!("the disk has room again: the ledger takes writes");
        *state = State::Running;
    }
    Ok(())
}

/// Opens the tables again and applies the commands of the journal that follow the last checkpoint.
fn reopen(shared: &Shared) -> Result<(), OpenError> {
    let disk = &shared.runtime.disk;
    let settings = &shared.settings;
    // An empty transaction shows whether the tables still work. If they do, they stay in use and `fresh` is `None`.
    let fresh = match shared.tables.write(&mut |_| Ok(())) {
        Ok(()) => None,
        Err(_) => {
            Some(shared.tables.reopen(&**disk, &shared.directory.join(TABLES), settings.cache_bytes)?)
        }
    };
    let mut journal = shared.journal.lock();
    if fresh.is_some() || journal.has_failed() {
        let tables = fresh.as_ref().unwrap_or(&shared.tables);
        let applied = rows::meta_integer(&*tables.read()?, meta::APPLIED)?.unwrap_or(0);
        let mut replay = Replay::new(tables);
        let directory = shared.directory.join(JOURNAL);
        let segment_bytes = settings.segment_bytes;
        let (opened, _) =
            Journal::open(disk.clone(), &directory, segment_bytes, applied, &mut |index, record| {
                replay.push(index, record)
            })?;
        replay.apply()?;
        *journal = opened;
    }
    drop(journal);
    if let Some(fresh) = fresh {
        shared.tables.replace(&fresh);
    }
    Ok(shared.publish_view()?)
}
