//! Sends requests about a repository to its holders: the members of a swarm that have a replica of it.

use std::sync::Arc;
use std::time::Duration;

use dockless_fetch::Fetcher;
use dockless_local::Error;
use dockless_oci::RepositoryName;
use dockless_runtime::timeout;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::jobs::{JobError, JobRequest, Jobs, Rank, Topology};

/// The replica holders of a swarm, as a member without a replica sees them.
pub struct Holders {
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) jobs: Arc<Jobs>,
}

impl Holders {
    /// The ids of the members to ask; none if this node can answer by itself.
    pub async fn of(&self, repository: &RepositoryName) -> Vec<String> {
        match &self.fetcher.names.0 {
            Some(names) if !names.has_replica(repository) => self.others(repository).await,
            _ => Vec::new(),
        }
    }

    /// The ids of all other members that keep images of a repository.
    pub async fn others(&self, repository: &RepositoryName) -> Vec<String> {
        match &self.fetcher.names.0 {
            Some(names) if !self.fetcher.sources.is_mirrored(repository) => {
                names.replica_holders(repository).await.iter().map(ToString::to_string).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Whether the node is in a swarm with other members that may store what it does not.
    pub(crate) fn exist(&self) -> bool {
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

    /// Sends a request to a member's handler for `kind`. `None` if the member has no such handler, as in an earlier
    /// release.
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
