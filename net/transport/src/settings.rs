//! The settings of a node in its swarm.

use std::net::SocketAddr;

use dockless_runtime::metric::Counter;

use crate::identity::NodeKey;
use crate::member::Member;
use crate::secret::{Former, Secret, SecretNote};

/// Settings of a node in its swarm.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The secret of the swarm.
    pub secret: Secret,
    /// Earlier secrets of the swarm, which `secret` has replaced.
    pub former: Vec<Former>,
    /// Produces the text that this node includes when a member asks whether a secret was replaced.
    pub note: SecretNote,
    /// The key of this node.
    pub key: NodeKey,
    /// The addresses to listen on for other nodes.
    pub listen: Vec<SocketAddr>,
    /// Additional addresses by which others can reach this node.
    pub advertise: Vec<SocketAddr>,
    /// Host names or addresses with ports, of which at least one should lead to a member. They are looked up again
    /// while no member is connected, because a name may resolve to new addresses.
    pub bootstrap: Vec<String>,
    /// Known members from the previous run.
    pub remembered: Vec<Member>,
    /// Whether to look for members in the same LAN.
    pub mdns: bool,
    /// The host name that other members show.
    pub name: String,
    /// Whether users log in to this node.
    pub accounts: bool,
    /// Whether this node has the accounts and settings of the swarm.
    pub shares_accounts: bool,
    /// Whether this node keeps no replicas. Other members then leave it out of their Kademlia tables.
    pub is_cache: bool,
    /// Whether this node is an agent or a guest. Both kinds of node cache another registry, and download from it while
    /// they send to other nodes.
    pub is_agent: bool,
    /// The zone of this node; empty without one.
    pub zone: String,
    /// The names of the registries that this node mirrors.
    pub upstreams: Vec<String>,
}

/// Metrics of lookups of names and holders.
#[derive(Debug, Clone, Default)]
pub struct LookupCounters {
    /// Lookups that ended.
    pub ended: Counter,
    /// Requests that these lookups sent to other members.
    pub requests: Counter,
}
