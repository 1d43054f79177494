//! Implements [`JobPeers`] for the swarm, so that the registry can list the members' workers and send jobs to them.
//!
//! A worker is a node that runs background jobs, such as sending webhooks or copying images to other registries.

use dockless_meta::NodeId;
use dockless_oci::RepositoryName;
use dockless_peers::calls::{self, Outgoing};
use dockless_registry::jobs::{JobError, JobPeers, JobRequest, Rank, Topology, Worker, Workers};
use dockless_runtime::async_trait;
use serde_json::Value;

use super::Swarm;

#[async_trait]
impl JobPeers for Swarm {
    fn workers(&self) -> Option<Workers> {
        let Some(running) = self.connection.running() else {
            // While the node reconnects, report an unsettled swarm, so that the node does not take over all jobs.
            let id = String::new();
            let rank = Rank::Storage;
            let own =
                Worker { name: id.clone(), id, rank, is_reachable: true, shares_state: false, offers: None };
            let reconnecting =
                Workers { topology: Topology::Swarm, own, others: Vec::new(), is_settled: false };
            return self.connection.is_reconnecting().then_some(reconnecting);
        };
        // Guests, which pull from a swarm without being members, run no jobs for each other.
        if running.peers.guest.is_some() {
            return None;
        }
        let mut workers = running.jobs.workers();
        // A machine that was excluded from the swarm never treats its list of workers as settled (complete). Otherwise
        // it would take over all jobs, and send its outdated tags to other registries.
        workers.is_settled &= running.secrets.excluded_by().is_none();
        Some(workers)
    }

    fn shares_with(&self, member: &str, repository: &RepositoryName) -> bool {
        member.parse().is_ok_and(|node| self.may_read(&node, repository))
    }

    async fn request(&self, member: &str, request: JobRequest) -> Result<Value, JobError> {
        let JobRequest { kind, repository, body } = request;
        self.send_job(member, calls::AskWorker::request(&kind, &repository, &body)).await
    }

    async fn query(&self, member: &str, kind: &str, body: Value) -> Result<Value, JobError> {
        self.send_job(member, calls::QueryWorker::request(kind, &body)).await
    }
}

impl Swarm {
    async fn send_job(&self, member: &str, request: Outgoing<Value>) -> Result<Value, JobError> {
        let running =
            self.connection.running().ok_or_else(|| JobError::failed("this node is in no swarm"))?;
        let node = member.parse::<NodeId>().map_err(JobError::failed)?;
        let answer = running.peers.until_stopped(running.peers.client.ask(&node, request)).await;
        let answer = answer.ok_or_else(|| JobError::failed("this node is reconnecting to its swarm"))?;
        answer.map_err(JobError::failed)?.ok_or(JobError::Refused)?.json().map_err(JobError::failed)
    }
}
