//! The registry API of an agent: a cache in front of a cluster and other registries.
//!
//! An agent has no users. The registry that an image comes from decides who may read it: `cluster.rs` and `upstream.rs`
//! ask it, and `copies.rs` then serves the agent's copy. `forward.rs` passes all other requests on to the cluster,
//! and `push.rs` turns pushed layers into deltas.
//! While a registry is down, `outage.rs` decides instead, by what `logins.rs` and `following.rs` have recorded.
//! A guest is an agent whose cluster is the members of its registry; `passage.rs` lets a member answer its REST API and
//! console.

mod cluster;
mod copies;
mod destination;
mod following;
mod forward;
mod imported;
mod logins;
mod memory;
mod outage;
mod passage;
mod password;
mod public;
mod push;
mod upstream;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_common::auth::challenge::TOKEN_PATH;
use dockless_common::body::BoxError;
use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_common::reply;
use dockless_oci::endpoint::Endpoint;
use dockless_oci::{Digest, ErrorCode, Reference, RepositoryName, Tag};
use dockless_registry::gc::copies::CachedCopy;
use dockless_registry::{Error, LinkMemory, RequestContext, STORED_HEADER, SourceError};
use dockless_rest::agents::Publicity;
use dockless_rest::node::ReceivedBytes;
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{BoxFuture, Lru, Runtime, async_trait};
use futures_util::future::Either;
use futures_util::stream::BoxStream;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};
use parking_lot::Mutex;

pub use crate::destination::{Destination, Subject};
use crate::forward::Asked;
use crate::logins::Session;
use crate::memory::Memory;
use crate::password::PasswordHasher;
pub use crate::public::PublicContent;

/// How long a registry's consent counts for further requests, and so how long a revoked caller may still read layers.
const CONSENT_HOLDS: Duration = Duration::from_secs(60);

/// How long a registry may take to answer before the agent does without it, where it can.
const REVALIDATION_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of remembered consents, about 100 bytes each.
const CONSENTS_MAX: usize = 10_000;

/// The number of remembered tokens. Each pull gets one.
const SESSIONS_MAX: usize = 10_000;

/// The manifest that `helm test` lets each machine pull. containerd reports a `400` with the address that sent
/// it, which shows that it has asked the agent. It would pass over a `404`. An agent that cannot do its job sends `424`.
const PROBE: &str =
    "/v2/dockless/probe/manifests/sha256:0000000000000000000000000000000000000000000000000000000000000000";

/// How long the probe waits for an agent that is still looking for the others, and how often it checks.
const PEERS_FOUND_WITHIN: Duration = Duration::from_secs(15);
const PEERS_CHECKED_EVERY: Duration = Duration::from_millis(500);

type Answer = Result<Response<ResponseBody>, ApiError>;

/// A body that arrives while it is sent.
pub type Chunks = BoxStream<'static, Result<Bytes, BoxError>>;

/// Where a repository that a client names comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// From the cluster.
    Cluster {
        /// The name of its copies here; `None` if the agent keeps none.
        copy: Option<RepositoryName>,
    },
    /// From another registry.
    Upstream {
        /// The name of its copies here.
        copy: RepositoryName,
        /// Whether every client may read them.
        is_open: bool,
    },
    /// From the engines of the machines alone.
    Imported {
        /// The name of its copies here.
        copy: RepositoryName,
    },
    /// From a registry that the members of this guest mirror.
    MirrorOfMembers {
        /// Its name there.
        name: RepositoryName,
    },
}

/// For whom a mirrored registry is asked.
#[derive(Clone, Copy)]
pub enum Asker<'a> {
    /// A client without a login.
    Anonymous,
    /// A client with a login.
    Client { user: &'a str, password: &'a str },
    /// The agent itself.
    Node,
    /// No client: the agent asks without a login whether an old image of its machine is public.
    Background,
}

/// The registries behind an agent.
#[async_trait]
pub trait Registries: Send + Sync {
    /// Whether one of them is a cluster.
    fn has_cluster(&self) -> bool;

    /// Whether the agent is a guest, which has no login of its own at the cluster.
    fn is_guest(&self) -> bool;

    /// The cluster lets a client with this `Authorization` pull from `copy`. A guest fetches content with it.
    fn note_reader(&self, copy: &RepositoryName, authorization: Option<&HeaderValue>);

    /// `None` if the client means a registry that the agent does not know. With the upstream `*`, a client that
    /// `is_local` makes it known.
    fn locate(&self, context: &RequestContext, is_local: bool) -> Option<Location>;

