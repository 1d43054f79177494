//! The clocks of other members. They decide which timestamps are plausible when the clock of this node is slow.

use std::collections::HashMap;

use dockless_meta::NodeId;
use dockless_registry::NamesError;
use parking_lot::Mutex;

use super::Peers;

/// How far a clock may be ahead of the others. Its changes would override later ones of others for that long.
const AHEAD_MAX_MS: u64 = 5 * 60 * 1_000;

/// How far a clock may be behind the others. Its pushes look that much older to retention rules.
const BEHIND_MAX_MS: u64 = 24 * 3_600_000;

/// The largest lead that is believed: a century covers a machine that starts in 1970.
const LEAD_MAX_MS: u64 = 36_500 * BEHIND_MAX_MS;

/// The beginning of 2020. Machines without a battery start with an earlier time, on which they may well agree.
const NEVER_SET_BEFORE_MS: u64 = 1_577_836_800_000;

/// For each member, its clock minus the monotonic clock of this node, in milliseconds.
#[derive(Default)]
pub struct Clocks(Mutex<HashMap<NodeId, u64>>);

impl Peers {
    /// Records the time that a member has just sent.
    pub fn note_clock(&self, node: NodeId, its_ms: u64) {
        let its_ms = its_ms.min(self.runtime.clock.unix_ms() + LEAD_MAX_MS);
        self.clocks.0.lock().insert(node, its_ms.saturating_sub(self.monotonic_ms()));
    }

    /// The latest timestamp that is accepted, by the clock of this node or the median of all, whichever is later.
    pub fn newest_plausible_ms(&self) -> u64 {
        let own_ms = self.runtime.clock.unix_ms();
        let mut clocks = self.other_clocks();
        clocks.push(own_ms);
        clocks.sort_unstable();
        own_ms.max(clocks[clocks.len() / 2]) + AHEAD_MAX_MS
    }

    /// The latest timestamp that any member would accept, also an absent one; `None` unless others confirm the clock of this
    /// node. Two slow clocks confirm each other, so they must outnumber the absent members with unknown clocks.
    pub(super) fn confirmed_limit_ms(&self) -> Option<u64> {
        let own_ms = self.runtime.clock.unix_ms();
        let connected = self.other_clocks();
        let confirming = connected.iter().filter(|other| other.abs_diff(own_ms) < AHEAD_MAX_MS).count();
        let absent = self.discovery.select(|member| (!member.is_reachable()).then_some(member.node));
        let elapsed_ms = self.monotonic_ms();
        let offsets = self.clocks.0.lock();
        let of_absent =
            Vec::from_iter(absent.iter().filter_map(|node| Some(offsets.get(node)? + elapsed_ms)));
        let is_confirmed =
            own_ms > NEVER_SET_BEFORE_MS && confirming >= (absent.len() - of_absent.len()).max(1);
        is_confirmed.then(|| connected.into_iter().chain(of_absent).fold(own_ms, u64::max) + AHEAD_MAX_MS)
    }

    /// Refuses a change if the clock of this node is far from those of all other members. A lookup reaches only a few,
    /// which have `answered` with theirs and may be the wrong ones.
    pub fn check_clock(&self, answered: &[u64]) -> Result<(), NamesError> {
        let own_ms = self.runtime.clock.unix_ms();
        compare(own_ms, answered).or_else(|_| compare(own_ms, &[answered, &self.other_clocks()].concat()))
    }

    /// Those of the connected members.
    fn other_clocks(&self) -> Vec<u64> {
        let elapsed_ms = self.monotonic_ms();
        let mut clocks = Vec::new();
        self.clocks.0.lock().retain(|node, offset| {
            let Some(member) = self.discovery.member(node) else { return false };
            clocks.extend(member.connected.then_some(*offset + elapsed_ms));
            !member.idle || member.connected
        });
        clocks
    }

    fn monotonic_ms(&self) -> u64 {
        self.runtime.clock.monotonic().as_millis() as u64
    }
}

fn compare(own_ms: u64, others: &[u64]) -> Result<(), NamesError> {
    let ahead = others.iter().map(|other| own_ms.saturating_sub(*other)).min().unwrap_or(0);
    if ahead > AHEAD_MAX_MS {
        return Err(NamesError::ClockAhead(ahead / 60_000));
    }
    let behind = others.iter().map(|other| other.saturating_sub(own_ms)).min().unwrap_or(0);
    // Of two nodes that disagree, the one that is ahead refuses already.
    if behind > BEHIND_MAX_MS && others.len() > 1 {
        return Err(NamesError::ClockBehind(behind / 3_600_000));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clock_far_from_all_others_refuses_changes() {
        let at =
            |own: u64, others: [u64; 2]| compare(own * 3_600_000, &others.map(|hours| hours * 3_600_000));
        assert!(at(51, [50, 50]).unwrap_err().to_string().contains("60 minutes ahead"));
        assert!(at(2, [50, 50]).unwrap_err().to_string().contains("48 hours behind"));
        assert_eq!([at(49, [50, 50]), at(50, [50, 0]), at(50, [50, 99])], [Ok(()), Ok(()), Ok(())]);
    }
}
