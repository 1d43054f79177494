//! Decides which of only two storage members, the *pair*, serves and changes objects while they cannot reach each
//! other. Neither has a majority, and if both went on, one would serve objects that the other has replaced.
//!
//! At most one of them is the *primary*: at first the one with the lower id. A primary that stops passes the role on,
//! once its partner has all its changes. Both count these handovers, and an odd count means the higher id.
//!
//! Only the primary raises the count, and stores it before it tells its partner. So a lost message leaves the pair
//! without a primary until the next heartbeat, but never with two.
//!
//! A new member does not go on alone before it has its replicas. Its partner cannot know that, so it takes part in
//! handovers all the same.

use std::sync::Arc;

use dockless_meta::NodeId;
use dockless_overlay::ANSWERS_REUSED_FOR;
use dockless_peers::{Peers, State};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The state file with the [`Handovers`].
const FILE: &str = "pair";

#[derive(Clone, Default, Serialize, Deserialize)]
struct Handovers {
    /// The id of the other member. The count begins again with a new one.
    partner: String,
    count: u64,
}

pub(crate) struct Pair {
    peers: Arc<Peers>,
    state: State,
    handovers: Mutex<Handovers>,
}

impl Pair {
    pub(crate) async fn load(peers: Arc<Peers>, state: State) -> Arc<Self> {
        let handovers = Mutex::new(state.load(FILE).await);
        Arc::new(Self { peers, state, handovers })
    }

    /// The count for a heartbeat; 0 outside a pair.
    pub(crate) fn handovers(&self) -> u64 {
        self.peers.only_known_partner().map_or(0, |partner| self.count_with(&partner.node))
    }

    fn count_with(&self, partner: &NodeId) -> u64 {
        let handovers = self.handovers.lock();
        if handovers.partner == partner.to_string() { handovers.count } else { 0 }
    }

    /// Whether this node answers for objects without its partner. A partner that answers may take changes too.
    pub(crate) fn goes_on_alone(&self) -> bool {
        self.is_primary() && self.peers.only_partner().is_some_and(|partner| !self.peers.answers(&partner))
    }

    /// Waits until a partner that was just lost no longer reuses the last answers of this node, nor this node its.
    pub(crate) async fn outlast_partner(&self) {
        if let Some(partner) = self.peers.only_partner()
            && !partner.is_reachable()
        {
            let remaining = ANSWERS_REUSED_FOR.saturating_sub(self.peers.quiet_for(&partner.node));
            self.peers.runtime.clock.sleep(remaining).await;
        }
    }

    fn is_primary(&self) -> bool {
        self.peers.only_known_partner().is_some_and(|partner| {
            let has_lower_id = self.peers.discovery.id() < partner.node;
            has_lower_id == self.count_with(&partner.node).is_multiple_of(2)
        })
    }

    /// Takes the count from the heartbeat of a member.
    pub(crate) fn on_handovers(&self, sender: &NodeId, count: u64) {
        let is_partner = self.peers.only_known_partner().is_some_and(|partner| partner.node == *sender);
        if !is_partner || count <= self.count_with(sender) {
            return;
        }
        let handovers = Handovers { partner: sender.to_string(), count };
        let saving = self.state.save(FILE, &handovers);
        *self.handovers.lock() = handovers;
        self.peers.runtime.spawn("store a handover", async move {
            if let Err(error) = saving.await {
                tracing::warn!(%error, "storing that this node is the primary failed; after a restart, it needs the other member to serve objects");
            }
        });
    }

    /// Makes the partner the primary, which must have all changes of this node. Returns it, if it must be told.
    pub(crate) async fn resign(&self) -> Option<NodeId> {
        let partner = self.peers.only_known_partner()?;
        if !self.is_primary() || !self.peers.answers(&partner) {
            return None;
        }
        let count = self.count_with(&partner.node).saturating_add(1);
        let handovers = Handovers { partner: partner.node.to_string(), count };
        if let Err(error) = self.state.save(FILE, &handovers).await {
            tracing::warn!(%error, "handing over the role of the primary failed; the other member serves no objects until this node is back");
            return None;
        }
        *self.handovers.lock() = handovers;
        Some(partner.node)
    }
}
