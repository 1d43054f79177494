//! Decides which member runs which scan.

use std::sync::Arc;
use std::time::Duration;

use dockless_oci::RepositoryName;
use dockless_registry::jobs::{Jobs, Rank, Topology, Worker, Workers};
use dockless_registry::scans::{OfferedScan, offered_scans};

/// The members and their scans, at one moment.
pub(crate) struct Plan {
    jobs: Arc<Jobs>,
    workers: Workers,
    /// Each with the id of the member that offers it.
    scans: Vec<(String, OfferedScan)>,
}

/// A scan of a repository, and who runs it. That may be nobody, while the members with its program are away.
pub(crate) struct Duty {
    pub(crate) scan: OfferedScan,
    pub(crate) is_own: bool,
    /// The member of the swarm that must be asked. Members of a cluster need not be.
    pub(crate) member: Option<String>,
}

impl Plan {
    pub(crate) fn new(jobs: &Arc<Jobs>) -> Self {
        let workers = jobs.workers();
        let scans = offered_scans(&workers).into_iter().map(|(one, scan)| (one.id.clone(), scan)).collect();
        Self { jobs: jobs.clone(), workers, scans }
    }

    pub(crate) fn topology(&self) -> Topology {
        self.workers.topology
    }

    /// Whether this node may have to run a scan, or to ask for one.
    pub(crate) fn is_active(&self) -> bool {
        !self.scans.is_empty() && self.workers.is_settled
    }

    pub(crate) fn shortest_interval(&self) -> Option<Duration> {
        self.scans.iter().filter_map(|(_, scan)| scan.every).min()
    }

    /// The scans of the reachable members. While this list stays the same, so do all duties.
    pub(crate) fn scanners(&self) -> Vec<(String, Rank, OfferedScan)> {
        let reachable = offered_scans(&self.workers).into_iter().filter(|(one, _)| one.is_reachable);
        reachable.map(|(one, scan)| (one.id.clone(), one.rank, scan)).collect()
    }

    /// Whether this node runs a scan of a repository, or asks for one.
    pub(crate) fn covers(&self, repository: &RepositoryName) -> bool {
        self.duties(repository).iter().any(|duty| duty.is_own || duty.member.is_some())
    }

    /// One for each name of a scan that covers the repository.
    pub(crate) fn duties(&self, repository: &RepositoryName) -> Vec<Duty> {
        let covering =
            || self.scans.iter().filter(|(_, scan)| scan.repositories.matches(repository.as_str()));
        let mut duties: Vec<Duty> = Vec::new();
        for (_, scan) in covering() {
            if duties.iter().any(|duty| duty.scan.name == scan.name) {
                continue;
            }
            let offer_of = |one: &Worker| covering().find(|(id, own)| *id == one.id && own.name == scan.name);
            let may_run = |one: &Worker| {
                offer_of(one).is_some()
                    && (self.workers.is_own(one) || self.jobs.shares_with(&one.id, repository))
            };
            // One member gets a whole repository, because its images have layers in common.
            let chosen = self.workers.ranked(repository.as_str(), may_run).first().copied();
            let is_own = chosen.is_some_and(|one| self.workers.is_own(one));
            let member = chosen.filter(|_| !is_own && self.topology() == Topology::Swarm);
            let scan = chosen.and_then(offer_of).map_or(scan, |(_, scan)| scan).clone();
            duties.push(Duty { scan, is_own, member: member.map(|one| one.id.clone()) });
        }
        duties
    }
}
