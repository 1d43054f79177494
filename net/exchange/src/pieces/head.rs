//! Lets the first node of a long chain of caches, its *head*, fetch all layers of an image.
//!
//! A few caches (agents or guests) are all each other's neighbours, so a layer can enter at any of them and go round a
//! ring. Many caches take tickets, and know only the nodes before them. A layer that entered in the middle would then
//! leave that node twice: for the next node, and for the first. So each cache asks the head for the layer, and only the
//! head searches the other caches and asks the registry.
//!
//! The head is a hint, like the ticket that names it. If it refuses or is silent, a cache finds the layer as a few
//! caches do.

use std::sync::atomic::Ordering;

use dockless_oci::{Digest, RepositoryName};
use dockless_peers::wire::{EXCHANGED_BYTES_MIN, FetchRequest};
use dockless_peers::{Asked, SILENT_AFTER, calls, ledger};
use dockless_transport::Member;

use super::Pieces;

/// A running search for the sender of a blob. The node keeps its ticket meanwhile, however long the search takes.
pub struct Lookup<'a>(&'a Pieces);

impl Drop for Lookup<'_> {
    fn drop(&mut self) {
        self.0.chain.lock().prolong_pull(self.0.peers.runtime.clock.monotonic());
        self.0.lookups.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Pieces {
    /// Begins a search for the sender of a blob, and with it perhaps a pull; `None` unless this node is one of many
    /// caches.
    pub fn begin_lookup(&self, repository: &RepositoryName) -> Option<Lookup<'_>> {
        if !self.queues.is_among_many_caches(repository) {
            return None;
        }
        let nearest = self.nearest_round_trip();
        let mut chain = self.chain.lock();
        let now = self.peers.runtime.clock.monotonic();
        if self.lookups.fetch_add(1, Ordering::Relaxed) > 0 {
            chain.prolong_pull(now);
        }
        chain.on_missing_blob(now, nearest);
        Some(Lookup(self))
    }

    /// Takes a ticket, and asks the head for a blob. Returns the head and the size of the blob; `None` if this node
    /// should search for the blob itself. Call this during a [`Lookup`].
    pub async fn fetch_at_head(&self, repository: &RepositoryName, digest: &Digest) -> Option<(Member, u64)> {
        let peers = &self.peers;
        let (manifest, size) = ledger::stated(&peers.registry, repository, digest)?;
        if size < EXCHANGED_BYTES_MIN || self.has_blob(digest) {
            return None;
        }
        self.take_first_ticket(repository, digest).await;
        let head = self.chain.lock().head()?;
        // A node that others wait for asks no head, so that nodes do not wait for each other in a circle.
        if self.queued_blob(digest).is_none() || self.is_fetched_here(digest) || self.is_avoided(&head) {
            return None;
        }
        let has_begun = if let Some(guest) = &peers.guest {
            !guest.is_silent(peers, &head) && guest.follow(peers, &head, repository, digest).await
        } else {
            let asked = FetchRequest { repository: repository.clone(), manifest, digest: digest.clone() };
            let asking = Box::pin(peers.client.ask(&head, calls::FetchBlob::request(&asked)));
            matches!(peers.unless_silent(&head, Asked::Content, SILENT_AFTER, asking).await, Ok(Some(_)))
        };
        tracing::debug!(%digest, ?head, has_begun, "asked the head of the chain for a blob");
        has_begun.then(|| (peers.member(&head), size))
    }
}
