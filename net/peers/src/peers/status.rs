//! The status that members report, and which of them have stopped responding.
//!
//! A member's *session* lasts until it restarts or returns after an absence. Each node *registers* what it has with the
//! *directories*, the distributed index in which members look up repositories.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_runtime::Lru;
use dockless_transport::Member;
use parking_lot::Mutex;

use super::Peers;
use crate::wire::NodeStatus;

/// How long a node needs from its first connection until it has met its neighbours, and they have handed over the
/// directory entries that it must keep.
pub const JOINED_WITHIN: Duration = Duration::from_secs(10);

/// The number of members whose status is remembered: more than a node knows.
const REMEMBERED_MAX: usize = 2_048;

/// The status of other members and of this node.
pub struct NodeStatuses {
    /// The status of each member, with the session in which it was reported. The session is `None` if the status is in
    /// doubt.
    others: Lru<NodeId, (Option<u64>, NodeStatus)>,
    /// Connected members that have let a request time out, and have not been heard since.
    silent: Mutex<BTreeSet<NodeId>>,
    own: Mutex<OwnState>,
    /// A hash of the registry settings in this node's configuration. See [`NodeStatus::rules`].
    rules: Arc<AtomicU64>,
}

#[derive(Default)]
struct OwnState {
    /// Since when this node has reached other members without a break.
    joined_at: Option<Duration>,
    /// When the last complete round of registrations began, in milliseconds since 1970.
    registered_ms: Option<u64>,
    is_crowded: bool,
}

impl NodeStatuses {
    /// `rules` is the hash that this node announces.
    pub fn new(rules: Arc<AtomicU64>) -> Self {
        Self { others: Lru::new(REMEMBERED_MAX), silent: Mutex::default(), own: Mutex::default(), rules }
    }

    /// What a member has said in its current session. Returns the default status if it has reported none.
    pub fn of(&self, member: &Member) -> NodeStatus {
        self.given(member).unwrap_or_default()
    }

    /// Like `of`, but `None` until the member has answered.
    pub fn given(&self, member: &Member) -> Option<NodeStatus> {
        let (session_ms, status) = self.others.get(&member.node)?;
        (session_ms == Some(member.session_ms)).then_some(status)
    }

    /// Records what a member has said.
    pub fn note(&self, member: &Member, status: NodeStatus) {
        self.others.insert(member.node, (Some(member.session_ms), status));
    }

    /// Marks a member's status as in doubt after the member failed to answer in time. The member then gets the next
    /// heartbeat.
    pub(crate) fn doubt(&self, node: &NodeId) {
        if let Some((_, status)) = self.others.get(node) {
            self.others.insert(*node, (None, status));
        }
    }

    /// Whether a member offered the images of engines when it last answered.
    pub fn had_engines(&self, node: &NodeId) -> bool {
        self.others.get(node).is_some_and(|(_, status)| status.has_engines)
    }

    /// Records that a connected member has let a request time out.
    pub fn note_silence(&self, node: NodeId) {
        self.silent.lock().insert(node);
    }

    /// Records that a member has sent something, which ends its silence.
    pub fn note_heard(&self, node: &NodeId) {
        self.silent.lock().remove(node);
    }

    /// The members that have not been heard since a timeout.
    pub fn silent(&self) -> BTreeSet<NodeId> {
        self.silent.lock().clone()
    }

    /// Records that the round of registrations that began at `begun_ms` is complete.
    pub(crate) fn note_registered(&self, begun_ms: u64) {
        self.own.lock().registered_ms = Some(begun_ms);
    }
}

impl Peers {
    /// Whether a member is reachable, and has not gone silent. The connection alone is no proof: a machine that has
    /// lost power seems connected for a minute.
    pub fn answers(&self, member: &Member) -> bool {
        member.is_reachable() && !self.statuses.silent.lock().contains(&member.node)
    }

    /// Updates the status of this node.
    pub(crate) fn update_status(&self) {
        let has_others = !self.discovery.select(|member| member.is_reachable().then_some(())).is_empty();
        // A node that is short of disk space reports itself as crowded, to save its remaining space for the
        // repositories that it already has.
        let is_crowded = self.runtime.budget.is_short();
        let mut own = self.statuses.own.lock();
        if has_others {
            own.joined_at.get_or_insert(self.runtime.clock.monotonic());
        } else {
            own.joined_at = None;
            own.registered_ms = None;
        }
        own.is_crowded = is_crowded;
    }

    /// The status of this node, as it is reported to `asker`.
    pub fn own_status(&self, asker: Option<&Member>) -> NodeStatus {
        let own = self.statuses.own.lock();
        let has_joined = own.joined_at.is_some_and(|at| at + JOINED_WITHIN <= self.runtime.clock.monotonic());
        // For a member that has returned, only registrations after its return count: the directories on its side of a
        // partition know nothing of what happened here meanwhile.
        // The asker has returned if its session began more than a second after this node first met it.
        let returned = asker.filter(|asker| asker.session_ms > asker.met_ms + 1_000);
        let returned_ms = returned.map_or(0, |asker| asker.session_ms);
        NodeStatus {
            is_established: has_joined && !self.is_cache(),
            is_registered: has_joined && own.registered_ms.is_some_and(|at_ms| at_ms > returned_ms),
            has_engines: !self.engines.is_empty(),
            is_crowded: own.is_crowded,
            rules: self.statuses.rules.load(Ordering::Relaxed),
        }
    }
}
