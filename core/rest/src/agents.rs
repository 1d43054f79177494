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
    /// The image of the tag whether it is public or not, with a time like `since_ms`.
    #[serde(default)]
    pub tagged: Option<(Digest, u64)>,
    /// The image of the tag in the engine of its machine.
    #[serde(default)]
    pub in_engine: Option<Digest>,
    /// The upstream's latest answer to the login of the request.
    #[serde(default)]
    pub consent: Option<Consent>,
}

/// The answer of a registry to one login for one repository. Of two, the greater one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Consent {
    /// In milliseconds since 1970.
    pub at_ms: u64,
    /// Whether it was a refusal.
    pub is_refused: bool,
}
