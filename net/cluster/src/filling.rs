//! A member that has joined with an empty disk is not ready until it has its copies. Whoever replaces one server after the
//! other takes readiness as the sign that the next one may go.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::message::Seen;
use crate::raft_member::RaftMember;

/// What a new member must reach.
#[derive(Default)]
pub(crate) struct Filling {
    goal: Mutex<Goal>,
    /// Whether the latest attempt found no member that has any of the blobs that this one lacks.
    pub(crate) lacks_only_lost_blobs: AtomicBool,
}

#[derive(Clone, Copy, Default)]
struct Goal {
    /// The last entries of the ledger and of the volumes when it first followed the cluster.
    entries: Option<(u64, u64)>,
    /// The fewest files that another member lacks; 0 unless all have answered.
    lacked_by_all: u64,
}

impl Filling {
    /// Takes the answers of all other members to a survey.
    pub(crate) fn on_survey(&self, answers: &[Option<Seen>]) {
        let mut goal = self.goal.lock();
        let missing = answers.iter().map(|seen| seen.as_ref().map_or(0, |seen| seen.missing));
        goal.lacked_by_all = missing.min().unwrap_or(u64::MAX);
        let current = answers.iter().flatten().filter(|seen| seen.writable);
        let latest = current.map(|seen| (seen.applied, seen.volumes_applied)).max();
        goal.entries = goal.entries.or(latest);
    }
}

impl RaftMember {
    /// Whether this member has not had all blobs and volumes of its cluster yet, except those that no member has.
    pub(crate) fn is_filling(&self) -> bool {
        if !self.roster.get().is_filling {
            return false;
        }
        let Goal { entries, lacked_by_all } = *self.filling.goal.lock();
        let entries = entries.or_else(|| self.others().is_empty().then_some((self.applied(), 0)));
        let Some((ledger, volumes)) = entries else { return true };
        if !self.is_admitted() {
            return true;
        }
        // In this order, so that the files are counted for all entries up to the goal.
        let engine = self.volumes.engine();
        let has_entries = self.compared.load(Ordering::Relaxed) >= ledger
            && (engine.is_none() || self.volumes.applied() >= volumes);
        let blobs = self.missing.load(Ordering::Relaxed);
        let files = blobs + engine.map_or(0, |engine| engine.chunks_to_copy());
        let are_lost = files <= lacked_by_all
            && (blobs == 0 || self.filling.lacks_only_lost_blobs.load(Ordering::Relaxed));
        if has_entries && are_lost {
            self.roster.update(|roster| roster.is_filling = false);
        }
        !(has_entries && are_lost)
    }
}
