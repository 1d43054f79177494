//! The members of a cluster as workers for jobs. Their offers are part of their profiles.

use std::collections::BTreeMap;
use std::sync::Arc;

use dockless_registry::jobs::{JobPeers, Rank, Topology, Worker, Workers};

use crate::cluster::Cluster;

/// After this many failed surveys in a row, the jobs of a member go to the next. Joining or an election takes fewer.
const LOST_AFTER: u8 = 3;

/// For each surveyed member, the surveys in a row in which it was silent or accepted no changes.
#[derive(Clone, Default)]
pub(crate) struct FailedSurveys(BTreeMap<u64, u8>);

impl FailedSurveys {
    /// Records for each member of a survey whether it accepts changes, and forgets all others.
    pub(crate) fn record(&mut self, survey: impl Iterator<Item = (u64, bool)>) {
        let failures = |id| self.0.get(&id).copied().unwrap_or(0).saturating_add(1);
        self.0 = survey.map(|(id, is_writable)| (id, if is_writable { 0 } else { failures(id) })).collect();
    }

    /// A member that was never surveyed is not lost: it would choose itself for a job beside this node.
    pub(crate) fn is_lost(&self, id: u64) -> bool {
        self.0.get(&id).is_some_and(|failures| *failures >= LOST_AFTER)
    }

    fn was_surveyed(&self, id: u64) -> bool {
        self.0.contains_key(&id)
    }
}

impl JobPeers for Cluster {
    fn workers(&self) -> Option<Workers> {
        let member = self.member()?;
        let leader = member.leader().map(|leader| leader.node_id);
        let failed = member.survey.failed_surveys.lock().clone();
        let worker = |id: u64| Worker {
            id: id.to_string(),
            rank: if leader == Some(id) { Rank::Leader } else { Rank::Storage },
            is_reachable: id == member.id || leader == Some(id) || !failed.is_lost(id),
            shares_state: true,
            offers: member
                .roster
                .get()
                .profiles
                .get(&id)
                .and_then(|profile| profile.jobs.clone())
                .map(Arc::new),
        };
        let others: BTreeMap<u64, Worker> = member.others().keys().map(|id| (*id, worker(*id))).collect();
        let follows = leader.is_some_and(|leader| leader != member.id) && member.check().is_ok();
        // The leader ranks first, but a follower must know which jobs the others offer.
        let knows_all = others.iter().all(|(id, one)| one.offers.is_some() || failed.was_surveyed(*id));
        Some(Workers {
            topology: Topology::Cluster,
            own: worker(member.id),
            others: others.into_values().collect(),
            is_settled: member.leads() || follows && knows_all,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_lost_only_after_failed_surveys_in_a_row() {
        let mut failed = FailedSurveys::default();
        assert!(!failed.is_lost(7) && !failed.was_surveyed(7));
        let lost = [false, false, true, false, false, false, false, true].map(|is_writable| {
            failed.record([(7, is_writable)].into_iter());
            failed.is_lost(7)
        });
        assert_eq!(lost, [false, false, false, false, false, true, true, false]);
    }
}
