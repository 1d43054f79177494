//! The members that have left the swarm, or are *lost*: unreachable without having left.
//!
//! A *storage member* keeps replicas, and a *cache* does not.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_transport::Member;
use parking_lot::Mutex;

use super::Peers;

/// The number of departures that are remembered.
const DEPARTURES_MAX: usize = 1_000;

/// How long multicast DNS may need to find the first member.
const FOUND_ON_LAN_WITHIN: Duration = Duration::from_secs(5);

/// How long the loss of a member casts doubt on answers: lists count as incomplete, and an unknown tag or digest may
/// exist after all. After this time, such requests must work again.
pub const DOUBTED_FOR_MS: u64 = 24 * 3_600_000;

/// Members that fail together are noticed within this time, which is the ping interval plus the ping's timeout.
pub(crate) const NOTICED_WITHIN: Duration = Duration::from_secs(35);

/// When members left.
pub struct Departures {
    /// The time of each departure by member id, in milliseconds since 1970.
    departed: Mutex<BTreeMap<String, u64>>,
}

impl Departures {
    /// Begins with stored departures.
    pub fn new(departed: BTreeMap<String, u64>) -> Self {
        Self { departed: Mutex::new(departed) }
    }

    /// When each member has left, by id.
    pub fn departed(&self) -> BTreeMap<String, u64> {
        self.departed.lock().clone()
    }

    /// Whether a member has left, or was forgotten.
    pub fn has_left(&self, node: &NodeId) -> bool {
        self.departed.lock().contains_key(&node.to_string())
    }

    pub(super) fn left_ms(&self, id: &str) -> Option<u64> {
        self.departed.lock().get(id).copied()
    }

    /// A checksum that is equal on members that know the same departures.
    pub fn checksum(&self) -> u64 {
        self.departed.lock().values().fold(0, |sum, left_ms| sum.wrapping_add(*left_ms))
    }

