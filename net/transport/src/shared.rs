//! The state that a node's libp2p task shares with the `Discovery` handles: members, addresses and routes.
//!
//! A *route* is the HTTP traffic with one member that runs inside libp2p connections, for example through a relay.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_overlay::table::MEMBERS_MAX;
use dockless_runtime::Clock;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio_util::compat::FuturesAsyncReadCompatExt as _;
use tokio_util::io::{InspectReader, InspectWriter};

use crate::bootstrap::BootstrapAddresses;
use crate::congestion::CongestionControl;
use crate::member::Member;
use crate::stream::PeerStream;

/// The time limit for each step of closing an unused connection by agreement (parting): first for the member's answer,
/// and then for the close itself.
pub(crate) const PARTED_WITHIN: Duration = Duration::from_secs(10);

/// Smaller reads and writes do not count as use of a route. Otherwise heartbeats would keep a needless relay for ever.
const TRANSFER_BYTES_MIN: usize = 512;

/// The maximum number of remembered addresses at which a node with this node's own key answered. One such address is
/// enough to detect a cloned machine.
const OWN_KEY_ADDRESSES_MAX: usize = 16;

/// The maximum number of unknown nodes that are remembered as having asked about the secret. One answer is enough.
const UNKNOWN_ASKERS_MAX: usize = 4;

/// The state that the task shares with its handles.
pub(crate) struct Shared {
    pub(crate) members: Mutex<BTreeMap<NodeId, Member>>,
    /// See [`Shared::vet`]. A node stays in this set when it is forgotten, because it may still be running.
    pub(crate) refused: Mutex<BTreeSet<NodeId>>,
    /// The known addresses of this node.
    pub(crate) addresses: Mutex<Vec<SocketAddr>>,
    /// The addresses that this node announces to other members.
    pub(crate) announced: Mutex<Vec<SocketAddr>>,
    /// Other addresses at which a node with this node's own key answered. The value is true until the address has been
    /// checked for a cloned machine.
    pub(crate) own_key_at: Mutex<BTreeMap<SocketAddr, bool>>,
    /// Nodes that have asked about the current secret and are not in `members`, each with the address it came from.
    pub(crate) unknown_askers: Mutex<BTreeMap<NodeId, IpAddr>>,
    /// Whether the bootstrap names (the configured host names of members) may lead to any node other than this one.
    pub(crate) names_others: AtomicBool,
    pub(crate) bootstrap: Arc<BootstrapAddresses>,
    /// A counter that grows when a member arrives, restarts or is lost.
    pub(crate) changed: watch::Sender<u64>,
    /// Members that exchange HTTP with this node over libp2p connections.
    pub(crate) routes: Mutex<HashMap<NodeId, Arc<Route>>>,
    /// Lock order: `members` first, then `usage`.
    pub(crate) usage: Mutex<Usage>,
    pub(crate) congestion: Arc<CongestionControl>,
}

/// What this node needs other members for. Times are those of the monotonic clock.
#[derive(Default)]
pub(crate) struct Usage {
    /// When each connection was opened or last used.
    pub(crate) used: HashMap<NodeId, Duration>,
    /// The members whose connections must stay.
    pub(crate) needed: HashSet<NodeId>,
    /// For each member that agreed to close its connection, the time until which a disconnect counts as agreed.
    pub(crate) parting: HashMap<NodeId, Duration>,
    /// The members that are never evicted from `members`, each with an optional interval for probing it. See
    /// [`Discovery::watch`](crate::Discovery::watch).
    pub(crate) watched: HashMap<NodeId, Option<Duration>>,
}

impl Usage {
    /// Whether the connection to a member may be closed. If so, records that the disconnect is expected.
    pub(crate) fn agree_to_part(&mut self, node: NodeId, now: Duration) -> bool {
        let agrees = !self.needed.contains(&node);
        if agrees {
            self.parting.insert(node, now + PARTED_WITHIN);
        }
        agrees
    }
}

