//! Detects a leader that accepts no new connections, for example behind a firewall. Its outgoing connections keep it
//! elected, but the members cannot send it changes.
//!
//! Each member regularly runs a survey: it asks all other members for their status. A member whose surveys do not reach
//! the leader says so in its status. The leader reads that status in its own survey, and steps down.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;

use crate::entry::Members;
use crate::message::Seen;

/// The number of surveys in a row that a leader must miss to count as unreachable. A dead leader is replaced sooner.
const MISSED_SURVEYS: u32 = 5;

/// The minimum time between two step-downs. Without it, the leadership would move on endlessly if no member can be
/// reached by all the others.
const STEP_DOWN_EVERY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct LeaderReach(Mutex<State>);

#[derive(Default)]
struct State {
    /// The id of the leader, and the number of surveys in a row that it has missed while a quorum answered.
    missed: Option<(u64, u32)>,
    /// Whether another member reports this node as an unreachable leader.
    is_missed: bool,
    stepped_down_at: Option<Duration>,
}

impl LeaderReach {
    /// Records the answers of the other members to a survey. `own_id` is the id of this member.
    pub(crate) fn on_survey(
        &self,
        own_id: u64,
        leader: Option<u64>,
        members: &Members,
        answers: &BTreeMap<u64, &Seen>,
    ) {
        let reached = BTreeSet::from_iter(answers.keys().copied().chain([own_id]));
        let missed = leader.filter(|id| !reached.contains(id) && members.is_quorum(&reached));
        let mut state = self.0.lock();
        let missed_before = match state.missed {
            Some((id, count)) if Some(id) == missed => count,
            _ => 0,
        };
        state.missed = missed.map(|id| (id, missed_before.saturating_add(1)));
        state.is_missed = answers.values().any(|seen| seen.unreachable_leader == Some(own_id));
    }

    pub(crate) fn unreachable_leader(&self) -> Option<u64> {
        let (leader, missed_surveys) = self.0.lock().missed?;
        (missed_surveys >= MISSED_SURVEYS).then_some(leader)
    }

    /// Whether this leader should step down now. If so, records the step-down as done.
    pub(crate) fn begin_step_down(&self, now: Duration) -> bool {
        let mut state = self.0.lock();
        let is_due = state.is_missed && state.stepped_down_at.is_none_or(|at| now > at + STEP_DOWN_EVERY);
        if is_due {
            state.stepped_down_at = Some(now);
        }
        is_due
    }
}
