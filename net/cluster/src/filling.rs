//! Tracks how far a new member has filled its disk. The member joins empty, and is not ready until it has copied all
//! content. An operator who replaces one server after another takes readiness as the sign that the next server may be
//! shut down.
//!
//! The member learns its goal from surveys, in which it asks all other members for their status. The goal covers two
//! raft groups: one for the ledger (the registry's metadata), and one for volumes.

use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

use crate::message::Seen;

/// What a new member must reach.
#[derive(Default)]
pub(crate) struct Filling {
    goal: Mutex<Goal>,
    /// Whether all blobs that this member still lacks are lost: in the latest attempt, no other member could send them.
    pub(crate) lacks_only_lost_blobs: AtomicBool,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Goal {
    /// The log entries that this member must reach. They come from the first survey that found a member that accepts
    /// changes.
    pub(crate) entries: Option<LastEntries>,
    /// The smallest number of missing files that any other member reports. A member that did not answer counts as 0.
    /// `u64::MAX` if there is no other member.
    pub(crate) lacked_by_all: u64,
}

/// The numbers of the last applied entries in the two raft groups. Ordered by the ledger first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LastEntries {
    pub(crate) ledger: u64,
    pub(crate) volumes: u64,
}

impl Filling {
    pub(crate) fn goal(&self) -> Goal {
        *self.goal.lock()
    }

    /// Updates the goal from a survey. `answers` has one element for each other member, which is `None` if the member
    /// did not answer.
    pub(crate) fn on_survey(&self, answers: &[Option<Seen>]) {
        let mut goal = self.goal.lock();
        let missing = answers.iter().map(|seen| seen.as_ref().map_or(0, |seen| seen.missing));
        goal.lacked_by_all = missing.min().unwrap_or(u64::MAX);
        let current = answers.iter().flatten().filter(|seen| seen.writable);
        let latest =
            current.map(|seen| LastEntries { ledger: seen.applied, volumes: seen.volumes_applied }).max();
        goal.entries = goal.entries.or(latest);
    }
}
