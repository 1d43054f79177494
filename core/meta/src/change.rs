//! The changes of tags and manifests that the nodes of a swarm exchange.
//!
//! A swarm is a group of nodes, its members, that serve each other's images. A name is a tag or a manifest digest in a
//! repository. Each change of a name has a stamp (a time and a node id), and the change with the newest stamp wins.

use std::fmt;

use dockless_oci::digest::Digest;
use dockless_oci::name::RepositoryName;
use dockless_oci::{Reference, hex};

/// The maximum number of changes in one [`Command::MergeChanges`](crate::Command::MergeChanges). That many take about
/// 300 KiB in the write-ahead log.
pub const CHANGES_MAX: usize = 1_000;

/// Bytes of an Ed25519 signature.
pub const SIGNATURE_BYTES: usize = 64;

/// A node of a swarm, named by its Ed25519 public key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub [u8; 32]);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0[..4]))
    }
}

impl std::str::FromStr for NodeId {
    type Err = NodeIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bytes = hex::decode(text).and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).ok_or(NodeIdError)
    }
}

/// The text is not a [`NodeId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a node id is 64 lower-case hexadecimal digits")]
pub struct NodeIdError;

/// When and by which node a name was changed. The later stamp wins; if the times are equal, the greater node id wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    /// Milliseconds since 1970; 0 if the time is unknown.
    pub time_ms: u64,
    /// The node that made the change.
    pub node: NodeId,
}

/// The newest change of a tag or manifest that a node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameChange {
    pub repository: RepositoryName,
    /// The tag, or the digest of the manifest.
    pub name: Reference,
    /// The manifest that the tag points to, or the manifest itself; `None` if it was deleted.
    pub target: Option<Digest>,
    /// When the change was made, and by which node.
    pub stamp: Stamp,
    /// Whether the node that made the change has user accounts, so that users log in to it.
    pub accounts: bool,
    /// That node's signature over the fields above; `None` for changes made on this node, which are signed when they
    /// are sent.
    pub signature: Option<[u8; SIGNATURE_BYTES]>,
    /// For the deletion of a tag, the manifest that the tag had at the deleting node. `None` if the deletion came from
    /// or through an earlier release. It is not signed: a wrong value only makes a node keep an image for longer.
    pub last_target: Option<Digest>,
}

impl NameChange {
    /// The bytes that are signed.
    #[must_use]
    pub fn signed_bytes(&self) -> Vec<u8> {
        let target = self.target.as_ref().map_or("deleted", Digest::as_str);
        let accounts = if self.accounts { "accounts" } else { "open" };
        let Self { repository, name, stamp, .. } = self;
        format!(
            "dockless change 1\n{repository}\n{name}\n{target}\n{}\n{}\n{accounts}\n",
            stamp.time_ms, stamp.node
        )
        .into_bytes()
    }
}

/// A new stamp for the newest change of a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restamp {
    pub repository: RepositoryName,
    /// The tag, or the digest of the manifest.
    pub name: Reference,
    /// The expected time of the stored change; `None` if no change should be stored. If the actual time differs, the
    /// name has changed meanwhile and is skipped.
    pub from_ms: Option<u64>,
    /// What happens to the stored change.
    pub to: NewStamp,
}

/// What a [`Restamp`] does. Times are milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewStamp {
    /// The change is removed. If the name is a tag whose manifest this node does not have, the tag is removed too.
    Forgotten,
    /// This node had the name before it joined the swarm, since the given time. The change is attributed to this node
    /// even if its id changes later.
    Brought(u64),
    /// The change had a time in the future, and gets the given time and this node's id instead.
    Corrected(u64),
}

/// A node as a member of a swarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    pub node: NodeId,
    /// Whether the node has user accounts, so that users log in to it.
    pub accounts: bool,
}
