//! Periodically reviews the running exchanges of blobs, to find members that delay pieces. Other senders are then
//! preferred to those members: see [`Laggards`].

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_peers::{SILENT_AFTER, label};
use dockless_runtime::Worker;
use dockless_store::piece_bytes;

use super::Pieces;

/// The time between two reviews.
const REVIEW_EVERY: Duration = Duration::from_millis(250);

/// If the pause before a review took longer than this, this node itself was stalled. The review is then skipped, so
/// that this node can read its neighbours' messages before it counts them as late.
const LATE_MAX: Duration = Duration::from_secs(1);

impl Pieces {
    /// Whether `node` is avoided as a sender, because it is unresponsive or lags.
    pub fn is_avoided(&self, node: &NodeId) -> bool {
        self.peers.is_unresponsive(node)
            || self.laggards.lock().lags(self.peers.runtime.clock.monotonic(), *node)
    }

    /// Records that a member has delayed a piece for `waited`.
    pub(super) fn note_overdue(&self, node: NodeId, waited: Duration) {
        if self.laggards.lock().overdue(self.peers.runtime.clock.monotonic(), node, waited) {
            let member = label(&self.peers.member(&node));
            tracing::info!(%member, "a member holds up pieces; other sources are preferred for a while");
        }
    }

    /// Reviews the exchanges while there are any.
    pub async fn keep_reviewing(self: Arc<Self>) {
        let clock = &*self.peers.runtime.clock;
        let mut worker = Worker::every(&self.peers.runtime, "reviewing exchanges of pieces", REVIEW_EVERY);
        let mut paused_at = clock.monotonic();
        while worker.next_round().await {
            if clock.monotonic() < paused_at + LATE_MAX {
                self.review(clock.monotonic());
                self.requeue_if_due();
            }
            if self.blobs().values().all(|blob| blob.strong_count() == 0) {
                self.inserted.notified().await;
            }
            paused_at = clock.monotonic();
        }
    }

    fn review(&self, now: Duration) {
        let blobs: Vec<_> = self.blobs().values().filter_map(Weak::upgrade).collect();
        self.laggards.lock().sweep(now);
        // Note the members whose pieces are overdue, and probe all members that an exchange waits for. `patience` is
        // the time after which a piece is overdue; it is unlimited until some pieces were transferred.
        let mut awaited = BTreeSet::new();
        for blob in &blobs {
            let patience = self.laggards.lock().patience(piece_bytes(blob.size)).unwrap_or(Duration::MAX);
            let overdue = blob.review(|exchange| {
                awaited.extend(exchange.suppliers().into_iter().chain(exchange.receivers()));
                awaited.extend(exchange.next_parents());
                exchange.overdue(now, patience)
            });
            overdue.into_iter().for_each(|node| self.note_overdue(node, patience));
        }
        awaited.iter().for_each(|node| self.peers.probe(node));
        // Avoid the members that lag or leave probes unanswered. A probe carries no data, so its patience is that for 0
        // bytes. In a chain, where each node gets its pieces from its parent, also skip a parent that lags.
        let patience = self.laggards.lock().patience(0).unwrap_or(Duration::MAX);
        self.chain.lock().skip_lagging_parent(now, &mut self.laggards.lock());
        let silent_after = self.chain.lock().silent_after(patience).min(SILENT_AFTER);
        let lags = |node| self.peers.silence(&node) >= silent_after || self.laggards.lock().lags(now, node);
        blobs.iter().for_each(|blob| blob.review(|exchange| exchange.avoid(lags)));
        self.update_chain();
        // Recount the uploads that are stuck at lagging members, and start further uploads if there is room.
        let stuck = blobs.iter().map(|blob| blob.stuck_uploads()).sum();
        self.uploads.lock().set_stuck(stuck);
        self.send_more();
    }
}
