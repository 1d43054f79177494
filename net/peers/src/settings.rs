//! Settings for the swarm membership of a node.

use std::net::SocketAddr;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_registry::access::Pattern;

/// Who may read private repositories.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Private {
    /// Members that share their accounts with this node.
    #[default]
    Shared,
    /// Nobody: private repositories are not copied to other members.
    Nobody,
    /// Members with access control. Each applies its own rules to its own users.
    Members,
}

/// What a node does for the swarm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// The node keeps replicas, and a part of the index in which members look up repositories.
    #[default]
    Storage,
    /// The node only pulls content and passes it on, so it can come and go without moving data.
    Cache,
}

/// The settings of a `Swarm`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The addresses on which the node listens for other members.
    pub listen: Vec<SocketAddr>,
    /// Additional addresses by which other members can reach the node.
    pub advertise: Vec<SocketAddr>,
    /// Names or addresses of other members.
    pub bootstrap: Vec<String>,
    /// Whether to search for members on the same LAN.
    pub mdns: bool,
    /// The host name that others see.
    pub name: String,
    /// Whether the node keeps replicas.
    pub role: Role,
    /// Where the node is: members with the same text are near each other. Empty for no zone.
    pub zone: String,
    /// The number of nodes that keep each pushed repository.
    pub copies: usize,
    /// The number of nodes that must have the content before a push is acknowledged. With `None`, one node is enough,
    /// but a push waits for a second copy while another storage member is reachable.
    pub acknowledge: Option<usize>,
    /// The time after which a disconnected member is replaced as a replica holder.
    pub absent_after: Duration,
    /// How long a node keeps an unused replica after enough other members have the repository.
    pub surplus_after: Duration,
    /// The size in bytes above which the blobs of a repository are spread over more members than `copies`.
    pub spread_above: u64,
    /// The repositories that other members may read.
    pub share: Vec<Pattern>,
    /// Who may read private repositories.
    pub private: Private,
    /// The maximum number of bytes per second that the node sends to other members.
    pub upload_limit: Option<u64>,
    /// Id prefixes of trusted members that have no access control. This node accepts their tag changes even if it has
    /// access control itself.
    pub writers: Vec<String>,
    /// Whether the node is an agent: a cache in front of other registries. An agent never shares accounts.
    pub is_agent: bool,
    /// Whether the operator has chosen the key that signs tokens.
    pub has_token_key: bool,
}

impl Settings {
    /// The minimum number of copies that a change needs to succeed.
    pub fn required_copies(&self) -> usize {
        self.acknowledge.unwrap_or(1)
    }

    /// Whether a node is listed in `writers`, so that its changes are accepted although it has no access control.
    pub fn is_writer(&self, node: &NodeId) -> bool {
        let id = node.to_string();
        self.writers.iter().any(|writer| id.starts_with(writer.as_str()))
    }
}
