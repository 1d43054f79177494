//! Messages for agents. An *agent* is a node that caches images for one machine.
//!
//! An agent gets a list of servers from its cluster. Agents also exchange information about the images that they mirror
//! from upstream registries.

use dockless_oci::{Digest, RepositoryName};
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

/// The path to which an agent or guest posts a [`ConsentQuery`], and gets a [`ConsentAnswer`].
pub const CONSENTS_PATH: &str = "/agent/v1/consents";

/// The number of vouchers in one such query.
pub const CONSENT_VOUCHERS_MAX: usize = 1_000;

/// The number of its repositories.
pub const CONSENT_REPOSITORIES_MAX: usize = 500;

/// The number of its manifests, in all repositories together.
pub const CONSENT_MANIFESTS_MAX: usize = 100;

/// Its maximum size.
pub const CONSENT_QUERY_BYTES_MAX: usize = 2 << 20;

/// The response header in which a server tells an agent or guest what the client of a read may do in the repository.
/// 0.4.0 does not send it.
pub const PERMISSION_HEADER: &str = "dockless-permission";

/// Its value for a client that may pull.
pub const MAY_PULL: &str = "pull";

/// Its value for a client that may pull, and may also get images that the trust policy refuses to others.
pub const MAY_READ_BACK: &str = "read-back";

/// Its value for all other clients.
pub const MAY_NOT_PULL: &str = "none";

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

/// Whether a registry accepted one login for one repository.
///
/// Of two decisions, the greater one in the derived order wins: the later one, or the refusal if the times are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Consent {
    /// When the registry answered, in milliseconds since 1970.
    pub at_ms: u64,
    /// Whether the registry refused the login.
    pub is_refused: bool,
    /// When the login expires, if that is known.
    #[serde(default)]
    pub expires_ms: Option<u64>,
}

/// Asks the servers who may pull what an agent or guest has cached.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ConsentQuery {
    /// The logins that the cache knows.
    pub vouchers: Vec<String>,
    /// Its repositories by their names at the servers, each with the manifests to check.
    pub repositories: Vec<(RepositoryName, Vec<Digest>)>,
}

/// The response to a [`ConsentQuery`], with its lists in the same order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ConsentAnswer {
    /// Whether the registry has logins.
    pub has_logins: bool,
    /// One for each voucher.
    pub logins: Vec<LoginVerdict>,
    /// One for each repository.
    pub repositories: Vec<RepositoryVerdict>,
}

/// Whether a login would be accepted now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LoginVerdict {
    /// It would.
    Valid {
        /// When it expires, in milliseconds since 1970.
        expires_ms: Option<u64>,
    },
    /// It was revoked, or has expired.
    Refused,
    /// It cannot be checked now.
    Unknown,
}

/// Who may pull from a repository, and what they get.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RepositoryVerdict {
    /// The positions of the vouchers that may pull.
    pub readers: Vec<usize>,
    /// Whether clients without a login may.
    pub is_public: bool,
    /// If not, the name may mean a mirrored repository, and the verdict only says who certainly may not pull.
    pub is_exact: bool,
    /// The manifests that every reader gets. A manifest in neither list is undecided.
    pub served: Vec<Digest>,
    /// Those that are deleted, or that the trust policy refuses.
    pub refused: Vec<Digest>,
}
