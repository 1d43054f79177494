//! Keeps the exchanges of a node at its place in the [`Chain`](dockless_pieces::Chain).

use std::sync::Weak;
use std::sync::atomic::Ordering;

use dockless_meta::NodeId;
use dockless_pieces::{Place, Survey};

use super::Pieces;
use super::shared::SharedBlob;

impl Pieces {
    /// A neighbour has skipped its parent.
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

    /// Decides anew about the place, and tells the neighbours if it has changed.
    pub(super) fn update_chain(&self) {
        let blobs: Vec<_> = self.blobs().values().filter_map(Weak::upgrade).collect();
        let round_trips =
            self.peers.discovery.select(|member| if member.connected { member.round_trip } else { None });
        let mut chain = self.chain.lock();
        let mut survey = Survey::default();
        survey.nearest = round_trips.into_iter().min();
        blobs.iter().for_each(|blob| blob.survey(&mut survey));
        let now = self.peers.runtime.clock.monotonic();
        let before = chain.role();
        chain.update(now, self.arrived.load(Ordering::Relaxed), &survey);
        if chain.role() != before {
            tracing::debug!(role = ?chain.role(), "the role in a rollout has changed");
        }
        for blob in &blobs {
            blob.review(|exchange| exchange.follow(now, &chain));
        }
    }
}
