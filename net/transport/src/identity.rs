//! The key of a node, from which the node's id, certificate and signatures are derived.

use std::fmt;

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use dockless_meta::{NodeId, SIGNATURE_BYTES};
use dockless_overlay::Position;
use libp2p::PeerId;
use libp2p::identity::Keypair;
use libp2p::kad::KBucketKey;

/// The bytes before the 32 bytes of an Ed25519 key in a libp2p id: the header of an identity multihash of 36 bytes,
/// followed by the type and length of the key.
const PEER_ID_PREFIX: [u8; 6] = [0x00, 0x24, 0x08, 0x01, 0x12, 0x20];

/// The private key of a node, which consists of 32 arbitrary bytes.
#[derive(Clone)]
pub struct NodeKey([u8; 32]);

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeKey(..)")
    }
}

impl NodeKey {
    /// The key with this seed.
    #[must_use]
    pub const fn from_seed(seed: [u8; 32]) -> Self {
        Self(seed)
    }

    pub(crate) const fn seed(&self) -> &[u8; 32] {
        &self.0
    }

    /// The id of the node.
    #[must_use]
    pub fn id(&self) -> NodeId {
        let mut id = [0; 32];
        id.copy_from_slice(self.pair().public_key().as_ref());
        NodeId(id)
    }

    /// Signs a message.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> [u8; SIGNATURE_BYTES] {
        let mut signature = [0; SIGNATURE_BYTES];
        signature.copy_from_slice(self.pair().sign(message).as_ref());
        signature
    }

    pub(crate) fn libp2p(&self) -> Keypair {
        Keypair::ed25519_from_bytes(self.0).expect("any 32 bytes are a seed")
    }

    fn pair(&self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&self.0).expect("any 32 bytes are a seed")
    }
}

/// Whether `node` signed `message`.
#[must_use]
pub fn verify(node: &NodeId, message: &[u8], signature: &[u8; SIGNATURE_BYTES]) -> bool {
    UnparsedPublicKey::new(&ED25519, node.0).verify(message, signature).is_ok()
}

/// The node behind a libp2p id; `None` for ids of other kinds of keys, which no member has.
pub(crate) fn node_of(peer: &PeerId) -> Option<NodeId> {
    let bytes = peer.to_bytes();
    let key = bytes.strip_prefix(&PEER_ID_PREFIX)?;
    key.try_into().ok().map(NodeId)
}

/// The position of a key in the Kademlia key space: the first 64 bits of its hash.
#[must_use]
pub fn position_of(key: &[u8]) -> Position {
    let key = KBucketKey::new(key);
    Position(key.hashed_bytes().first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes)))
}

/// The position of a member in the Kademlia key space.
#[must_use]
pub fn position_of_node(node: &NodeId) -> Position {
    position_of(&[&PEER_ID_PREFIX[..], &node.0].concat())
}

/// The libp2p id of a node.
pub(crate) fn peer_of(node: &NodeId) -> PeerId {
    let bytes: Vec<u8> = PEER_ID_PREFIX.iter().chain(&node.0).copied().collect();
    PeerId::from_bytes(&bytes).expect("a prefix and a key are an id")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_converted_to_libp2p_and_back() {
        let key = NodeKey::from_seed([5; 32]);
        let peer = key.libp2p().public().to_peer_id();
        assert_eq!((peer_of(&key.id()), node_of(&peer)), (peer, Some(key.id())));
        assert_eq!(node_of(&PeerId::random()), None);
    }

    #[test]
    fn a_signature_is_valid_for_one_node_and_message() {
        let key = NodeKey::from_seed([5; 32]);
        let other = NodeKey::from_seed([6; 32]);
        let signature = key.sign(b"a");
        assert!(verify(&key.id(), b"a", &signature));
        assert!(!verify(&key.id(), b"b", &signature) && !verify(&other.id(), b"a", &signature));
    }
}
