//! The members of a cluster as workers for jobs. Their offers are part of their profiles.

use std::sync::{Arc, PoisonError};

use dockless_registry::jobs::{JobPeers, Rank, Topology, Worker, Workers};

use crate::cluster::Cluster;

impl JobPeers for Cluster {
    fn workers(&self) -> Option<Workers> {
        let member = self.member()?;
        let leader = member.leader().map(|leader| leader.node_id);
        let answered = member.answered.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let worker = |id: u64| Worker {
            id: id.to_string(),
            rank: if leader == Some(id) { Rank::Leader } else { Rank::Storage },
            is_reachable: id == member.id || leader == Some(id) || answered.contains(&id),
            shares_state: true,
            offers: member
                .roster
                .get()
                .profiles
                .get(&id)
                .and_then(|profile| profile.jobs.clone())
                .map(Arc::new),
        };
        let follows = leader.is_some_and(|leader| leader != member.id) && member.check().is_ok();
        Some(Workers {
            topology: Topology::Cluster,
            own: worker(member.id),
            others: member.others().keys().map(|id| worker(*id)).collect(),
            is_settled: member.leads() || follows,
        })
    }
}
