//! Settings of a node's part in a cluster.

use std::net::SocketAddr;

use crate::Token;
use crate::profile::Policy;

/// When a push is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Acknowledge {
    /// When the blobs of a manifest are on a majority of the nodes.
    #[default]
    Majority,
    /// When they are on the node that received them.
    Local,
}

/// Settings of a [`Cluster`](crate::Cluster).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// Where the node listens for the others.
    pub listen: Vec<SocketAddr>,
    /// How the other members reach this node: addresses or host names, with ports.
    pub advertise: Vec<String>,
    /// The name of the node for people.
    pub name: String,
    /// When a push is acknowledged.
    pub acknowledge: Acknowledge,
    /// The token in the configuration. With a token, a removed node never continues as a single node.
    pub token: Option<Token>,
    /// What the node keeps and accepts.
    pub policy: Policy,
}
