//! Elects the one agent that fetches a manifest or layer from its registry.
//!
//! An *agent* is a node that fetches from an upstream registry with its client's login. So only an agent that is
//! pulling the image can fetch. An agent that finds the content on no other node asks the *arbiter*, the agent whose id
//! is closest to the digest. The first agent to ask wins.
//!
//! Example: A and B pull, and C is the arbiter. C answers "A" to both, and B gets the layer from A as it arrives. If A
//! fails, B reports that to C and takes A's place. If agents disagree on the arbiter, the only cost is a second
//! download.

use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::Digest;
use dockless_peers::calls;
use dockless_peers::{Asked, Peers, Request, Response, SILENT_AFTER};
use dockless_runtime::Lru;
use dockless_transport::Member;
use parking_lot::Mutex;

/// How long a winner is remembered after the last request for it. Later pulls usually find the content at an agent that
/// has it.
const WINNER_HOLDS: Duration = Duration::from_secs(10 * 60);

/// The maximum number of remembered winners: enough for the layers of a few hundred images.
const WINNERS_MAX: usize = 4_096;

/// The number of arbiters, and of winners, that an agent tries before it fetches for itself.
const ATTEMPTS_MAX: usize = 3;

/// One agent's side of all elections, as a candidate and as an arbiter.
pub struct FetcherElection {
    peers: Arc<Peers>,
    winners: Mutex<Winners>,
}

/// Maps each digest to its winner and to the time at which the win expires.
struct Winners(Lru<Digest, (NodeId, Duration)>);

impl Winners {
    /// Returns the current winner. `asker` wins if there is none, or if the current winner is the agent that has
    /// `failed`.
    fn elect(&mut self, digest: &Digest, asker: NodeId, failed: Option<NodeId>, now: Duration) -> NodeId {
        let winner = match self.0.get(digest) {
            Some((winner, until)) if now < until && failed != Some(winner) => winner,
            _ => asker,
        };
        self.0.insert(digest.clone(), (winner, now + WINNER_HOLDS));
        winner
    }
}

impl FetcherElection {
    pub(super) fn new(peers: Arc<Peers>) -> Self {
        Self { peers, winners: Mutex::new(Winners(Lru::new(WINNERS_MAX))) }
    }

    /// Whether this node takes part. A guest (a node that is not a member of the swarm) does not: guests choose their
    /// fetcher in another way.
    #[must_use]
    pub fn applies(&self) -> bool {
        self.peers.sharing.settings.is_agent && self.peers.guest.is_none()
    }

    /// Returns the agent that is elected to fetch the content; `None` if this agent should fetch. If `accepts` returns
    /// `false` for a winner, that winner is reported as failed.
    pub async fn fetcher<F: Future<Output = bool>>(
        &self,
        digest: &Digest,
        accepts: impl Fn(NodeId) -> F,
    ) -> Option<Member> {
        let mut failed = None;
        for _ in 0..ATTEMPTS_MAX {
            let winner = self.ask_arbiter(digest, failed).await?;
            if winner == self.peers.discovery.id() {
                return None;
            }
            if accepts(winner).await {
                return Some(self.peers.member(&winner));
            }
            failed = Some(winner);
        }
        None
    }

    /// Asks the closest arbiter that answers for the winner. `failed` is a previous winner that must be replaced.
    async fn ask_arbiter(&self, digest: &Digest, failed: Option<NodeId>) -> Option<NodeId> {
        let peers = &self.peers;
        let own_id = peers.discovery.id();
        let mut near = peers.connected();
        near.retain(|member| peers.is_near(member) && peers.silence(&member.node) < SILENT_AFTER);
        let nodes = near.iter().map(|member| member.node).chain([own_id]);
        let mut request = calls::ElectFetcher::request(digest);
        if let Some(failed) = failed {
            request = request.with("failed", failed);
        }
        for arbiter in peers.discovery.closest_of(digest.as_str().as_bytes(), nodes, ATTEMPTS_MAX) {
            if arbiter == own_id {
                let clock = &peers.runtime.clock;
                return Some(self.winners.lock().elect(digest, own_id, failed, clock.monotonic()));
            }
            let asking = peers.client.ask(&arbiter, request.clone());
            if let Ok(Some(reply)) =
                peers.unless_silent(&arbiter, Asked::Content, SILENT_AFTER, Box::pin(asking)).await
            {
                return reply.json().ok()?.parse().ok();
            }
        }
        None
    }

    /// Answers another agent as its arbiter.
    pub fn on_request(&self, asker: NodeId, request: &Request) -> Response {
        let Some(Ok(digest)) = request.get("digest").map(Digest::parse) else { return Response::unknown() };
        let failed = request.get("failed").and_then(|node| node.parse().ok());
        let winner = self.winners.lock().elect(&digest, asker, failed, self.peers.runtime.clock.monotonic());
        calls::ElectFetcher::respond(&winner.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_asker_wins_and_is_replaced_only_once() {
        let [a, b, c] = [1, 2, 3].map(|byte| NodeId([byte; 32]));
        let mut winners = Winners(Lru::new(WINNERS_MAX));
        let mut elect = |asker, failed, now| winners.elect(&Digest::sha256(b"layer"), asker, failed, now);
        assert_eq!([a, b].map(|asker| elect(asker, None, Duration::ZERO)), [a, a]);
        assert_eq!([b, c].map(|asker| elect(asker, Some(a), Duration::ZERO)), [b, b]);
        assert_eq!(elect(c, None, WINNER_HOLDS), c);
    }
}
