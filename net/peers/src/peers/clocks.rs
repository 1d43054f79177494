//! The clocks of other members. They decide which timestamps are plausible when the clock of this node is slow.
//!
//! When a tag or manifest has two changes, the later one wins, so a change from the future would block all others until
//! that time. A node therefore accepts timestamps only up to a few minutes after the present, and takes no pushes while
//! its own clock is far off. The present is the node's own time or the median of all clocks, whichever is later.
//!
//! Example: A shows 10:00, B 10:01 and C 11:00. A and B accept timestamps up to 10:06. C is nearly an hour ahead of
//! both, so it refuses pushes.

use std::collections::HashMap;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_registry::NamesError;
use dockless_runtime::UnixTime;
use parking_lot::Mutex;

use super::Peers;

/// How far a node's clock may be ahead of the others. For that long, its changes override later ones of other nodes.
const AHEAD_MAX: Duration = Duration::from_mins(5);

/// How far a node's clock may be behind the others. Its pushes look that much older to retention rules.
const BEHIND_MAX: Duration = Duration::from_hours(24);

/// The maximum time by which a member's clock is believed to be ahead. A century is enough even if this machine starts
/// in 1970.
const LEAD_MAX: Duration = Duration::from_hours(36_500 * 24);

/// The beginning of 2020. A clock before this time counts as never set: machines without a battery start with an
/// earlier time, and several such machines may well agree with each other.
const NEVER_SET_BEFORE: UnixTime = UnixTime::from_ms(1_577_836_800_000);

/// For each member, what its clock showed when the monotonic clock of this node was zero. Setting the clock of this
/// node does not affect these values.
#[derive(Default)]
pub struct Clocks(Mutex<HashMap<NodeId, UnixTime>>);

impl Peers {
    /// Records the time that a member has just sent.
    pub fn note_clock(&self, node: NodeId, member_time: UnixTime) {
        let clock = &self.runtime.clock;
        let believed = member_time.min(clock.now() + LEAD_MAX);
        self.clocks.0.lock().insert(node, believed.saturating_sub(clock.monotonic()));
    }

    /// The latest timestamp that is accepted, by the clock of this node or the median of all, whichever is later.
    pub fn newest_plausible(&self) -> UnixTime {
        let own_time = self.runtime.clock.now();
        let mut clocks = self.other_clocks();
        clocks.push(own_time);
        clocks.sort_unstable();
        own_time.max(clocks[clocks.len() / 2]) + AHEAD_MAX
    }

    /// The latest timestamp that any member would accept, including absent members. `None` unless other members confirm
    /// the clock of this node.
    ///
    /// Two slow clocks would confirm each other. So at least one member must confirm, and at least as many as there are
    /// absent members with unknown clocks.
    pub(super) fn confirmed_limit(&self) -> Option<UnixTime> {
        let own_time = self.runtime.clock.now();
        let connected = self.other_clocks();
        let confirming = connected.iter().filter(|other| other.distance(own_time) < AHEAD_MAX).count();
        let absent = self.discovery.select(|member| (!member.is_reachable()).then_some(member.node));
        let elapsed = self.runtime.clock.monotonic();
        let starts = self.clocks.0.lock();
        let of_absent = Vec::from_iter(absent.iter().filter_map(|node| Some(*starts.get(node)? + elapsed)));
        let unknown = absent.len() - of_absent.len();
        if own_time <= NEVER_SET_BEFORE || confirming < unknown.max(1) {
            return None;
        }
        Some(connected.into_iter().chain(of_absent).fold(own_time, UnixTime::max) + AHEAD_MAX)
    }

    /// Refuses a change if the clock of this node is far from those of all other members.
    ///
    /// `answered` has the clocks of the few members that a lookup has reached. These may be wrong themselves, so the
    /// clocks of all connected members are compared before a refusal.
    pub fn check_clock(&self, answered: &[UnixTime]) -> Result<(), NamesError> {
        let own_time = self.runtime.clock.now();
        compare(own_time, answered).or_else(|_| compare(own_time, &[answered, &self.other_clocks()].concat()))
    }

    /// The clocks of the connected members. Forgets the members that are gone, or whose connection was closed because
    /// it was unused.
    fn other_clocks(&self) -> Vec<UnixTime> {
        let elapsed = self.runtime.clock.monotonic();
        let mut clocks = Vec::new();
        self.clocks.0.lock().retain(|node, start| {
            let Some(member) = self.discovery.member(node) else { return false };
            if member.connected {
                clocks.push(*start + elapsed);
            }
            !member.idle || member.connected
        });
        clocks
    }
}

/// Fails if `own_time` is too far ahead of all `others`, or too far behind all of them.
fn compare(own_time: UnixTime, others: &[UnixTime]) -> Result<(), NamesError> {
    let ahead = others.iter().map(|other| own_time.lead_over(*other)).min().unwrap_or_default();
    if ahead > AHEAD_MAX {
        return Err(NamesError::ClockAhead(ahead.as_secs() / 60));
    }
    let behind = others.iter().map(|other| other.lead_over(own_time)).min().unwrap_or_default();
    // With only one other clock, do not refuse: of two nodes that disagree, the one that is ahead refuses already.
    if behind > BEHIND_MAX && others.len() > 1 {
        return Err(NamesError::ClockBehind(behind.as_secs() / 3_600));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clock_far_from_all_others_refuses_changes() {
        let hour = |hours: u64| UnixTime::from_ms(hours * 3_600_000);
        let at = |own: u64, others: [u64; 2]| compare(hour(own), &others.map(hour));
        assert!(at(51, [50, 50]).unwrap_err().to_string().contains("60 minutes ahead"));
        assert!(at(2, [50, 50]).unwrap_err().to_string().contains("48 hours behind"));
        assert_eq!([at(49, [50, 50]), at(50, [50, 0]), at(50, [50, 99])], [Ok(()), Ok(()), Ok(())]);
    }
}
