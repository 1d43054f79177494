//! The interface to the swarm and the cluster, for requests of members and of the operator.

use std::sync::Arc;

use bytes::Bytes;
use dockless_meta::NodeId;
use dockless_oci::{Digest, ErrorCode, RepositoryName};
use dockless_registry::{Caller, MemberRegistry};
use dockless_rest::caches::{Inventory, Report};
use dockless_rest::route::Route;
use dockless_runtime::{Problem, async_trait};
use http::{Method, StatusCode};

use crate::body::request::{RequestBody, RequestBodyError};
use crate::connection::Guest;
use crate::error::ApiError;
use crate::query::Query;

/// The largest request body: an offer of some hundred manifests or tags.
const BODY_BYTES_MAX: usize = 1 << 20;

/// A member's request to a [`SwarmApi`].
#[derive(Clone, Debug)]
pub struct SwarmRequest {
    pub method: Method,
    /// The path below `/peer/v1/`.
    pub path: String,
    /// The query parameters.
    pub query: Vec<(String, String)>,
    pub body: Bytes,
}

impl SwarmRequest {
    /// Reads a request with its whole body.
    pub async fn read(
        method: &Method,
        path: &str,
        query: &Query,
        body: &mut RequestBody,
    ) -> Result<Self, ApiError> {
        let body = body.collect(BODY_BYTES_MAX).await.map_err(|error| match error {
            RequestBodyError::TooLarge(_) => ApiError::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                ErrorCode::SizeInvalid,
                "the request is too large",
            ),
            other => other.into(),
        })?;
        Ok(Self { method: method.clone(), path: path.to_owned(), query: query.clone().into_pairs(), body })
    }
}

/// The response of a [`SwarmApi`].
#[derive(Debug)]
pub enum SwarmAnswer {
    /// JSON.
    Json(StatusCode, Vec<u8>),
    /// This blob, as in `GET /v2/<name>/blobs/<digest>`.
    Blob(RepositoryName, Digest),
}

/// Answers requests about the swarm.
#[async_trait]
pub trait SwarmApi: Send + Sync {
    /// Whether a member may read a repository.
    fn may_read(&self, member: &NodeId, repository: &RepositoryName) -> bool;

    /// Whether a bearer token is the one with which the agents of this node log in.
    fn is_agent(&self, token: &str) -> bool;

    /// Whether the node was removed from its cluster, and so must not answer its agents.
    fn was_removed(&self) -> bool;

    /// The id of this node, and the servers of its cluster for an agent with this bearer token.
    async fn list_servers(&self, token: Option<&str>) -> (String, SwarmAnswer);

    /// The node's certificates for the agent that has sent `nonce`; `None` without TLS or without a cluster.
    fn sign_certificates(&self, nonce: &str) -> Option<dockless_rest::agents::SignedCertificates>;

    /// Notes the report of an agent or guest, and lists the tags of its subscription that `reader` may pull.
    async fn answer_cache(
        &self,
        report: Report,
        is_guest: bool,
        reader: &Caller,
    ) -> Result<Inventory, dockless_registry::Error>;

    /// Whether the node has the latest accounts and settings of its swarm, as far as it can know.
    fn is_caught_up(&self) -> bool;

    /// Waits until it has them. The error says why clients cannot be answered.
    async fn catch_up(&self) -> Result<(), dockless_registry::Error>;

    /// What is wrong with the node's place in its swarm or cluster.
    fn problems(&self) -> Vec<Problem>;

    /// Answers a member's request below `/peer/v1/`.
    async fn answer(&self, member: &NodeId, request: SwarmRequest) -> SwarmAnswer;

    /// Answers the operator's request about the swarm or the cluster.
    async fn administer(&self, route: &Route, body: &[u8]) -> SwarmAnswer;
}

/// What a member does for guests besides answering their clients.
pub trait GuestApi: Send + Sync {
    /// Whether the token of a guest is still the current one.
    fn admits(&self, guest: &Guest) -> bool;

    /// The permit with which a guest gets a blob from other guests. The caller has checked its client's permission.
    fn permit(&self, guest: &Guest, digest: Digest) -> Option<String>;

    /// The proof that a guest was allowed to pull from a repository.
    fn receipt(&self, repository: &RepositoryName) -> Option<String>;

    /// Answers the greeting of a guest with the addresses of members and of other guests.
    fn welcome(&self, guest: &Guest, greeting: &[u8]) -> SwarmAnswer;
}

/// What the handler needs to answer members.
pub struct SwarmParts {
    /// Answers requests about the swarm.
    pub api: Arc<dyn SwarmApi>,
    /// Answers guests.
    pub guests: Arc<dyn GuestApi>,
    /// The registry that members read. It never asks other members for content.
    pub registry: MemberRegistry,
}
