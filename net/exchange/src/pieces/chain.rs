//! Keeps the exchanges of a node at its place in the [`Chain`](dockless_pieces::Chain): the line of nodes that pull an
//! image together, in which each node gets pieces from its parent. The parent is the node directly before it.
//!
//! For each repository or image, one node, the *keeper*, keeps a queue of the pulling nodes. The keeper issues *tickets*,
//! which assign the places in the chain.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::{Digest, RepositoryName};
use dockless_peers::ledger;
use dockless_peers::wire::FetchRequest;
use dockless_pieces::{PREDECESSORS, Place, Survey};
use dockless_runtime::Lru;
use parking_lot::Mutex;

use super::Pieces;
use super::queue::QueueName;
use super::shared::SharedBlob;

/// The maximum number of blobs in `Ticketing::early`. It is several times the number of blobs that a node prefetches.
const EARLY_BLOBS_MAX: usize = 128;

/// The queue that a pull has joined.
#[derive(Clone)]
struct JoinedQueue {
    name: QueueName,
    keeper: NodeId,
    repository: RepositoryName,
}

/// The requests of this node for tickets.
pub(super) struct Ticketing {
    /// Held during a request, so that all layers of a pull share one ticket.
    asking: Arc<tokio::sync::Mutex<()>>,
    /// The queue of the latest pull.
    queue: Mutex<Option<JoinedQueue>>,
    /// Members that asked for a blob before this node began to fetch it. They are remembered because a ticket names
    /// only predecessors, so this node learns of its successors only when they ask.
    early: Lru<Digest, Vec<NodeId>>,
}

impl Default for Ticketing {
    fn default() -> Self {
        Self { asking: Arc::default(), queue: Mutex::default(), early: Lru::new(EARLY_BLOBS_MAX) }
    }
}

impl Ticketing {
    /// Remembers that a member has asked for a blob that this node does not fetch yet.
    pub(super) fn note_early(&self, digest: Digest, node: NodeId) {
        let mut nodes = self.early.get(&digest).unwrap_or_default();
        if nodes.len() < PREDECESSORS && !nodes.contains(&node) {
            nodes.push(node);
            self.early.insert(digest, nodes);
        }
    }
}

impl Pieces {
    /// Takes a place in the chain if this is the first blob of a pull.
    pub(super) async fn take_first_ticket(&self, repository: &RepositoryName, digest: &Digest) {
        // Check before the lock too, so that a blob does not wait for a later request of this pull.
        if self.chain.lock().first_ticket_due().is_none() {
            return;
        }
        let _asking = self.ticketing.asking.lock().await;
        let Some(delay) = self.chain.lock().first_ticket_due() else { return };
        let clock = &self.peers.runtime.clock;
        let join =
            |name| JoinedQueue { keeper: self.queues.keeper(&name), name, repository: repository.clone() };
        let queue = self.queues.name(repository, digest).map(join);
        // Record the queue first: the next node may get its ticket, and ask this one as its head, before this one has
        // its own.
        self.ticketing.queue.lock().clone_from(&queue);
        let mut ticket = None;
        if let Some(JoinedQueue { name, keeper, .. }) = &queue {
            if !delay.is_zero() {
                clock.sleep(delay).await;
            }
            ticket = self.queues.take(*keeper, name).await;
        }
        tracing::debug!(%repository, ?ticket, "asked for a place in the chain of a rollout");
        if queue.is_some() && ticket.is_none() {
            self.chain.lock().on_missed_ticket();
        } else {
            self.chain.lock().on_ticket(clock.monotonic(), ticket);
        }
        self.update_chain();
    }

