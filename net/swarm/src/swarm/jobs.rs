//! Implements [`Members`] for the swarm, so that the registry can list the members' workers and ask them questions.
//!
//! A worker is a node that runs background jobs, such as sending webhooks or copying images to other registries.

use std::collections::HashSet;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::RepositoryName;
use dockless_peers::calls;
use dockless_registry::jobs::{
    Members, Message, Rank, Topology, Unanswered, Uses, UsesUnavailable, Worker, Workers,
};
use dockless_runtime::async_trait;
use serde_json::Value;

use super::Swarm;

#[async_trait]
impl Members for Swarm {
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

    async fn ask(&self, member: &str, message: Message<'_>, limit: Duration) -> Result<Value, Unanswered> {
        let request = match message.repository {
            Some(repository) => calls::AskWorker::request(message.kind, repository, limit, &message.body),
            None => calls::QueryWorker::request(message.kind, limit, &message.body),
        };
        let reconnecting = || Unanswered::failed("this node is reconnecting to its swarm");
        let running = self.connection.running().ok_or_else(reconnecting)?;
        let node = member.parse::<NodeId>().map_err(Unanswered::failed)?;
        let answer = running.peers.until_stopped(running.peers.client.ask(&node, request)).await;
        let reply = answer.ok_or_else(reconnecting)?.map_err(Unanswered::failed)?;
        reply.ok_or(Unanswered::Refused)?.json().map_err(Unanswered::failed)
    }

    async fn announce_uses(&self, repository: &RepositoryName, uses: &Uses) {
        if let Some(running) = self.connection.running() {
            running.announce_uses(repository, uses).await;
        }
    }

    async fn gather_uses(
        &self,
        repository: &RepositoryName,
        failed: &mut HashSet<String>,
    ) -> Result<(), UsesUnavailable> {
        self.gather_all_uses(repository, failed).await
    }
}
