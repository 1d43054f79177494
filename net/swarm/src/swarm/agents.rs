//! Lets an agent ask the other agents of its swarm about images and logins, and checks that it can reach them.
//!
//! An agent is a node that caches the images of upstream registries for its machine, and shares them with other agents.

use std::net::SocketAddr;

use dockless_meta::NodeId;
use dockless_oci::{Reference, RepositoryName};
use dockless_peers::calls::{self, Text};
use dockless_rest::agents::Publicity;
use dockless_runtime::BoxFuture;
use dockless_transport::Unreached;

use super::Swarm;
use crate::connection::Running;

/// The maximum number of agents that are asked about one image.
const ASKED_MAX: usize = 16;

/// Why an agent is cut off from the other agents.
#[derive(Debug, thiserror::Error)]
pub enum Isolation {
    /// No bootstrap name resolves. This agent may also be the only one.
    #[error("the names in `swarm.bootstrap` cannot be resolved")]
    Unresolved,
    /// No other agent answers, for example because of a firewall.
    #[error("no other agent answers, such as the one at {0}")]
    Unanswered(SocketAddr),
    /// The agents form two swarms.
    #[error("the agent at {0} has another token")]
    OtherToken(SocketAddr),
}

/// The agents that have a repository, and then the nearest ones.
async fn agents_for(running: &Running, repository: &RepositoryName) -> Vec<NodeId> {
    let mut agents = Vec::new();
    // Add the connected agents, because the list of agents with the repository may miss a very recent pull.
    for member in running.locator.holders(repository).await.into_iter().chain(running.peers.connected()) {
        if !agents.contains(&member.node) && !running.peers.is_unresponsive(&member.node) {
            agents.push(member.node);
        }
    }
    agents
}

impl Swarm {
    /// Asks other agents what they know about a tag or digest, above all whether it is public. They also say what they
    /// know about `login`, the hash of a client's credentials.
    pub fn ask_publicity<'a>(
        &'a self,
        repository: &'a RepositoryName,
        reference: &'a Reference,
        login: Option<&'a str>,
    ) -> BoxFuture<'a, Vec<Publicity>> {
        Box::pin(async move {
            let Some(running) = self.connection.running() else { return Vec::new() };
            let mut asked = agents_for(&running, repository).await;
            asked.truncate(ASKED_MAX);
            let login = Text(login.unwrap_or_default().to_owned());
            let request = calls::ShowPublicity::request(repository, reference, &login);
            let replies = running.peers.client.ask_all(&asked, request).await;
            replies.answered.iter().filter_map(|(_, reply)| reply.json().ok()).collect()
        })
    }

    /// Tells the other agents that a registry has refused the login with this hash. An agent that misses the notice
    /// learns of the refusal with [`Swarm::ask_publicity`].
    pub fn announce_refusal<'a>(
        &'a self,
        repository: &'a RepositoryName,
        login: &'a str,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Some(running) = self.connection.running() else { return };
            let request = calls::SendRefusal::request(repository, &Text(login.to_owned()));
            for agents in agents_for(&running, repository).await.chunks(ASKED_MAX) {
                running.peers.client.ask_all(agents, request.clone()).await;
            }
        })
    }

    /// Why this agent is isolated; `None` if it reaches the others, or is the only one. The agent is not isolated just
    /// because some machines are switched off.
    #[must_use]
    pub fn isolation(&self) -> Option<Isolation> {
        let running = self.connection.running().filter(|running| running.peers.guest.is_none())?;
        let discovery = &running.peers.discovery;
        let unreached = discovery.unreached_addresses();
        if let Some((address, _)) = unreached.iter().find(|(_, why)| *why == Unreached::OtherSecret) {
            return Some(Isolation::OtherToken(*address));
        }
        if discovery.select(|member| Some(member.is_reachable())).contains(&true) {
            return None;
        }
        match unreached.first() {
            Some((address, _)) => Some(Isolation::Unanswered(*address)),
            None => discovery.expects_members().then_some(Isolation::Unresolved),
        }
    }

    /// The bytes of blobs that have come from other members since the start.
    #[must_use]
    pub fn received_bytes(&self) -> u64 {
        self.connection.received_total.get()
    }
}
