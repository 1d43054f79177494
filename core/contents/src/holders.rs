//! Sends requests about a repository to its holders: the members of a swarm that have a replica of it.
//!
//! A swarm is a group of nodes, its members, each of which stores only a part of the registry. A *cache* is a member
//! that keeps no replicas. `fetcher.names` knows which members have which repository.

use std::sync::Arc;

use dockless_fetch::Fetcher;
use dockless_local::Error;
use dockless_oci::RepositoryName;
use futures_util::{StreamExt as _, stream};

use crate::jobs::{Jobs, Payload, Rank, RepositoryQuestion, Topology, Unanswered};

/// The maximum number of members that are asked at once.
const MEMBERS_AT_ONCE: usize = 64;

/// Finds the holders of a repository, and sends requests to them.
pub struct Holders {
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) jobs: Arc<Jobs>,
}

impl Holders {
    /// The ids of the holders to ask about a repository. Empty if this node can answer by itself, for example because
    /// it has a replica.
    pub async fn of(&self, repository: &RepositoryName) -> Vec<String> {
        // `names.0` is `None` if this node has no swarm to ask.
        match &self.fetcher.names.0 {
            Some(names) if !names.has_replica(repository) => self.others(repository).await,
            _ => Vec::new(),
        }
    }

    /// The ids of all other holders of a repository, even if this node has a replica too. Empty for a mirrored
    /// repository.
    pub async fn others(&self, repository: &RepositoryName) -> Vec<String> {
        match &self.fetcher.names.0 {
            Some(names) if !self.fetcher.sources.is_mirrored(repository) => {
                names.replica_holders(repository).await.iter().map(ToString::to_string).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Whether other holders can exist: this node is in a swarm, and at least one other member is not a cache.
    pub(crate) fn exist(&self) -> bool {
        // The job system lists the members of the swarm as its workers.
        let workers = self.jobs.workers();
        workers.topology == Topology::Swarm && workers.others.iter().any(|worker| worker.rank != Rank::Cache)
    }

    /// The ids of the reachable members of a swarm that are not caches.
    pub(crate) fn storage_members(&self) -> Vec<String> {
        let workers = self.jobs.workers();
        let members = if workers.topology == Topology::Swarm { workers.others } else { Vec::new() };
        members
            .into_iter()
            .filter(|worker| worker.is_reachable && worker.rank != Rank::Cache)
            .map(|worker| worker.id)
            .collect()
    }

    /// Asks one member. Returns `None` if the member refuses, for example because it does not share the repository.
    pub async fn ask<Q: Payload, A: Payload>(
        &self,
        question: &RepositoryQuestion<Q, A>,
        member: &str,
        repository: &RepositoryName,
        request: &Q,
    ) -> Result<Option<A>, Error> {
        match question.ask(&self.jobs, member, repository, request).await {
            Ok(answer) => Ok(Some(answer)),
            Err(Unanswered::Refused) => Ok(None),
            Err(why) => Err(Error::Unavailable(format!(
                "asking the member {member:.8} about {repository} failed: {why}"
            ))),
        }
    }

    /// Asks `members` concurrently, and returns the results of [`Holders::ask`] in their order.
    pub(crate) async fn ask_all<Q: Payload, A: Payload>(
        &self,
        question: &RepositoryQuestion<Q, A>,
        members: &[String],
        repository: &RepositoryName,
        request: &Q,
    ) -> Vec<Result<Option<A>, Error>> {
        let mut asking = Vec::new();
        for (place, member) in members.iter().enumerate() {
            asking.push(async move { (place, self.ask(question, member, repository, request).await) });
        }
        // Unordered, so that a silent member does not keep the later ones from being asked.
        let mut results: Vec<_> = stream::iter(asking).buffer_unordered(MEMBERS_AT_ONCE).collect().await;
        results.sort_by_key(|(place, _)| *place);
        results.into_iter().map(|(_, result)| result).collect()
    }
}
