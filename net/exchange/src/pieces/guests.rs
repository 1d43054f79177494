//! Decides which blobs a guest offers, and to whom.
//!
//! A *guest* is a node that pulls from a swarm's registry without being a member of the swarm. Guests exchange pieces
//! of blobs with each other. A *permit* proves that a guest may read a blob.

use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::Digest;
use dockless_peers::wire::{EXCHANGED_BYTES_MIN, FetchRequest};
use dockless_peers::{GUEST_ANSWER_MAX, Guest, ledger};

use super::Pieces;
use super::shared::SharedBlob;

/// How long the head of a chain waits for its download to begin. The guests that follow it wait for ten seconds.
const BEGUN_AT_HEAD_WITHIN: Duration = Duration::from_secs(8);

/// How often a guest checks whether its own download has begun.
const CHECK_EVERY: Duration = Duration::from_millis(20);

impl Pieces {
    /// Whether this guest can send a blob to `asker`. If both guests want the blob at once, the guest with the lower id
    /// fetches it from a member, and passes on the pieces as they arrive.
    pub async fn offers(self: &Arc<Self>, guest: &Guest, asker: &NodeId, digest: &Digest) -> bool {
        let registry = &self.peers.registry;
        if self.is_here(digest) {
            return true;
        }
        if guest.is_following(digest) {
            return false;
        }
        // Offer a missing blob only if this guest has a permit for it, and a manifest that refers to it.
        let Some((repository, _)) = guest.permits.own(digest) else { return false };
        let Some((manifest, _)) = ledger::stated(registry, &repository, digest) else { return false };
        if registry.arriving_blob(&repository, digest).is_none() && guest.yields_to(asker, digest) {
            return false;
        }
        // Answer well before the asker's timeout.
        let asked = FetchRequest { repository, manifest, digest: digest.clone() };
        self.begins_within(asked, GUEST_ANSWER_MAX * 2 / 3).await
    }

    /// Whether this guest can send a blob to those that follow it as the head of their chain. It fetches any layer of
    /// the image for which it took its ticket, because its own client may ask later or not at all.
    pub async fn offers_as_head(self: &Arc<Self>, digest: &Digest) -> bool {
        if self.is_here(digest) {
            return true;
        }
        let Some(asked) = self.queued_blob(digest) else { return false };
        self.begins_within(asked, BEGUN_AT_HEAD_WITHIN).await
    }

    /// Whether this guest has or is receiving a blob.
    fn is_here(&self, digest: &Digest) -> bool {
        self.find(digest).is_some() || self.peers.repository_with(digest).is_some()
    }

    /// Fetches a blob for other guests. Returns whether the download has begun within `limit`.
    async fn begins_within(self: &Arc<Self>, asked: FetchRequest, limit: Duration) -> bool {
        let clock = &self.peers.runtime.clock;
        let digest = asked.digest.clone();
        self.fetch(asked);
        let until = clock.monotonic() + limit;
        while !self.is_here(&digest) && self.is_fetched_here(&digest) && clock.monotonic() < until {
            clock.sleep(CHECK_EVERY).await;
        }
        self.is_here(&digest)
    }

    /// The exchange of a blob, if `node` has shown a permit for it.
    pub(super) async fn blob_for_guest(&self, node: &NodeId, digest: &Digest) -> Option<Arc<SharedBlob>> {
        if self.peers.withholds(node, digest) {
            return None;
        }
        if let Some(blob) = self.find(digest) {
            return Some(blob);
        }
        let repository = self.peers.repository_with(digest)?;
        let (blob, list) = self.peers.registry.blob_in_pieces(&repository, digest).await.ok()??;
        if blob.size < EXCHANGED_BYTES_MIN {
            return None;
        }
        Some(self.insert(SharedBlob::stored(self.seed(), digest.clone(), repository, blob, list)))
    }
}
