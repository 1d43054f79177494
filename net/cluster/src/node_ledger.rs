//! The ledger (the registry's metadata) of a node. It switches between the node's own ledger and the cluster's ledger
//! while the node runs.

use std::sync::Arc;

use dockless_meta::{Applied, Command, Event, Ledger, LedgerError, LocalLedger, View};
use dockless_runtime::{Runtime, async_trait};
use parking_lot::RwLock;
use tokio::sync::{RwLockWriteGuard, watch};

use crate::ledger::RaftLedger;

/// The ledger that a node has at present.
#[derive(Clone)]
enum Current {
    Alone(Arc<LocalLedger>),
    Cluster(Arc<RaftLedger>),
    /// One ledger is replacing the other. Meanwhile, readers see this view, the last state of the old ledger.
    Between(View),
}

/// The ledger of a node, alone or in a cluster. Changes wait while the node joins a cluster.
pub struct NodeLedger {
    runtime: Runtime,
    current: RwLock<Current>,
    /// Write-locked while the node joins a cluster.
    switching: tokio::sync::RwLock<()>,
    applied: watch::Sender<u64>,
}

impl std::fmt::Debug for NodeLedger {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeLedger").field("is_replicated", &self.is_replicated()).finish_non_exhaustive()
    }
}

/// The right to replace the ledger. Changes wait until it is dropped.
pub(crate) struct Switch<'a> {
    ledger: &'a NodeLedger,
    _guard: RwLockWriteGuard<'a, ()>,
}

impl NodeLedger {
    pub(crate) fn alone(runtime: Runtime, ledger: Arc<LocalLedger>) -> Arc<Self> {
        Self::new(runtime, Current::Alone(ledger))
    }

    pub(crate) fn in_cluster(runtime: Runtime, ledger: RaftLedger) -> Arc<Self> {
        Self::new(runtime, Current::Cluster(Arc::new(ledger)))
    }

    fn new(runtime: Runtime, current: Current) -> Arc<Self> {
        let applied = watch::Sender::new(0);
        let switching = tokio::sync::RwLock::default();
        let ledger = Arc::new(Self { runtime, current: RwLock::new(current.clone()), switching, applied });
        ledger.follow(&current);
        ledger
    }

    fn current(&self) -> Current {
        self.current.read().clone()
    }

    fn ledger(&self) -> Result<Arc<dyn Ledger>, LedgerError> {
        match self.current() {
            Current::Alone(ledger) => Ok(ledger),
            Current::Cluster(ledger) => Ok(ledger),
            Current::Between(_) => Err(LedgerError::Stopped),
        }
    }

    /// Each time `current` applies a command, passes the command's index on to the subscribers of this ledger.
    fn follow(&self, current: &Current) {
        let mut from = match current {
            Current::Alone(ledger) => ledger.applied(),
            Current::Cluster(ledger) => ledger.applied(),
            Current::Between(_) => return,
        };
        let to = self.applied.clone();
        to.send_replace(*from.borrow_and_update());
        self.runtime.spawn("ledger-numbers", async move {
            while from.changed().await.is_ok() {
                let index = *from.borrow_and_update();
                to.send_replace(index);
            }
        });
    }

    /// Waits for the running changes, and holds back new changes until the returned `Switch` is dropped.
    pub(crate) async fn switch(&self) -> Switch<'_> {
        Switch { ledger: self, _guard: self.switching.write().await }
    }
}

impl Switch<'_> {
    /// Takes the node's own ledger; `None` if the node does not use it. From now on readers see its last state.
    pub(crate) fn take(&self) -> Result<Option<Arc<LocalLedger>>, LedgerError> {
        let Current::Alone(ledger) = self.ledger.current() else { return Ok(None) };
        self.set(Current::Between(ledger.view()?));
        Ok(Some(ledger))
    }

    /// Lets readers see the last state of the cluster's ledger while this node leaves it.
    pub(crate) fn pause(&self, last: View) {
        self.set(Current::Between(last));
    }

    pub(crate) fn join(&self, ledger: RaftLedger) {
        self.set(Current::Cluster(Arc::new(ledger)));
    }

    /// Switches back to the node's own ledger.
    pub(crate) fn leave(&self, ledger: Arc<LocalLedger>) {
        self.set(Current::Alone(ledger));
    }

    fn set(&self, current: Current) {
        *self.ledger.current.write() = current.clone();
        self.ledger.follow(&current);
    }
}

#[async_trait]
impl Ledger for NodeLedger {
    async fn submit_at(&self, command: Command, time_ms: Option<u64>) -> Result<Applied, LedgerError> {
        let _guard = self.switching.read().await;
        self.ledger()?.submit_at(command, time_ms).await
    }

    fn check(&self) -> Result<(), LedgerError> {
        match self.ledger() {
            Ok(ledger) => ledger.check(),
            // A switch is not a failure: changes only wait for a moment.
            Err(_) => Ok(()),
        }
    }

    fn view(&self) -> Result<View, LedgerError> {
        match self.current() {
            Current::Between(view) => Ok(view),
            Current::Alone(ledger) => ledger.view(),
            Current::Cluster(ledger) => ledger.view(),
        }
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    async fn events(&self, after: u64, limit: usize) -> Result<Vec<(u64, Event)>, LedgerError> {
        let _guard = self.switching.read().await;
        self.ledger()?.events(after, limit).await
    }

    fn is_replicated(&self) -> bool {
        matches!(self.current(), Current::Cluster(_))
    }

    async fn stop(&self) -> Result<(), LedgerError> {
        let _guard = self.switching.read().await;
        self.ledger()?.stop().await
    }
}
