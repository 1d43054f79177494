//! Gets this node's tickets, and issues tickets to other nodes.
//!
//! Nodes that pull from one repository at the same time form a *chain*, in which each node passes pieces of blobs on to
//! the next. A *ticket* is a place in that chain. The member whose id is closest to the repository, its *keeper*,
//! issues the tickets from a [`Queue`]. Without a ticket, a node finds its place by a *trial*, in which it asks all its
//! neighbours for pieces.
//!
//! Caches (agents and guests) have a queue for each image instead, because its first node fetches the layers for all.

use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::{Digest, RepositoryName};
use dockless_peers::calls;
use dockless_peers::wire::{ImageTicketRequest, TicketAnswer, TicketRequest, key_of};
use dockless_peers::{Asked, GONE_AFTER, Peers, SILENT_AFTER, ledger};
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

/// The maximum number of queues that are kept.
const QUEUES_MAX: usize = 256;

/// What the nodes of a queue pull.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum QueueName {
    Repository(RepositoryName),
    /// See [`ImageTicketRequest::image`].
    Image(Digest),
}

impl QueueName {
    pub(super) fn of_image(manifest: &Digest) -> Self {
        Self::Image(Digest::sha256(manifest.as_str().as_bytes()))
    }
}

/// The queues whose keeper is this node.
pub struct Queues {
    peers: Arc<Peers>,
    by_name: Lru<QueueName, Arc<Mutex<Queue<NodeId>>>>,
}

impl Queues {
    pub(super) fn new(peers: Arc<Peers>) -> Self {
        Self { peers, by_name: Lru::new(QUEUES_MAX) }
    }

    /// Answers a member's request for a ticket.
    pub fn answer(&self, node: NodeId, asked: TicketRequest) -> Option<TicketAnswer> {
        self.answer_for(node, &QueueName::Repository(asked.repository))
    }

    /// Answers a cache's request for a ticket.
    pub fn answer_cache(&self, node: NodeId, asked: ImageTicketRequest) -> Option<TicketAnswer> {
        self.answer_for(node, &QueueName::Image(asked.image))
    }

    fn answer_for(&self, node: NodeId, name: &QueueName) -> Option<TicketAnswer> {
        let Ticket { queue, number, predecessors, is_late, head } = self.issue(node, name)?;
        let predecessors = predecessors.iter().map(ToString::to_string).collect();
        Some(TicketAnswer {
            queue,
            number,
            predecessors,
            is_late,
            head: head.as_ref().map(ToString::to_string),
        })
    }

    fn issue(&self, node: NodeId, name: &QueueName) -> Option<Ticket<NodeId>> {
        let new_queue = || Arc::new(Mutex::new(Queue::new(seed(&self.peers) as u32)));
        let queue = self.by_name.get_or_insert_with(name, 0, new_queue);
        queue.lock().issue(self.peers.runtime.clock.monotonic(), node)
    }

    /// Whether this node caches a repository, and has too many other caches in its zone to find a place by trial.
    pub(super) fn is_among_many_caches(&self, repository: &RepositoryName) -> bool {
        self.peers.sharing.settings.is_agent
            && self.peers.registry.is_mirrored(repository)
            && self.near_members().len() >= UNQUEUED_NODES_MAX
    }

    /// The queue for a pull that begins with this blob; `None` if nodes find their places by trials instead.
    pub(super) fn name(&self, repository: &RepositoryName, digest: &Digest) -> Option<QueueName> {
        let peers = &self.peers;
        if self.is_among_many_caches(repository) {
            let (manifest, _) = ledger::stated(&peers.registry, repository, digest)?;
            return Some(QueueName::of_image(&manifest));
        }
        // Otherwise each layer of a mirrored repository may enter at a different node, and goes round a ring from there.
        let is_ring = peers.guest.is_some() || peers.registry.is_mirrored_by_any(repository);
        (!is_ring && self.near_members().len() >= MEMBERS_MIN)
            .then(|| QueueName::Repository(repository.clone()))
    }

    /// The node of this zone that keeps a queue.
    pub(super) fn keeper(&self, name: &QueueName) -> NodeId {
        let peers = &self.peers;
        let own_id = peers.discovery.id();
        let near = self.near_members();
        let patience = patience_for(name, near.len());
        let is_lost = |node: &NodeId| peers.is_unresponsive(node) && peers.silence(node) >= patience;
        let candidates = near.iter().map(|member| member.node).filter(|node| !is_lost(node)).chain([own_id]);
        let mut closest = match name {
            QueueName::Repository(repository) => {
                peers.discovery.closest_of(&key_of(repository), candidates, 1)
            }
            QueueName::Image(image) => peers.discovery.closest_of(image.as_str().as_bytes(), candidates, 1),
        };
        closest.pop().unwrap_or(own_id)
    }

    fn near_members(&self) -> Vec<Member> {
        let mut near = self.peers.connected();
        near.retain(|member| self.peers.is_near(member));
        near
    }

    /// Takes a ticket for the last place in a queue of `keeper`.
    pub(super) async fn take(&self, keeper: NodeId, name: &QueueName) -> Option<Ticket<NodeId>> {
        let own_id = self.peers.discovery.id();
        if keeper == own_id {
            return self.issue(own_id, name);
        }
        let patience = patience_for(name, self.near_members().len());
        let limit = patience + BUSY_FOR;
        let request = match name.clone() {
            QueueName::Repository(repository) => {
                calls::TakeTicket::request(limit, &TicketRequest { repository })
            }
            QueueName::Image(image) => calls::TakeImageTicket::request(limit, &ImageTicketRequest { image }),
        };
        let asking = self.peers.client.ask(&keeper, request);
        let reply = self.peers.unless_silent(&keeper, Asked::Content, patience, asking).await.ok()??;
        let TicketAnswer { queue, number, predecessors, is_late, head } = reply.json().ok()?;
        let other = |node: &String| node.parse::<NodeId>().ok().filter(|node| *node != own_id);
        let predecessors = predecessors.iter().take(PREDECESSORS).filter_map(other).collect();
        Some(Ticket { queue, number, predecessors, is_late, head: head.as_ref().and_then(other) })
    }
}

/// How long a keeper may be silent before a node with this many other `members` in its zone does without it.
///
/// Many pulls at once can overload a keeper for seconds. Nodes that turned to another keeper then would form a second
/// chain, and nodes without a ticket form a chain only if they are few. A cache still waits only briefly, because its
/// registry has the image too, and a keeper may be a laptop that has just been closed.
fn patience_for(name: &QueueName, members: usize) -> Duration {
    if members > UNQUEUED_NODES_MAX && matches!(name, QueueName::Repository(_)) {
        GONE_AFTER
    } else {
        SILENT_AFTER
    }
}
