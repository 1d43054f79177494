//! The REST API: `/api/v1` for everybody, with the permissions of the registry, and `/admin/v1` on a unix socket that only the
//! operator can open.

mod about;
mod accounts;
pub mod audit;
mod backup;
pub mod bin;
pub mod changes;
mod digest;
mod dispatch;
pub mod dockyard;
pub mod files;
pub mod gc;
pub mod health;
mod image;
pub mod inspect;
pub mod jobs;
pub mod last_use;
pub mod nodes;
mod openapi;
pub mod overview;
pub mod own_rules;
pub mod permission;
mod prefetch;
pub mod problems;
mod pulls;
pub mod repositories;
pub mod running;
pub mod scans;
pub mod settings;
mod sources;
mod status;
pub mod stored;
mod uploads;
pub mod volumes;
pub mod vulnerable;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_common::reply;
use dockless_common::swarm::SwarmParts;
use dockless_common::telemetry::recent::RecentEvents;
use dockless_oci::{ErrorCode, RepositoryName, Tag};
use dockless_registry::Registry;
use dockless_registry::access::Access;
use dockless_rest::operations::Typed;
use dockless_runtime::{BoxFuture, Runtime};
use dockless_tls::Certificates;
use dockless_volumes::VolumeService;
use http::{Response, StatusCode, header};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use dispatch::{answer, route};
pub use openapi::api_reference;

/// The default and maximum page size.
const PAGE_MAX: usize = 1000;

/// The largest request body of most operations: a team with thousands of members.
const BODY_BYTES_MAX: usize = 512 << 10;

/// Facts about the node for `status`.
#[derive(Clone, Debug, Default)]
pub struct NodeFacts {
    /// The program's version.
    pub version: String,
    /// The commit that it was built from.
    pub commit: Option<String>,
    /// The data directory.
    pub data: PathBuf,
    /// The listeners, as the user would write them.
    pub listeners: Vec<String>,
    /// Further `HOST:PORT` that the operator has declared to be this node's.
    pub names: Vec<String>,
    /// Whether the node is an agent or a guest, which cannot have accounts.
    pub is_agent: bool,
    /// Whether it is a guest.
    pub is_guest: bool,
    /// Whether it listens for object storage.
    pub has_objects: bool,
}

/// An agent, which has no users: the registry behind it decides about logins.
pub trait AgentState: Send + Sync {
    /// Whether that registry asks clients to log in; also if it does not answer.
    fn needs_login(&self) -> BoxFuture<'_, bool>;

    /// Where its content has come from.
    fn received(&self) -> dockless_rest::node::ReceivedBytes;
}

/// What the admin API reports on.
pub struct Node<'a> {
    /// The registry of this node.
    pub registry: &'a Registry,
    /// Authentication and authorisation.
    pub access: &'a Access,
    /// Clock, tasks and disk.
    pub runtime: &'a Runtime,
    /// `None` if the node does not use TLS.
    pub tls: Option<&'a Certificates>,
    /// Adds to the list of problems.
    pub monitor: &'a problems::Monitor,
    /// Version, data directory and listeners.
    pub facts: &'a NodeFacts,
    /// The time since the start.
    pub uptime: Duration,
    /// Whether the node is stopping.
    pub draining: bool,
    /// Connections that are open now.
    pub connections: i64,
    /// The node's part in a swarm.
    pub swarm: Option<&'a SwarmParts>,
    /// Set on an agent or guest.
    pub agent: Option<&'a dyn AgentState>,
    /// The node's volumes.
    pub volumes: Option<&'a Arc<VolumeService>>,
    /// The latest audit events of this node.
    pub audit: Option<&'a Arc<RecentEvents>>,
    /// The settings of the registry.
    pub settings: Option<&'a Arc<dyn settings::SettingsApi>>,
}

fn repository(text: &str) -> Result<RepositoryName, ApiError> {
    RepositoryName::parse(text).map_err(|error| ApiError::bad(ErrorCode::NameInvalid, error.to_string()))
}

fn tag(text: &str) -> Result<Tag, ApiError> {
    Tag::parse(text).map_err(|error| ApiError::bad(ErrorCode::TagInvalid, error.to_string()))
}

/// Whether a deletion is to include images that run.
fn is_forced(query: &Query) -> bool {
    query.get("force") == Some("true")
}

/// The page size, and the item after which the page begins.
fn page(query: &Query) -> Result<(usize, Option<&str>), ApiError> {
    let n = query.page_size()?.map_or(PAGE_MAX, |n| n.min(PAGE_MAX));
    Ok((n, query.get("after").filter(|after| !after.is_empty())))
}

/// Like [`page`], for a list that is returned whole if the request has no `n`.
fn page_or_all(query: &Query) -> Result<(usize, Option<&str>), ApiError> {
    let (n, after) = page(query)?;
    Ok((if query.page_size()?.is_some() { n.max(1) } else { usize::MAX }, after))
}

/// Parses the JSON body of a request.
fn parse_body<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(bytes)
        .map_err(|error| ApiError::bad(ErrorCode::Unsupported, format!("invalid request body: {error}")))
}

/// Reads the request of an operation.
async fn read<O: Typed>(call: &mut Call<'_>) -> Result<O::Body, ApiError> {
    read_any(call).await
}

/// Reads a body in JSON. An empty one is an empty object.
async fn read_any<T: DeserializeOwned>(call: &mut Call<'_>) -> Result<T, ApiError> {
    let bytes = call.body.collect(BODY_BYTES_MAX).await?;
    parse_body(if bytes.is_empty() { b"{}" } else { &bytes })
}

/// The response of an operation.
fn json<O: Typed>(answer: &O::Answer) -> Result<Response<ResponseBody>, ApiError> {
    any_json(answer)
}

/// A JSON response that must not be cached.
fn any_json(answer: &impl Serialize) -> Result<Response<ResponseBody>, ApiError> {
    let body = serde_json::to_vec(answer)
        .map_err(|error| ApiError::internal(&format!("cannot encode the response: {error}")))?;
    let mut response = reply::json(StatusCode::OK, body);
    reply::set(response.headers_mut(), header::CACHE_CONTROL, "no-store");
    Ok(response)
}
