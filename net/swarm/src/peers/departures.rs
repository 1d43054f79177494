//! The members that have left the swarm.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use dockless_meta::NodeId;

use super::Peers;
use crate::lock;

/// The number of departures that are remembered.
pub(crate) const DEPARTURES_MAX: usize = 1_000;

/// How long multicast DNS may need to find the first member.
const FOUND_ON_LAN_WITHIN: Duration = Duration::from_secs(5);

/// When members left.
pub(crate) struct Departures {
    /// By id, in milliseconds since 1970.
    departed: Mutex<BTreeMap<String, u64>>,
}

impl Departures {
    pub(crate) fn new(departed: BTreeMap<String, u64>) -> Self {
        Self { departed: Mutex::new(departed) }
    }

    pub(crate) fn departed(&self) -> BTreeMap<String, u64> {
        lock(&self.departed).clone()
    }

    pub(crate) fn has_left(&self, node: &NodeId) -> bool {
        lock(&self.departed).contains_key(&node.to_string())
    }

    pub(crate) fn checksum(&self) -> u64 {
        lock(&self.departed).values().fold(0, |sum, left_ms| sum.wrapping_add(*left_ms))
    }

    pub(crate) fn add(&self, node: NodeId, left_ms: u64) {
        let mut departed = lock(&self.departed);
        let known_ms = departed.entry(node.to_string()).or_default();
        *known_ms = left_ms.max(*known_ms);
        if departed.len() > DEPARTURES_MAX {
            let oldest_ms = departed.values().min().copied();
            departed.retain(|_, left_ms| Some(*left_ms) != oldest_ms);
        }
    }
}

impl Peers {
    /// Whether the swarm has no other member, as opposed to members that this node has not reached.
    pub(crate) fn is_only_member(&self) -> bool {
        let searches_lan = self.sharing.settings.mdns
            && self.joined_at.is_some_and(|at| self.runtime.clock.monotonic() < at + FOUND_ON_LAN_WITHIN);
        let has_met_others = !lock(&self.departures.departed).is_empty();
        self.discovery.select(|_| Some(())).is_empty()
            && (has_met_others || !(searches_lan || self.discovery.expects_members()))
    }

    /// Records that a member has left. It disappears from the list once it is disconnected.
    pub(crate) fn note_departure(&self, node: NodeId) {
        self.departures.add(node, self.runtime.clock.unix_ms().max(self.member(&node).session_ms));
        self.forget_departed();
    }

    /// Removes the members that have not connected again since they left.
    pub(crate) fn forget_departed(&self) {
        let departed = lock(&self.departures.departed);
        self.discovery.forget(|member| {
            departed.get(&member.node.to_string()).is_some_and(|left_ms| member.session_ms <= *left_ms)
        });
    }
}
