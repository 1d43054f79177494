//! Requests of other swarm members, and the operator's requests about the swarm.
//!
//! Members use connections of their own, which the swarm has authenticated. They read the repositories that are shared
//! with them below `/v2/`, as clients do. Everything below `/peer/v1/` is answered by the [`SwarmApi`].

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use dockless_meta::NodeId;
use dockless_oci::endpoint::Endpoint;
use dockless_oci::{Digest, ErrorCode, RepositoryName};
use dockless_registry::Registry;
use dockless_registry::access::{Access, Caller};
use http::request::Parts;
use http::{Method, Response, StatusCode, header};

use crate::body::request::{RequestBody, RequestBodyError};
use crate::body::response::ResponseBody;
use crate::call::Call;
use crate::error::ApiError;
use crate::handler::Handler;
use crate::query::Query;
use crate::telemetry::record::RequestRecord;
use crate::{reply, v2};

/// The largest request body: an offer of some hundred manifests or tags.
const BODY_BYTES_MAX: usize = 1 << 20;

/// A request to a [`SwarmApi`].
#[derive(Clone, Debug)]
pub struct SwarmRequest {
    /// The method.
    pub method: Method,
    /// The path below `/peer/v1/` or `/admin/v1/swarm/`.
    pub path: String,
    /// The query parameters.
    pub query: Vec<(String, String)>,
    /// The body.
    pub body: Bytes,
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

    /// Answers a member's request below `/peer/v1/`.
    async fn answer(&self, member: &NodeId, request: SwarmRequest) -> SwarmAnswer;

    /// Answers the operator's request below `/admin/v1/swarm`.
    async fn administer(&self, request: SwarmRequest) -> SwarmAnswer;

    /// Answers the operator's request below `/admin/v1/cluster`.
    async fn administer_cluster(&self, request: SwarmRequest) -> SwarmAnswer;
}

/// What the handler needs to answer members.
pub struct SwarmParts {
    /// Answers requests about the swarm.
    pub api: Arc<dyn SwarmApi>,
    /// The registry that members read. It never asks other members for content.
    pub registry: Registry,
}

impl SwarmParts {
    pub(crate) async fn administer(&self, group: Group, request: SwarmRequest) -> SwarmAnswer {
        match group {
            Group::Swarm => self.api.administer(request).await,
            Group::Cluster => self.api.administer_cluster(request).await,
        }
    }
}

impl Handler {
    /// Answers a request of another member.
    pub(crate) async fn answer_member(
        &self,
        member: &NodeId,
        path: &str,
        query: Query,
        parts: &Parts,
        body: &mut RequestBody,
        record: &mut RequestRecord,
    ) -> Result<Response<ResponseBody>, ApiError> {
        record.route = "member";
        record.subject = format!("member {member:?}");
        let swarm = self.swarm.as_ref().ok_or_else(ApiError::no_such_endpoint)?;
        let endpoint = if let Some(path) = path.strip_prefix("/peer/v1/") {
            match swarm.api.answer(member, request(parts, path, query.clone(), body).await?).await {
                SwarmAnswer::Json(status, body) => return Ok(reply::json(status, body)),
                SwarmAnswer::Blob(repository, digest) => {
                    Endpoint::Blob { repository, digest: digest.as_str().to_owned() }
                }
            }
        } else {
            let endpoint = v2::endpoint(path)?;
            let readable = endpoint.repository().is_some_and(|name| swarm.api.may_read(member, name));
            if parts.method != Method::GET && parts.method != Method::HEAD || !readable {
                let message = "this node does not share such a repository";
                return Err(ApiError::new(StatusCode::NOT_FOUND, ErrorCode::NameUnknown, message));
            }
            endpoint
        };
        let access = Access::anonymous();
        let mut call = Call {
            registry: &swarm.registry,
            access: &access,
            runtime: &self.runtime,
            method: &parts.method,
            headers: &parts.headers,
            query,
            // Its rights were checked above.
            caller: Caller::anonymous(),
            address: None,
            wanted: Vec::new(),
            realm: String::new(),
            host: None,
            body,
        };
        v2::answer(&mut call, &endpoint).await
    }
}

/// What the operator asks about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Group {
    Swarm,
    Cluster,
}

/// Answers the operator's request about the swarm or the cluster.
pub(crate) async fn administer(
    swarm: Option<&SwarmParts>,
    group: Group,
    parts: (&Method, &str),
    query: &Query,
    body: &mut RequestBody,
) -> Result<Response<ResponseBody>, ApiError> {
    let swarm = swarm.ok_or_else(ApiError::no_such_endpoint)?;
    let (method, path) = parts;
    let body = collect(body).await?;
    let request = SwarmRequest {
        method: method.clone(),
        path: path.to_owned(),
        query: query.clone().into_pairs(),
        body,
    };
    match swarm.administer(group, request).await {
        SwarmAnswer::Json(status, body) => {
            let mut response = reply::json(status, body);
            reply::set(response.headers_mut(), header::CACHE_CONTROL, "no-store");
            Ok(response)
        }
        SwarmAnswer::Blob(..) => Err(ApiError::no_such_endpoint()),
    }
}

async fn request(
    parts: &Parts,
    path: &str,
    query: Query,
    body: &mut RequestBody,
) -> Result<SwarmRequest, ApiError> {
    let body = collect(body).await?;
    Ok(SwarmRequest { method: parts.method.clone(), path: path.to_owned(), query: query.into_pairs(), body })
}

async fn collect(body: &mut RequestBody) -> Result<Bytes, ApiError> {
    body.collect(BODY_BYTES_MAX).await.map_err(|error| match error {
        RequestBodyError::TooLarge(_) => {
            ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, ErrorCode::SizeInvalid, "the request is too large")
        }
        other => other.into(),
    })
}
