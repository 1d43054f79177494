//! The scans that the member nodes of a registry offer to run. Each member has its own scanner programs, but their
//! results are valid on all members.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dockless_access::Pattern;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::ScanScope;
use crate::jobs::{Jobs, Offer, Topology, Worker, Workers};
use crate::scans::ScanResults;

/// The job name under which a member offers its scans. The details of each offer are an [`OfferedScan`].
pub const SCAN_JOB: &str = "scan";

/// What the other members know of a scan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferedScan {
    /// The name of the scan.
    pub name: String,
    /// The repositories whose images it examines.
    pub repositories: Pattern,
    /// The age at which a result is replaced.
    pub every: Option<Duration>,
}

impl OfferedScan {
    /// Tells the members that this node has the scan's program.
    #[must_use]
    pub fn offer(&self, jobs: &Arc<Jobs>) -> Offer {
        jobs.offer(SCAN_JOB.to_owned(), json!(self))
    }
}

/// The scans that this node offers, and those of the members that share its keys, so that their results are valid here.
#[must_use]
pub fn offered_scans(workers: &Workers) -> Vec<(&Worker, OfferedScan)> {
    let mut scans = Vec::new();
    for worker in workers.all().filter(|worker| worker.shares_state || workers.is_own(worker)) {
        let offered = worker.details(SCAN_JOB).iter().filter_map(|scan| OfferedScan::deserialize(scan).ok());
        scans.extend(offered.map(|scan| (worker, scan)));
    }
    scans
}

/// The names of the local and the offered scans that apply to a repository.
pub(super) fn names_of_scans(
    local_scans: &[ScanScope],
    workers: &Workers,
    repository: &RepositoryName,
) -> BTreeSet<String> {
    let local_scans = local_scans.iter().filter(|scan| scan.repositories.matches(repository.as_str()));
    let mut names: BTreeSet<_> = local_scans.map(|scan| scan.name.clone()).collect();
    let offered = offered_scans(workers).into_iter().map(|(_, scan)| scan);
    names.extend(offered.filter(|scan| scan.repositories.matches(repository.as_str())).map(|scan| scan.name));
    names
}

impl ScanResults {
    /// Whether this node or a member scans the images of a repository.
    #[must_use]
    pub fn has_scans(&self, repository: &RepositoryName) -> bool {
        !names_of_scans(&self.scopes, &self.jobs.workers(), repository).is_empty()
    }

    /// Whether other members of a swarm may store scan results that are valid on this node.
    #[must_use]
    pub fn shares_scans(&self) -> bool {
        let workers = self.jobs.workers();
        // A member whose offers are unknown may have a scanner.
        let may_scan = |worker: &Worker| worker.offers.is_none() || !worker.details(SCAN_JOB).is_empty();
        workers.topology == Topology::Swarm && workers.own.shares_state && workers.all().any(may_scan)
    }

    /// Fetches an image's scan results, and the requests to scan it again, from the other members of a swarm. Those
    /// that cannot be fetched count as missing.
    pub fn gather_scans<'a>(
        &'a self,
        repository: &'a RepositoryName,
        image: &'a Digest,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            // `names` asks the other members about tags and manifests. It exists only in a swarm.
            let Some(names) = self.fetcher.names.0.as_ref() else { return };
            if !self.shares_scans() {
                return;
            }
            if let Err(error) = names.gather_referrers(repository, image).await.with_gap().0 {
                tracing::debug!(%repository, %image, %error, "cannot fetch the scan results of other members");
            }
            // Ask the other members whether the requests still exist. If this node keeps no replica of the repository,
            // it may have missed that a request was answered and deleted.
            let requests =
                self.image_scans(repository, image).map(|scans| scans.requests).unwrap_or_default();
            if !requests.is_empty() {
                let requests: Vec<_> = requests.into_iter().map(Reference::Digest).collect();
                names.catch_up(repository, &requests).await;
            }
        })
    }
}