    /// What other agents know about a tag or digest of `copy`, and about the login with this hash.
    async fn ask_agents(
        &self,
        copy: &RepositoryName,
        reference: &Reference,
        login: Option<&str>,
    ) -> Vec<Publicity>;

    /// Tells the other agents that the registry of `copy` has refused the login with this hash.
    async fn announce_refusal(&self, copy: &RepositoryName, login: &str);

    /// Whether there are other agents with which this one cannot share layers.
    fn is_isolated(&self) -> bool;

    /// The image that a shared engine of this machine has under a tag.
    async fn in_engine(&self, copy: &RepositoryName, tag: &Tag) -> Option<Digest>;

    /// Whether the upstream of `copy` has a `fresh_for`.
    fn caches_tags(&self, copy: &RepositoryName) -> bool;

    /// How long ago the upstream of `copy` has failed; `None` if it has answered since.
    fn failed_ago(&self, copy: &RepositoryName) -> Option<Duration>;

    /// Where the content of the agent has come from.
    fn received(&self) -> ReceivedBytes;

    /// Sends a request to the cluster. Its body is in memory or a stream.
    async fn send(&self, request: Request<Either<Bytes, Chunks>>) -> Result<Response<Chunks>, SendError>;

    /// As [`Registries::send`], for a request that may be repeated. Gives up once no server is there, and on a slow
    /// server too if the request `is_optional`.
    async fn send_briefly(
        &self,
        request: Request<Bytes>,
        is_optional: bool,
    ) -> Result<Response<Chunks>, SendError>;

    /// Ends when a client that the cache can serve should no longer wait for the cluster.
    async fn until_away(&self);

    /// Whether the upstream registry of `copy` has `path`, such as `manifests/latest`, for `asker`.
    ///
    /// # Errors
    /// [`SourceError::Denied`] if it refuses the asker; another one if it gave no answer.
    async fn serves(&self, copy: &RepositoryName, path: &str, asker: Asker<'_>) -> Result<bool, SourceError>;
}

/// Why the cluster sent no response. Each message continues "the cluster of this agent".
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// The agent has no servers.
    #[error("is not configured")]
    NoCluster,
    /// The request failed at every server.
    #[error(transparent)]
    Failed(Box<dyn std::error::Error + Send + Sync>),
}

/// Answers the clients of an agent.
pub struct Agent {
    runtime: Runtime,
    registries: Arc<dyn Registries>,
    memory: Arc<Memory>,
    public: PublicContent,
    passwords: PasswordHasher,
    /// The tokens that clients got through this cache, by their digests.
    sessions: Lru<Digest, Session>,
    /// When a registry last let a caller pull from a repository, by [`Agent::consent_key`], or the cluster a manifest.
    consents: Lru<Digest, Duration>,
    /// Keeps the keys of `consents` from revealing passwords.
    salt: String,
    /// When the cluster was found to be away, on the monotonic clock; `None` if it has answered since.
    away_at: Mutex<Option<Duration>>,
    /// What pushes have shown about the link to the cluster.
    uplink: LinkMemory,
}

