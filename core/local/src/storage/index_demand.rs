//! Decides whether layers are indexed in the background, so that images can start before they are downloaded (lazily).
//!
//! An index allows random access to a layer. Building it costs several times as much as the layer's push, and most
//! registries never start an image lazily. So by default, indexing waits until there is demand: some node has mounted
//! an image or has run a containerd snapshotter.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dockless_meta::{AccountChange, Command, RowKind};
use tokio::sync::Notify;

use crate::error::Error;
use crate::storage::LocalStorage;

/// The row of the ledger (the metadata database) that records the demand for all nodes, and across restarts.
const ROW: &str = RowKind::LazyStart.prefix();
const VALUE: &str = r#"{"version":1}"#;

/// The pause before a failed write of the row is retried. A write fails, for example, while the cluster has no quorum.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// What this node knows about lazy starts in its registry.
#[derive(Default)]
pub struct IndexDemand {
    /// Whether there is demand for indexes.
    exists: AtomicBool,
    /// Wakes the task that writes the row.
    noted: Notify,
}

impl IndexDemand {
    /// Notes that images are started lazily, on this node or on a node that pulls from it.
    pub fn note(&self) {
        self.exists.store(true, Ordering::Relaxed);
        self.noted.notify_one();
    }

    /// Whether layers are indexed before a reader asks for an index. The setting `index.background` decides if it is
    /// set; otherwise the demand decides.
    pub fn is_met_in_background(&self, local: &LocalStorage) -> bool {
        local.settings().index.background.unwrap_or_else(|| {
            if !self.exists.load(Ordering::Relaxed) && is_stored(local).unwrap_or(false) {
                self.exists.store(true, Ordering::Relaxed);
            }
            self.exists.load(Ordering::Relaxed)
        })
    }

    /// Writes the row after the first [`IndexDemand::note`].
    pub async fn store(&self, local: &LocalStorage) {
        self.noted.notified().await;
        let mut worker = local.worker("storing that images are started lazily", RETRY_AFTER);
        while worker.next_round().await
            && let Err(error) = write(local).await
        {
            worker.record(&local.ignoring_outage(Err(error)));
        }
    }
}

fn is_stored(local: &LocalStorage) -> Result<bool, Error> {
    Ok(local.view()?.row(ROW)?.is_some())
}

async fn write(local: &LocalStorage) -> Result<(), Error> {
    if !is_stored(local)? && !local.settings().read_only {
        let change = AccountChange { key: ROW.to_owned(), before: None, after: Some(VALUE.to_owned()) };
        local.submit(Command::ChangeAccounts { changes: vec![change] }).await??;
    }
    Ok(())
}
