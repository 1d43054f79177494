//! Finds the members that have a repository, and those that should hold its replicas.
//!
//! Each repository has a [`directory`], a list of the members that have the repository. The members whose ids are
//! closest to the hash of the repository's name keep that list. This node registers its [`claims`] (what it has of the
//! repository) there, and a [`lookup`] reads the directory. From the result, the module [`holders`] chooses the members
//! to ask for content, and the module [`placement`] chooses the members that should keep replicas.

mod claims;
mod directory;
pub(crate) mod holders;
pub(crate) mod lookup;
pub(crate) mod placement;
pub(crate) mod positions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dockless_meta::NodeId;
use dockless_oci::RepositoryName;
use dockless_overlay::Directory;
use dockless_runtime::Lru;
use dockless_transport::Member;
use parking_lot::Mutex;

use self::claims::Claims;
use self::holders::Located;
use crate::peers::Peers;

/// The replication state that lookups read. It is a trait because replication itself depends on lookups.
pub trait LocalReplicas: Send + Sync {
    /// The role of this node for a repository.
    fn role_in(&self, repository: &RepositoryName) -> ReplicaRole;

    /// The other members that have confirmed a replica of a repository.
    fn confirmed_holders(&self, repository: &RepositoryName) -> BTreeSet<NodeId>;

    /// The members to which this node offers replicas, each with a flag that says whether this node must notice that
    /// member's loss.
    ///
    /// Replica holders watch each other, so a node that has handed its replicas over need not watch them.
    fn partners(&self) -> BTreeMap<NodeId, bool>;

    /// The members from which this node is receiving a replica of a repository.
    fn senders(&self, repository: &RepositoryName) -> Vec<NodeId>;

    /// Whether the blobs of a repository are spread over more members than `swarm.copies`.
    fn is_spread(&self, repository: &RepositoryName) -> bool;

    /// Whether a new member has joined since `member` was lost, and may be its replacement.
    fn is_replaced(&self, member: &Member) -> bool;

    /// Whether this node is handing over its replicas.
    fn is_leaving(&self) -> bool;
}

/// The role of this node in the replication of a repository.
#[derive(Clone, Copy, Default)]
pub struct ReplicaRole {
    /// Whether this node keeps a replica.
    pub is_holder: bool,
    /// Whether the replica holders have the whole repository, so that they no longer need this node's copy.
    pub is_handed_over: bool,
    /// Whether this node holds blobs of a repository whose blobs are spread over many members.
    pub has_parts: bool,
}

/// The directory of this node, its claims, and the results of its lookups.
pub struct Locator {
    peers: Arc<Peers>,
    replicas: Arc<dyn LocalReplicas>,
    directory: Mutex<Directory<RepositoryName>>,
    claims: Claims,
    /// The results of recent lookups.
    located: Located,
    /// For each repository, the member that was last seen with its content.
    likeliest: Lru<RepositoryName, NodeId>,
}

impl Locator {
    /// Creates a locator with an empty directory.
    pub fn new(peers: Arc<Peers>, replicas: Arc<dyn LocalReplicas>) -> Arc<Self> {
        let directory = Mutex::new(Directory::new(peers.position));
        let (claims, located, likeliest) = Default::default();
        Arc::new(Self { peers, replicas, directory, claims, located, likeliest })
    }

    /// The replicas of this node.
    pub fn replicas(&self) -> &dyn LocalReplicas {
        &*self.replicas
    }
}