/// HTTP over the libp2p connections to one member. Times are those of the monotonic clock, in milliseconds.
#[derive(Default)]
pub(crate) struct Route {
    /// When data was last sent or received; 0 for never.
    used_ms: AtomicU64,
    /// Until when no direct connection is tried, because the last attempt failed.
    pub(crate) skip_direct_until_ms: AtomicU64,
}

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl Shared {
    /// When HTTP last went over the libp2p connections to a member; `None` for never.
    pub(crate) fn route_used(&self, node: &NodeId) -> Option<Duration> {
        let used_ms = self.routes.lock().get(node)?.used_ms.load(Ordering::Relaxed);
        (used_ms > 0).then(|| Duration::from_millis(used_ms))
    }

    /// Until when no direct connection to a member is tried; `None` without a route.
    pub(crate) fn skip_direct_until_ms(&self, node: &NodeId) -> Option<u64> {
        self.routes.lock().get(node).map(|route| route.skip_direct_until_ms.load(Ordering::Relaxed))
    }

    /// Forgets the route to a member that has disconnected.
    pub(crate) fn forget_route(&self, node: &NodeId) {
        self.routes.lock().remove(node);
    }

    /// Wraps a stream to or from a member, so that its reads and writes update the time at which the route was used.
    pub(crate) fn track_route(
        &self,
        clock: &Arc<dyn Clock>,
        node: &NodeId,
        stream: libp2p::Stream,
    ) -> PeerStream {
        let route = self.routes.lock().entry(*node).or_default().clone();
        let clock = clock.clone();
        let note = move |bytes: &[u8]| {
            if bytes.len() >= TRANSFER_BYTES_MIN {
                route.used_ms.store(millis(clock.monotonic()), Ordering::Relaxed);
            }
        };
        Box::new(InspectReader::new(InspectWriter::new(stream.compat(), note.clone()), note))
    }

    pub(crate) fn members(&self) -> MutexGuard<'_, BTreeMap<NodeId, Member>> {
        // The map is valid after each step, even after a panic.
        self.members.lock()
    }

    /// Applies the rule for mixed releases to a node's description. Returns whether this node works with it.
    ///
    /// A refused member counts as lost until it sends a description that passes. Its connection stays open and unused,
    /// because it would replace a closed one at once.
    pub(crate) fn vet(&self, node: NodeId, description: &str, addresses: &[SocketAddr], now_ms: u64) -> bool {
        let mut described = Member::new(node);
        described.describe(description);
        if described.incompatibility("").is_none() {
            self.refused.lock().remove(&node);
            return true;
        }
        {
            let mut refused = self.refused.lock();
            if refused.len() >= MEMBERS_MAX {
                refused.pop_first();
            }
            refused.insert(node);
        }
        if let Some(member) = self.members().get_mut(&node) {
            member.on_description(description, addresses, now_ms);
            member.connected = false;
            member.idle = false;
            member.relayed = false;
        }
        self.notify_member_change();
        false
    }

    pub(crate) fn is_refused(&self, node: &NodeId) -> bool {
        self.refused.lock().contains(node)
    }

    pub(crate) fn found_own_key(&self, address: SocketAddr) {
        let mut known = self.own_key_at.lock();
        if known.len() >= OWN_KEY_ADDRESSES_MAX {
            known.pop_last();
        }
        known.insert(address, true);
    }

    /// Records that a node has proved that it has the current secret, and has asked whether that was replaced.
    pub(crate) fn on_question_about_secret(&self, node: NodeId, from: IpAddr) {
        if self.members().contains_key(&node) {
            return;
        }
        let mut askers = self.unknown_askers.lock();
        if askers.len() < UNKNOWN_ASKERS_MAX {
            askers.insert(node, from);
        }
    }

    /// Adds an address of this node.
    pub(crate) fn listens_on(&self, address: SocketAddr) {
        let mut addresses = self.addresses.lock();
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }

    /// Notifies subscribers that a member arrived, restarted or was lost.
    pub(crate) fn notify_member_change(&self) {
        self.changed.send_modify(|count| *count += 1);
    }
}
