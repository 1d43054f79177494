//! The cluster settings of a node.

use std::net::SocketAddr;

use crate::Token;
use crate::profile::Policy;

/// When a push is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Acknowledge {
    /// When the blobs of a manifest are on a majority of the nodes.
    #[default]
    Majority,
    /// When the blobs are on the node that received them.
    Local,
}

/// Settings of a [`Cluster`](crate::Cluster).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// Where the node listens for the others.
    pub listen: Vec<SocketAddr>,
    /// How the other members reach this node: addresses or host names, with ports.
    pub advertise: Vec<String>,
    /// The human-readable name of the node.
    pub name: String,
    /// When a push is acknowledged.
    pub acknowledge: Acknowledge,
    /// The cluster token from the configuration. If it is set, a node that was removed from its cluster never continues
    /// as a standalone node.
    pub token: Option<Token>,
    /// The node's rules for garbage collection, immutable tags and quotas.
    pub policy: Policy,
}
