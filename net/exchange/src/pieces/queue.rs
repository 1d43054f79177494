//! Gets this node's tickets, and issues tickets to other nodes.
//!
//! Nodes that pull from one repository at the same time form a *chain*, in which each node passes pieces of blobs on to
//! the next. A *ticket* is a place in that chain. The member whose id is closest to the repository, its *keeper*,
//! issues the tickets from a [`Queue`]. Without a ticket, a node finds its place by a *trial*, in which it asks all its
//! neighbours for pieces.

use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::RepositoryName;
use dockless_peers::calls;
use dockless_peers::wire::{TicketAnswer, TicketRequest, key_of};
use dockless_peers::{Asked, GONE_AFTER, Peers, SILENT_AFTER};
use dockless_pieces::{PREDECESSORS, Queue, Ticket, UNQUEUED_NODES_MAX};
use dockless_runtime::Lru;
use dockless_transport::Member;
use parking_lot::Mutex;

use super::seed;

/// Tickets are used only with at least this many other members. With fewer, all members are each other's neighbours
/// anyway, and finding a place by trial costs as little as a ticket.
const MEMBERS_MIN: usize = PREDECESSORS;

/// How much longer a pull waits for its ticket if the keeper answers probes. The keeper may be slow, because all nodes
/// ask it at the same time.
const BUSY_FOR: Duration = Duration::from_secs(3);

/// The maximum number of repositories whose queues are kept.
const QUEUES_MAX: usize = 256;

/// The queues of the repositories whose keeper is this node.
pub struct Queues {
    peers: Arc<Peers>,
    by_repository: Lru<RepositoryName, Arc<Mutex<Queue<NodeId>>>>,
}

impl Queues {
    pub(super) fn new(peers: Arc<Peers>) -> Self {
        Self { peers, by_repository: Lru::new(QUEUES_MAX) }
    }

    /// Answers a member's request for a ticket.
    pub fn answer(&self, node: NodeId, repository: &RepositoryName) -> Option<TicketAnswer> {
        let Ticket { queue, number, predecessors, is_late } = self.issue(node, repository)?;
        let predecessors = predecessors.iter().map(ToString::to_string).collect();
        Some(TicketAnswer { queue, number, predecessors, is_late })
    }

    fn issue(&self, node: NodeId, repository: &RepositoryName) -> Option<Ticket<NodeId>> {
        let new_queue = || Arc::new(Mutex::new(Queue::new(seed(&self.peers) as u32)));
        let queue = self.by_repository.get_or_insert_with(repository, 0, new_queue);
        queue.lock().issue(self.peers.runtime.clock.monotonic(), node)
    }

    /// The member of this zone that keeps the queue of a repository; `None` if nodes find their places by trials
    /// instead.
    pub(super) fn keeper(&self, repository: &RepositoryName) -> Option<NodeId> {
        let peers = &self.peers;
        // A guest (a node that is not a member) takes no tickets. A mirrored repository needs no queue, because each of
        // its layers may enter the swarm at a different node, and goes round a ring of nodes from there.
        if peers.guest.is_some() || peers.registry.is_mirrored_by_any(repository) {
            return None;
        }
        let near = self.near_members();
        if near.len() < MEMBERS_MIN {
            return None;
        }
        let patience = patience_among(near.len());
        let is_lost = |node: &NodeId| peers.is_unresponsive(node) && peers.silence(node) >= patience;
        let candidates = near.iter().map(|member| member.node).filter(|node| !is_lost(node));
        peers.discovery.closest_of(&key_of(repository), candidates.chain([peers.discovery.id()]), 1).pop()
    }

    fn near_members(&self) -> Vec<Member> {
        let mut near = self.peers.connected();
        near.retain(|member| self.peers.is_near(member));
        near
    }

    /// Takes a ticket for the last place in the queue that `keeper` has for a repository.
    pub(super) async fn take(&self, keeper: NodeId, repository: &RepositoryName) -> Option<Ticket<NodeId>> {
        let own_id = self.peers.discovery.id();
        if keeper == own_id {
            return self.issue(own_id, repository);
        }
        let asked = TicketRequest { repository: repository.clone() };
        let patience = patience_among(self.near_members().len());
        let asking = self.peers.client.ask(&keeper, calls::TakeTicket::request(patience + BUSY_FOR, &asked));
        let reply = self.peers.unless_silent(&keeper, Asked::Content, patience, asking).await.ok()??;
        let TicketAnswer { queue, number, predecessors, is_late } = reply.json().ok()?;
        let predecessors = predecessors.iter().take(PREDECESSORS).filter_map(|node| node.parse().ok());
        let predecessors = predecessors.filter(|node| *node != own_id).collect();
        Some(Ticket { queue, number, predecessors, is_late })
    }
}

/// How long a keeper may be silent before a node with this many other `members` in its zone does without it.
///
/// Many pulls at once can overload a keeper for seconds. Nodes that turned to another keeper then would form a second
/// chain, and nodes without a ticket form a chain only if they are few.
fn patience_among(members: usize) -> Duration {
    if members > UNQUEUED_NODES_MAX { GONE_AFTER } else { SILENT_AFTER }
}
