//! Decides whether layers are indexed in the background, so that images can start before they are downloaded (lazily).
//!
//! An index costs several times as much as the layer's push, and most registries never start an image lazily. So by
//! default, indexing waits until some member has had a mount or a snapshotter.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dockless_meta::{AccountChange, Command, RowKind};
use tokio::sync::Notify;

use crate::error::Error;
use crate::storage::LocalStorage;

/// The ledger row that records the demand for all members, and across restarts.
const ROW: &str = RowKind::LazyStart.prefix();
const VALUE: &str = r#"{"version":1}"#;

/// The pause after a failure, as without a quorum.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// What this node knows about lazy starts in its registry.
#[derive(Default)]
pub struct IndexDemand {
    exists: AtomicBool,
    noted: Notify,
}

impl IndexDemand {
    /// Notes that images are started lazily, here or behind this node.
    pub fn note(&self) {
        self.exists.store(true, Ordering::Relaxed);
        self.noted.notify_one();
    }

    /// Whether layers are indexed before a reader asks.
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
        while let Err(error) = write(local).await {
            tracing::debug!(%error, "storing that images are started lazily failed; retrying");
            local.runtime.clock.sleep(RETRY_AFTER).await;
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