impl Agent {
    /// `file` keeps what the agent must know after a restart while its registries are down. Agents with the same
    /// `shared_salt` recognise each other's logins; a guest has none.
    pub fn open(
        runtime: Runtime,
        registries: Arc<dyn Registries>,
        file: PathBuf,
        shared_salt: Option<String>,
    ) -> BoxFuture<'static, Arc<Self>> {
        Box::pin(async move {
            let memory = Memory::open(runtime.clone(), file).await;
            Arc::new(Self {
                public: PublicContent {
                    clock: runtime.clock.clone(),
                    memory: memory.clone(),
                    registries: registries.clone(),
                },
                passwords: PasswordHasher::new(
                    runtime.clone(),
                    shared_salt.unwrap_or_else(|| memory.salt().to_owned()),
                ),
                memory,
                sessions: Lru::new(SESSIONS_MAX),
                consents: Lru::new(CONSENTS_MAX),
                salt: hex_id(&*runtime.entropy, 16),
                away_at: Mutex::default(),
                uplink: LinkMemory::default(),
                runtime,
                registries,
            })
        })
    }

    /// What it knows to be public.
    #[must_use]
    pub fn public(&self) -> &PublicContent {
        &self.public
    }

    /// The registries behind it.
    #[must_use]
    pub fn registries(&self) -> &dyn Registries {
        &*self.registries
    }

    /// Writes the file now.
    pub fn save(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.memory.save().await;
        })
    }

    /// A member's confirmation that this guest was allowed to pull from a repository.
    #[must_use]
    pub fn receipt(&self, copy: &RepositoryName) -> Option<String> {
        self.memory.receipt(copy)
    }

    /// Refuses content during outages, until the cluster serves it again.
    pub async fn refuse_purged(&self, copies: &[CachedCopy]) {
        for (copy, digest) in copies {
            if let Some(copy) = copy
                && self.memory.add_refused(copy, digest)
            {
                tracing::info!(repository = %copy, %digest, "deleting the copy of purged content");
            }
        }
        self.save().await;
    }

    /// Whether the cluster has purged or refused content, and not served it since.
    #[must_use]
    pub fn refuses(&self, copy: &RepositoryName, digest: &Digest) -> bool {
        self.memory.was_refused(copy, digest)
    }

    /// Whether the cluster asks clients to log in; also if it does not answer.
    pub fn needs_login(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.registries.has_cluster() && self.has_open_cluster().await != Some(true) })
    }

    /// Whether it has a cluster that serves clients without a login; `None` if that does not answer.
    pub fn has_open_cluster(&self) -> BoxFuture<'_, Option<bool>> {
        Box::pin(async move {
            if !self.registries.has_cluster() {
                return Some(false);
            }
            let mut request = Request::new(Bytes::new());
            *request.uri_mut() = Uri::from_static("/v2/");
            request.headers_mut().insert(reply::AGENT, HeaderValue::from_static("1"));
            let Ok(Asked::Answer(answer)) = self.ask_or(request, std::future::ready(Some(()))).await else {
                return None;
            };
            let status = answer.status();
            if status.is_server_error() { None } else { Some(status.is_success()) }
        })
    }

    /// Answers a request. `path` is the decoded path of `uri`. The caller in `call` may pull everything, and is used
    /// only after the check.
    ///
    /// # Errors
    /// The response for a request that is refused or fails.
    pub fn answer<'a>(
        &'a self,
        call: &'a mut Call<'_>,
        uri: &'a Uri,
        path: &'a str,
    ) -> BoxFuture<'a, Answer> {
        Box::pin(async move {
            let has_cluster = self.registries.has_cluster();
            // A request that comes back from `agent.servers` would do so without end.
            if has_cluster && call.headers.contains_key(reply::AGENT) {
                return Err(Error::Denied(
                    "`agent.servers` leads to an agent: name servers there".to_owned(),
                )
                .into());
            }
            if has_cluster && (path == TOKEN_PATH || path == "/token") {
                return self.log_in(call, uri).await;
            }
            if has_cluster && path.starts_with("/extensions/v2/") {
                return self.forward(call, uri).await;
            }
            if path != "/v2" && !path.starts_with("/v2/") {
                let message = "this is an agent, which answers only /v2: ask a server of its cluster";
                return Err(ApiError::new(StatusCode::NOT_FOUND, ErrorCode::Unsupported, message));
            }
            if path == PROBE {
                return Err(self.probe().await);
            }
            let endpoint = dockless_v2::endpoint(path)?;
            let is_read = *call.method == Method::GET || *call.method == Method::HEAD;
            let is_ping = is_read && endpoint == Endpoint::Base;
            let Some(repository) = endpoint.repository() else {
                return match (has_cluster, is_ping) {
                    (true, true) => self.ping(call, uri).await,
                    (true, false) => self.forward(call, uri).await,
                    (false, true) => Ok(reply::json(StatusCode::OK, b"{}".to_vec())),
                    (false, false) => Err(no_cluster()),
                };
            };
            let is_local = call.address.is_none_or(|address| address.to_canonical().is_loopback());
            let location = self.registries.locate(&call.context(repository), is_local && is_read);
            let Some(Location::MirrorOfMembers { name }) = location else {
                return self.answer_at(location, call, uri, &endpoint).await;
            };
            if !is_read {
                return Err(mirrored(&name));
            }
            let renamed = dockless_v2::read_in(&endpoint, &name).ok_or_else(|| mirrored(&name))?;
            let query = call.query.with(&[("ns", "")]);
            call.query = Query::parse(&query).unwrap_or_default();
            let path = path.replacen(&format!("/v2/{repository}/"), &format!("/v2/{name}/"), 1);
            let uri = format!("{path}?{query}").parse().map_err(|_| ApiError::no_such_endpoint())?;
            self.answer_at(self.registries.locate(&call.context(&name), false), call, &uri, &renamed).await
        })
    }

    /// Answers a request about a repository.
    async fn answer_at(
        &self,
        location: Option<Location>,
        call: &mut Call<'_>,
        uri: &Uri,
        endpoint: &Endpoint,
    ) -> Answer {
        let answer = self.route(location, call, uri, endpoint).await;
        match endpoint {
            Endpoint::Referrers { .. } => dockless_v2::keep_pull_going(call, answer),
            _ => answer,
        }
    }

    async fn route(
        &self,
        location: Option<Location>,
        call: &mut Call<'_>,
        uri: &Uri,
        endpoint: &Endpoint,
    ) -> Answer {
        let is_read = *call.method == Method::GET || *call.method == Method::HEAD;
        match (location, endpoint) {
            // A copier or pusher asks what its target stores, which no cache can say.
            (Some(Location::Cluster { copy: Some(copy) }), Endpoint::Manifest { reference, .. })
                if is_read
                    && !call.headers.contains_key(STORED_HEADER)
                    && !call.may_precede_push(reference.contains(':')) =>
            {
                Box::pin(self.read_cluster(call, uri, endpoint, &copy)).await
            }
            // A push skips a blob after a HEAD, so only the cluster may answer that.
            (Some(Location::Cluster { copy: Some(copy) }), Endpoint::Blob { .. })
                if *call.method == Method::GET =>
            {
                Box::pin(self.read_cluster(call, uri, endpoint, &copy)).await
            }
            (
                Some(Location::Cluster { copy: Some(copy) }),
                Endpoint::Tags { .. } | Endpoint::Referrers { .. },
            ) if is_read && !call.headers.contains_key(STORED_HEADER) => {
                Box::pin(self.read_cluster(call, uri, endpoint, &copy)).await
            }
            (Some(Location::Cluster { copy: Some(copy) }), Endpoint::Upload { repository, .. })
                if push::is_layer(call) =>
            {
                Box::pin(self.push_layer(call, uri, repository, &copy)).await
            }
            (Some(Location::Cluster { .. } | Location::MirrorOfMembers { .. }), _) => {
                self.forward(call, uri).await
            }
            (Some(Location::Upstream { copy, is_open: true }), _) if is_read => {
                Box::pin(self.read_shared(call, endpoint, &copy)).await
            }
            (Some(Location::Upstream { copy, .. }), _) if is_read => {
                Box::pin(self.read_upstream(call, endpoint, &copy)).await
            }
            (Some(Location::Imported { copy }), _) if is_read => {
                Box::pin(self.read_imported(call, endpoint, &copy)).await
            }
            (Some(Location::Upstream { copy, .. } | Location::Imported { copy }), _) => Err(mirrored(&copy)),
            (None, _) if is_read || self.registries.has_cluster() => {
                let message =
                    "this agent does not mirror that registry: add it to `upstream`, or to `agent.names`";
                Err(ApiError::new(StatusCode::NOT_FOUND, ErrorCode::NameUnknown, message))
            }
            (None, _) => Err(no_cluster()),
        }
    }

    /// The response to [`PROBE`].
    async fn probe(&self) -> ApiError {
        let clock = &self.runtime.clock;
        let until = clock.monotonic() + PEERS_FOUND_WITHIN;
        while self.registries.is_isolated() && clock.monotonic() < until {
            clock.sleep(PEERS_CHECKED_EVERY).await;
        }
        let problems = self.runtime.problems.list();
        if self.registries.is_isolated()
            || problems.iter().any(|problem| ["source", "agent"].contains(&problem.kind.code))
        {
            let message = "this probe has reached an agent with a problem: see `dockless status`";
            return ApiError::new(StatusCode::FAILED_DEPENDENCY, ErrorCode::Unavailable, message);
        }
        ApiError::bad(ErrorCode::Unsupported, "this probe has reached an agent")
    }

    fn consent_key(&self, copy: &RepositoryName, login: Option<&str>) -> Digest {
        Digest::sha256(format!("{} {copy} {login:?}", self.salt).as_bytes())
    }

    fn note_consent(&self, copy: &RepositoryName, login: Option<&str>) {
        self.consents.insert(self.consent_key(copy, login), self.runtime.clock.monotonic());
    }

    fn note_refusal(&self, copy: &RepositoryName, login: Option<&str>) {
        self.consents.remove(&self.consent_key(copy, login));
    }

    /// Whether the registry has let this caller pull from a repository within [`CONSENT_HOLDS`].
    fn has_consent(&self, copy: &RepositoryName, login: Option<&str>) -> bool {
        let given = self.consents.get(&self.consent_key(copy, login));
        given.is_some_and(|at| self.runtime.clock.monotonic() < at + CONSENT_HOLDS)
    }
}

fn no_cluster() -> ApiError {
    let message = "this agent has no cluster: set `agent.servers`";
    ApiError::new(StatusCode::FORBIDDEN, ErrorCode::Denied, message)
}

fn mirrored(name: &RepositoryName) -> ApiError {
    Error::Denied(format!("{name} is mirrored from another registry: push to that one")).into()
}
