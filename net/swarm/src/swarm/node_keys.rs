//! Signs with this node's key, and checks whether a key belongs to a member. A member's public key is its id.

use dockless_meta::NodeId;

use super::Swarm;

impl Swarm {
    /// Signs `message`, and returns this node's public key and the signature; `None` outside a swarm. The message must
    /// begin with a prefix that identifies its purpose.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> Option<([u8; 32], [u8; 64])> {
        self.connection.running().map(|running| (running.peers.key.id().0, running.peers.key.sign(message)))
    }

    /// Whether a current member has this public key.
    #[must_use]
    pub fn has_member(&self, key: &[u8; 32]) -> bool {
        let node = NodeId(*key);
        self.connection.running().is_some_and(|running| {
            running.peers.discovery.member(&node).is_some() && !running.peers.departures.has_left(&node)
        })
    }
}
