//! Messages for agents, the nodes that cache images for one machine: the list of servers that they get from their
//! cluster, and the information about mirrored images that they exchange.

use dockless_oci::Digest;
use serde::{Deserialize, Serialize};

/// The path of the [`ServerList`]. An agent authenticates there with its token.
pub const SERVERS_PATH: &str = "/agent/v1/servers";

/// The header with the id of the server, in every response at [`SERVERS_PATH`].
pub const SERVER_HEADER: &str = "dockless-server";

/// The current servers of a cluster; empty if the node is not in a cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ServerList {
    /// In any order.
    pub servers: Vec<Server>,
}

/// How clients reach a server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Server {
    /// Its id in the cluster.
    pub id: String,
    /// Its possible addresses, such as `https://a.lan:5000`; empty if it has not announced any.
    pub urls: Vec<String>,
    /// The certificate that clients must trust, in PEM format.
    pub authority: Option<String>,
    /// Its `swarm.zone`; empty without one.
    #[serde(default)]
    pub zone: String,
}

/// What an agent knows about a tag or digest of a mirrored repository, above all whether it is public. Another agent
/// asks for this when it cannot reach the upstream registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publicity {
    /// The digest of the content, if the upstream has served it without a login.
    pub public: Option<Digest>,
    /// Since when the tag points to `public` at the upstream, in milliseconds since 1970; 0 if that is unknown.
    pub since_ms: u64,
    /// Whether the upstream refused the last anonymous request for the repository.
    pub is_private: bool,
    /// The image that the tag points to, public or not, and since when (as in `since_ms`).
    #[serde(default)]
    pub tagged: Option<(Digest, u64)>,
    /// The image that has this tag in the container engine of the agent's machine.
    #[serde(default)]
    pub in_engine: Option<Digest>,
    /// The upstream's latest decision on the credentials that the request names.
    #[serde(default)]
    pub consent: Option<Consent>,
}

/// Whether a registry accepted one login for one repository. The later decision wins; at equal times, a refusal wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Consent {
    /// When the registry answered, in milliseconds since 1970.
    pub at_ms: u64,
    /// Whether the registry refused the login.
    pub is_refused: bool,
}
