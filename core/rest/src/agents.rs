//! Messages for agents. An *agent* is a node that caches images for one machine.
//!
//! An agent gets a list of servers from its cluster. Agents also exchange information about the images that they mirror
//! from upstream registries.

use dockless_oci::Digest;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The path of the [`ServerList`]. An agent authenticates there with its token.
pub const SERVERS_PATH: &str = "/agent/v1/servers";

/// The path of the [`SignedCertificates`]. It needs no token, and takes the parameter `nonce`.
pub const CERTIFICATES_PATH: &str = "/agent/v1/certificates";

/// The path to which an agent or guest posts a `PurgeQuery`, and gets a `PurgeNotice`.
pub const PURGES_PATH: &str = "/agent/v1/purges";

/// The number of digests in one such request.
pub const PURGE_QUERY_DIGESTS_MAX: usize = 2_000;

/// Its maximum size, which suffices if each digest has a repository with the longest name.
pub const PURGE_QUERY_BYTES_MAX: usize = 2 << 20;

/// The header that holds the id of the responding server. Every response at [`SERVERS_PATH`] has it.
pub const SERVER_HEADER: &str = "dockless-server";

/// The current servers of a cluster; empty if the node is not in a cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ServerList {
    /// The servers, in no particular order.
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
    /// The value of the server's setting `swarm.zone`; empty if that is not set.
    pub zone: String,
    /// The address for the token of agents. 0.4.0 does not send it.
    #[serde(default)]
    pub advertised: Option<String>,
}

/// The present certificates of a server, for an agent that knows only the key of its cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SignedCertificates {
    /// The certificates, in PEM format.
    pub pem: String,
    /// The cluster's signature of them and of the agent's nonce.
    pub signature: String,
}

/// What agents join with.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AgentTokens {
    /// The secret alone, for agents that have `agent.servers`.
    pub token: String,
    /// The secret with the addresses of servers, and with the keys that identify them.
    pub join: Option<String>,
}

/// What an agent knows about a tag or digest of a mirrored repository, above all whether it is public. Another agent
/// asks for this when it cannot reach the upstream registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publicity {
    /// The digest of the content, if the upstream has served it without a login.
    pub public: Option<Digest>,
    /// The time at which the upstream's tag began to point to `public`, in milliseconds since 1970; 0 if unknown.
    pub since_ms: u64,
    /// Whether the upstream refused the last anonymous request for the repository.
    pub is_private: bool,
    /// The image that the tag points to, whether or not it is public. The number is the time at which the tag began to
    /// point to that image, in the format of `since_ms`.
    pub tagged: Option<(Digest, u64)>,
    /// The image that has this tag in the container engine of the agent's machine.
    pub in_engine: Option<Digest>,
    /// Whether the upstream last accepted or refused the login that the asking agent names in its request.
    pub consent: Option<Consent>,
    /// When the agents first had the image in `tagged`, or else that in `in_engine`, in milliseconds since 1970.
    /// 0.4.0 does not send it.
    #[serde(default)]
    pub cached_ms: Option<u64>,
}

/// Whether an upstream registry accepted one login for one repository.
///
/// Of two decisions, the greater one in the derived order wins: the later one, or the refusal if the times are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Consent {
    /// When the registry answered, in milliseconds since 1970.
    pub at_ms: u64,
    /// Whether the registry refused the login.
    pub is_refused: bool,
}
