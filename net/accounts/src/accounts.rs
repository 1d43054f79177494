//! Accounts, settings, keys and jobs that all members of a swarm share (ADR 15).
//!
//! Each item is a row in the ledger, the node's metadata store, and has a merge record with the item's versions.
//! Members compare checksums of their records, and *repair* a difference by fetching records from each other.
//!
//! The module `store` keeps the rows and records, `exchange` spreads and repairs the records, and `freshness` says
//! whether requests must wait for a repair. The module `ledger` passes the node's writes through those three modules.

pub(crate) mod exchange;
pub(crate) mod freshness;
mod ledger;
mod provenance;
pub(crate) mod repair;
mod standing;
pub(crate) mod store;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use dockless_meta::NodeId;
use dockless_peers::{Peers, Settings};
use dockless_registry::Access;
use dockless_runtime::Runtime;
use parking_lot::Mutex;
use tokio::sync::{Notify, RwLock};

use self::freshness::NotCaughtUp;

pub(crate) use self::exchange::{Exchange, ExchangeError};
pub(crate) use self::freshness::Freshness;
pub(crate) use self::store::Store;

/// Maximum number of members with a different checksum that are queued for repair. Further members would mostly have
/// the same differences.
const DIFFERING_MAX: usize = 3;

/// What a member has told the others about itself when it connected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Announced {
    /// Whether it requires logins.
    pub has_logins: bool,
    /// Whether it shares the accounts.
    pub shares_accounts: bool,
}

/// The shared state of a node. It outlasts reconnects.
pub struct SharedAccounts {
    /// The rows, with their merge records.
    pub store: Arc<Store>,
    /// Whether requests must wait until this node has compared its records with those of a member.
    pub freshness: Freshness,
    /// Wakes the task that keeps the rows current.
    pub wake: Notify,
    /// Read-locked while a change is sent to the members, so that a reconnect can wait until the change is sent. The
    /// change itself may cause that reconnect.
    pub spreading: RwLock<()>,
    is_unconfirmed: AtomicBool,
    /// Whether the node has neither founded its swarm, nor fetched the rows of a member since it entered.
    is_awaiting_rows: AtomicBool,
    /// Notified whenever a waiting request may be answered or refused.
    changed: Arc<Notify>,
    /// The members whose checksum differs, and that are queued for repair.
    differing: Mutex<BTreeSet<NodeId>>,
    runtime: Runtime,
    access: Arc<Access>,
    /// Whether the node runs in the agent role, in which it never shares accounts.
    is_agent: bool,
    /// What this node last announced to the members; `None` outside a swarm.
    announced: Mutex<Option<Announced>>,
    peers: Mutex<Weak<Peers>>,
}

impl SharedAccounts {
    /// Creates the state of a node that has not joined a swarm yet.
    pub fn new(runtime: Runtime, access: Arc<Access>, settings: &Settings) -> Arc<Self> {
        let changed = Arc::new(Notify::new());
        Arc::new(Self {
            store: Arc::new(Store::new(
                runtime.clone(),
                access.clone(),
                !settings.has_token_key,
                changed.clone(),
            )),
            freshness: Freshness::new(runtime.clock.clone(), changed.clone()),
            wake: Notify::new(),
            spreading: RwLock::default(),
            is_unconfirmed: AtomicBool::new(false),
            is_awaiting_rows: AtomicBool::new(false),
            changed,
            differing: Mutex::default(),
            runtime,
            access,
            is_agent: settings.is_agent,
            announced: Mutex::default(),
            peers: Mutex::default(),
        })
    }

    /// Whether the node shared its accounts under a different swarm secret, and has not yet confirmed that this is the
    /// same swarm.
    pub fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed.load(Ordering::SeqCst)
    }

    pub fn set_unconfirmed(&self, is_unconfirmed: bool) {
        self.is_unconfirmed.store(is_unconfirmed, Ordering::SeqCst);
        self.changed.notify_waiters();
    }

    /// Records that the node has connected to its swarm, and what it announced.
    pub fn on_connect(&self, peers: &Arc<Peers>, announced: Announced) {
        *self.peers.lock() = Arc::downgrade(peers);
        *self.announced.lock() = Some(announced);
        self.changed.notify_waiters();
        self.wake.notify_one();
    }

    /// Called when the node leaves its swarm, or before it reconnects.
    pub fn on_disconnect(&self) {
        *self.peers.lock() = Weak::new();
    }

    /// The exchange with the other members; `None` while the node is not connected.
    pub fn exchange(self: &Arc<Self>) -> Option<Exchange> {
        Some(Exchange { accounts: self.clone(), peers: self.peers.lock().upgrade()? })
    }

    /// Whether what this node announced to the members is out of date.
    pub fn is_misannounced(&self) -> bool {
        self.announced.lock().is_some_and(|announced| announced != self.to_announce())
    }

    /// Records the result of a checksum comparison with a member, and queues a repair if necessary.
    pub fn note_comparison(&self, node: NodeId, differs: bool) {
        // After a failed write, repair even if the checksums match: only a repair shows whether the member has the
        // changes that this node could not store.
        if !differs && !self.freshness.has_unstored() {
            return self.freshness.note_contact();
        }
        let mut differing = self.differing.lock();
        if differing.len() < DIFFERING_MAX {
            differing.insert(node);
        }
        self.wake.notify_one();
    }

    /// The members whose checksums have differed since the last call.
    pub fn take_differing(&self) -> BTreeSet<NodeId> {
        std::mem::take(&mut *self.differing.lock())
    }
}