    /// Asks for a new ticket if this node should move to the end of the chain.
    pub(super) fn requeue_if_due(self: &Arc<Self>) {
        if !self.chain.lock().wants_last_place() {
            return;
        }
        let Ok(asking) = self.ticketing.asking.clone().try_lock_owned() else { return };
        let Some(mut queue) = self.ticketing.queue.lock().clone() else { return };
        let pieces = self.clone();
        self.peers.spawn("last place in a chain", async move {
            // If the first keeper was lost before it issued a ticket, the other nodes are at the next one.
            let has_ticket = pieces.chain.lock().has_ticket();
            if !has_ticket {
                queue.keeper = pieces.queues.keeper(&queue.name);
                *pieces.ticketing.queue.lock() = Some(queue.clone());
            }
            let ticket = pieces.queues.take(queue.keeper, &queue.name).await;
            // Check again, because another pull may have begun meanwhile.
            let mut chain = pieces.chain.lock();
            if chain.wants_last_place() {
                chain.on_ticket(pieces.peers.runtime.clock.monotonic(), ticket);
            }
            drop(asking);
        });
    }

    /// Where a blob is to be fetched; `None` unless it belongs to the image whose queue this node has joined last.
    pub(super) fn queued_blob(&self, digest: &Digest) -> Option<FetchRequest> {
        let JoinedQueue { name, repository, .. } = self.ticketing.queue.lock().clone()?;
        let (manifest, _) = ledger::stated(&self.peers.registry, &repository, digest)?;
        (name == QueueName::of_image(&manifest)).then(|| FetchRequest {
            repository,
            manifest,
            digest: digest.clone(),
        })
    }

    /// The round trip to the nearest other node, if one is known.
    pub(super) fn nearest_round_trip(&self) -> Option<Duration> {
        let round_trips =
            self.peers.discovery.select(|member| if member.connected { member.round_trip } else { None });
        round_trips.into_iter().min()
    }

    /// Whether this node has predecessors in a chain, or is waiting for a ticket.
    pub fn is_queued(&self) -> bool {
        let chain = self.chain.lock();
        !chain.predecessors().is_empty()
            || chain.wants_last_place()
            || self.ticketing.asking.try_lock().is_err()
    }

    /// The member before this one in the latest chain.
    pub fn parent(&self) -> Option<NodeId> {
        self.chain.lock().parent()
    }

    /// The members with which to exchange a blob, besides the member that is known to have it. `others` are the
    /// candidates for a node without a parent.
    pub(super) fn partners(&self, blob: &SharedBlob, others: &[NodeId]) -> Vec<NodeId> {
        let queue = self.ticketing.queue.lock().clone();
        let Some(JoinedQueue { repository: queued_for, .. }) = queue else { return others.to_vec() };
        let chain = self.chain.lock();
        let mut nodes = chain.predecessors().to_vec();
        nodes.extend(self.ticketing.early.get(&blob.digest).unwrap_or_default());
        // Add `others` if this node does not follow its predecessors. Also add them if the blob is of another
        // repository than the ticket, because the predecessors might not pull from that repository.
        if !chain.follows_predecessors() || queued_for != blob.repository {
            nodes.extend(others);
        }
        nodes
    }

    /// Handles the message that the neighbour `from` has skipped its lagging parent at `place`. The message is ignored
    /// if that neighbour was skipped itself.
    pub(super) fn on_skip(&self, blob: &SharedBlob, from: NodeId, place: Place) {
        let now = self.peers.runtime.clock.monotonic();
        if self.laggards.lock().was_skipped(now, from) {
            return;
        }
        self.chain.lock().on_skip(place);
        if let Some(node) = blob.review(|exchange| exchange.node_at(place)) {
            self.laggards.lock().skipped(now, node);
        }
    }

    /// Updates this node's place in the chain, and tells the neighbours if it has changed.
    pub(super) fn update_chain(&self) {
        let blobs: Vec<_> = self.blobs().values().filter_map(Weak::upgrade).collect();
        let nearest = self.nearest_round_trip();
        let mut chain = self.chain.lock();
        let mut survey = Survey::default();
        survey.nearest = nearest;
        blobs.iter().for_each(|blob| blob.survey(&mut survey));
        let now = self.peers.runtime.clock.monotonic();
        if self.lookups.load(Ordering::Relaxed) > 0 {
            chain.prolong_pull(now);
        }
        let before = chain.role();
        chain.update(now, self.arrived.load(Ordering::Relaxed), &survey);
        if chain.role() != before {
            tracing::debug!(role = ?chain.role(), "the role in a rollout has changed");
        }
        for blob in &blobs {
            blob.follow(now, &chain);
        }
    }
}
