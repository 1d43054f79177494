//! Tracks the filling of a new member, which joins with an empty disk and is not ready until it has copied all content.
//! An operator who replaces one server after another takes readiness as the sign that the next server may go.

use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

use crate::message::Seen;

/// What a new member must reach.
#[derive(Default)]
pub(crate) struct Filling {
    goal: Mutex<Goal>,
    /// Whether the latest attempt found no member that has any of the blobs that this one lacks.
    pub(crate) lacks_only_lost_blobs: AtomicBool,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Goal {
    /// The last entries of the ledger and of the volumes when this member first followed the cluster.
    pub(crate) entries: Option<LastEntries>,
    /// The fewest files that another member lacks; 0 unless all have answered.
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

    /// Takes the answers of all other members to a survey.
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