    fn add(&self, node: NodeId, left_ms: u64) {
        let mut departed = self.departed.lock();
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
    pub fn is_only_member(&self) -> bool {
        let searches_lan = self.sharing.settings.mdns
            && self.joined_at.is_some_and(|at| self.runtime.clock.monotonic() < at + FOUND_ON_LAN_WITHIN);
        let has_met_others = !self.departures.departed.lock().is_empty();
        let knows_members = !self.discovery.select(|_| Some(())).is_empty();
        if knows_members {
            return false;
        }
        if has_met_others {
            return true;
        }
        !searches_lan && !self.discovery.expects_members()
    }

    /// Whether this node is an established storage member, and all other members are caches. It then need not ask them.
    pub fn is_only_storage_member(&self) -> bool {
        self.own_status(None).is_established
            && self.discovery.select(|member| (!member.is_cache).then_some(())).is_empty()
    }

    /// The other storage member, if the swarm has exactly two storage members and both keep all repositories.
    pub fn only_partner(&self) -> Option<Member> {
        if self.join.record().is_filling { None } else { self.only_known_partner() }
    }

    /// Like [`Peers::only_partner`], but also at a new member, which may have yet to meet the others.
    pub fn only_known_partner(&self) -> Option<Member> {
        if self.is_cache() || self.sharing.settings.copies == 1 {
            return None;
        }
        let mut others = self.discovery.select(|member| (!member.is_cache).then(|| member.clone()));
        if others.len() == 1 { others.pop() } else { None }
    }

    /// The storage members that have been away for less than `DOUBTED_FOR_MS`, and when each was last seen.
    pub fn lost_members(&self) -> Vec<(NodeId, u64)> {
        let now_ms = self.runtime.clock.unix_ms();
        self.discovery.select(|member| {
            let is_lost =
                !member.is_reachable() && !member.is_cache && now_ms < member.seen_ms + DOUBTED_FOR_MS;
            is_lost.then_some((member.node, member.seen_ms))
        })
    }

    /// The storage members that are away, and still count when a majority is needed. See [`written_off`].
    pub fn absent_voters(&self) -> Vec<NodeId> {
        let mut present = usize::from(!self.is_cache());
        let mut absent = Vec::new();
        let storage = self.discovery.select(|member| {
            (!member.is_cache).then(|| (member.node, member.seen_ms, member.is_reachable()))
        });
        for (node, seen_ms, is_reachable) in storage {
            if is_reachable {
                present += 1;
            } else {
                absent.push((seen_ms, node));
            }
        }
        absent.sort_unstable();
        let seen_ms = Vec::from_iter(absent.iter().map(|(seen_ms, _)| *seen_ms));
        let count = written_off(&seen_ms, present, self.runtime.clock.unix_ms());
        absent.into_iter().skip(count).map(|(_, node)| node).collect()
    }

    /// Whether this node reaches more than half of the storage members, or all of them. Connected members that are
    /// `silent` count as missing.
    pub fn reaches_majority(&self, silent: &BTreeSet<NodeId>) -> bool {
        let connected = self.discovery.select(|member| {
            (member.is_reachable() && !member.is_cache).then(|| silent.contains(&member.node))
        });
        let unanswered = connected.iter().filter(|is_silent| **is_silent).count();
        let missing = self.absent_voters().len() + unanswered;
        let reached = connected.len() - unanswered + usize::from(!self.is_cache());
        missing == 0 || reached > missing
    }

    /// Members that are lost within this time of each other count as lost together: their replicas could not be
    /// replaced in between.
    pub fn lost_together_ms(&self) -> u64 {
        self.sharing.settings.absent_after.max(NOTICED_WITHIN).as_millis() as u64
    }

    /// Whether `swarm.copies` of the `lost` members were last seen within `lost_together_ms` of each other.
    pub(super) fn were_lost_together(&self, lost: impl Iterator<Item = (NodeId, u64)>) -> bool {
        let mut seen_ms: Vec<u64> = lost.map(|(_, seen_ms)| seen_ms).collect();
        seen_ms.sort_unstable();
        let mut groups = seen_ms.windows(self.sharing.settings.copies.max(1));
        groups.any(|group| group[group.len() - 1] - group[0] <= self.lost_together_ms())
    }

    /// Records that a member has left. The member disappears from the list of members once it is disconnected.
    pub fn note_departure(&self, node: NodeId) {
        let member_ms = self.member(&node).session_ms.max(self.absentees.member_ms(&node));
        self.departures.add(node, self.runtime.clock.unix_ms().max(member_ms));
        self.forget_departed();
    }

    /// Whether another member has left or was forgotten, and has not returned.
    pub fn has_departed(&self, node: &NodeId) -> bool {
        *node != self.discovery.id()
            && self.discovery.member(node).is_none()
            && self.departures.has_left(node)
    }

    /// Records the departures that another member knows.
    pub fn merge_departures(&self, departed: &BTreeMap<String, u64>) {
        for (node, left_ms) in departed.iter().take(DEPARTURES_MAX) {
            if let Ok(node) = node.parse()
                && *left_ms <= self.newest_plausible().as_ms()
            {
                self.departures.add(node, *left_ms);
            }
        }
        self.forget_departed();
    }

    /// Removes the members that have not connected again since they left.
    pub fn forget_departed(&self) {
        let departed = self.departures.departed.lock();
        self.discovery.forget(|member| {
            // `session_ms` is when the member last returned. It never decreases, so it may be in the future after this
            // node's clock was set back. Cap it with `seen_ms`.
            let connected_ms = member.session_ms.min(member.seen_ms);
            departed.get(&member.node.to_string()).is_some_and(|left_ms| connected_ms <= *left_ms)
        });
    }
}

/// How many of the absent storage members no longer count. `seen_ms` says when each was last seen, the earliest first.
///
/// A member stops counting after [`DOUBTED_FOR_MS`], so that failed machines do not add up to a majority over the years.
/// But only a majority may write a member off: for a minority, the absent members may be the ones that go on.
fn written_off(seen_ms: &[u64], present: usize, now_ms: u64) -> usize {
    for (count, lost_ms) in seen_ms.iter().enumerate() {
        let due_ms = lost_ms + DOUBTED_FOR_MS;
        let lost_by_then = seen_ms.partition_point(|seen_ms| *seen_ms <= due_ms);
        let present_then = present + seen_ms.len() - lost_by_then;
        if now_ms < due_ms || present_then <= lost_by_then - count {
            return count;
        }
    }
    seen_ms.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_writes_absent_members_off() {
        const DAY: u64 = DOUBTED_FOR_MS;
        for (situation, seen_ms, present, now_ms, count) in [
            ("two of five, within a day", &[0, 0][..], 3, DAY - 1, 0),
            ("two of five", &[0, 0], 3, DAY, 2),
            ("three of five", &[0, 0, 9], 2, 100 * DAY, 0),
            ("half", &[0, 0], 2, 100 * DAY, 0),
            ("three of five, one after another", &[0, 2 * DAY, 4 * DAY], 2, 100 * DAY, 3),
            ("one, and later half of the rest", &[0, 2 * DAY, 2 * DAY], 2, 100 * DAY, 1),
        ] {
            assert_eq!(written_off(seen_ms, present, now_ms), count, "{situation}");
        }
    }
}
