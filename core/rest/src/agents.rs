//! Agents: what their cluster tells them about its servers, and what they tell each other.

use dockless_oci::Digest;
use serde::{Deserialize, Serialize};

/// The path at which an agent gets the [`ServerList`], with its token.
pub const SERVERS_PATH: &str = "/agent/v1/servers";

/// The header with the id of the server, in every response at [`SERVERS_PATH`].
pub const SERVER_HEADER: &str = "dockless-server";

/// The present servers of a cluster. It is empty for a node that is in none.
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
    /// Its possible addresses, such as `https://a.lan:5000`; none if it has not said them.
    pub urls: Vec<String>,
    /// The certificate that clients must trust, in PEM format.
    pub authority: Option<String>,
    /// Its `swarm.zone`; empty without one.
    #[serde(default)]
    pub zone: String,
}

/// What an agent knows about a tag or digest of a mirrored repository, for one whose upstream is down.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publicity {
    /// The content, if the upstream has shown it without a login.
    pub public: Option<Digest>,
    /// Since when the tag names it there, in milliseconds since 1970; 0 if that is unknown.
    pub since_ms: u64,
    /// Whether the upstream has refused the last request for the repository without a login.
    pub is_private: bool,
}
