//! Sends requests about a repository to its holders: the members of a swarm that have a replica of it.
//!
//! A swarm is a group of nodes, its members, each of which stores only a part of the registry. A *cache* is a member
//! that keeps no replicas. `fetcher.names` knows which members have which repository.

use std::sync::Arc;
use std::time::Duration;

use dockless_fetch::Fetcher;
use dockless_local::Error;
use dockless_oci::RepositoryName;
use dockless_runtime::timeout;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::jobs::{JobError, JobRequest, Jobs, Rank, Topology};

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

    /// Sends a request to a member's handler for `kind`, with `limit` as the timeout. Returns `None` if the member
    /// refuses, for example because it does not share the repository.
    pub async fn ask<T: DeserializeOwned>(
        &self,
        member: &str,
        (kind, body): (&str, Value),
        repository: &RepositoryName,
        limit: Duration,
    ) -> Result<Option<T>, Error> {
        let request = JobRequest { kind: kind.to_owned(), repository: repository.clone(), body };
        let failed = |why: &dyn std::fmt::Display| {
            Error::Unavailable(format!("asking the member {member:.8} about {repository} failed: {why}"))
        };
        match timeout(&*self.fetcher.local.runtime.clock, limit, self.jobs.request(member, request)).await {
            Ok(Ok(answer)) => serde_json::from_value(answer).map(Some).map_err(|error| failed(&error)),
            Ok(Err(JobError::Refused)) => Ok(None),
            Ok(Err(error)) => Err(failed(&error)),
            Err(_) => Err(failed(&"it did not answer in time")),
        }
    }
}
