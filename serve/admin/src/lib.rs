//! The REST API: `/api/v1` for everybody, with the permissions of the registry, and `/admin/v1` on a unix socket that only the
//! operator can open.

mod about;
mod accounts;
pub mod changes;
mod digest;
pub mod dockyard;
pub mod files;
mod gc;
pub mod health;
mod image;
pub mod inspect;
pub mod jobs;
pub mod nodes;
mod openapi;
mod operation;
pub mod overview;
mod prefetch;
pub mod problems;
mod pulls;
pub mod repositories;
pub mod scans;
pub mod settings;
mod sources;
mod status;
pub mod stored;
pub mod volumes;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_common::reply;
use dockless_common::swarm::{Group, SwarmParts};
use dockless_oci::{Digest, ErrorCode, Reference, RepositoryName, Tag};
use dockless_registry::Registry;
use dockless_registry::access::Access;
use dockless_runtime::{BoxFuture, Runtime};
use dockless_tls::Certificates;
use dockless_volumes::{VolumeName, VolumeService};
use http::{Method, Response, StatusCode, header};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use accounts::AccountPlace;
pub use openapi::api_reference;
pub use operation::{authorize, required_scopes};
pub use prefetch::Step as PrefetchStep;

/// The default and maximum page size.
const PAGE_MAX: usize = 1000;

/// Facts about the node for `status`.
#[derive(Clone, Debug, Default)]
pub struct NodeFacts {
    /// The program's version.
    pub version: String,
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
}

/// An agent, which has no users: the registry behind it decides about logins.
pub trait AgentState: Send + Sync {
    /// Whether that registry asks clients to log in; also if it does not answer.
    fn needs_login(&self) -> BoxFuture<'_, bool>;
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
    /// The settings of the registry.
    pub settings: Option<&'a Arc<dyn settings::SettingsApi>>,
}

/// The target of a path below `/admin/v1/`.
#[derive(Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "operation.rs describes each")]
pub enum Place {
    Repositories,
    Tags(RepositoryName),
    Inspect(RepositoryName, Reference),
    Files(RepositoryName, Reference),
    Content(RepositoryName, Reference),
    Scans(RepositoryName, Reference),
    History(RepositoryName, Tag),
    Overview,
    Item(RepositoryName, Item),
    Digest(Digest),
    Usage,
    Status,
    Settings(settings::SettingsPart),
    Replication,
    Trust,
    Engines,
    Pulls,
    Changes,
    Gc,
    Disk,
    Jobs,
    Backup,
    /// Moving blobs to where new ones are kept.
    Settle,
    Prefetch(prefetch::Step),
    Plan,
    Prune,
    /// The path below `swarm/` or `cluster/`.
    Nodes(Group, String),
    Accounts(AccountPlace),
    Volumes,
    Volume(VolumeName, volumes::VolumePart),
    /// The description of this API.
    Description,
}

/// Something in a repository that can be removed.
#[derive(Debug, PartialEq, Eq)]
pub enum Item {
    /// A tag, or a manifest by digest.
    Named(Reference),
    /// A blob.
    Blob(Digest),
}

/// Reads a path below `/api/v1/` or `/admin/v1/`.
pub fn endpoint(path: &str, method: &Method) -> Result<Place, ApiError> {
    // A tag may be called `tags`.
    let item = if *method == Method::DELETE { item(path) } else { None };
    item.unwrap_or_else(|| place(path))
}

/// Answers a request of a caller with the permission for it ([`authorize`]).
pub fn answer<'a>(
    node: &'a Node<'_>,
    call: &'a mut Call<'_>,
    place: Place,
) -> BoxFuture<'a, Result<Response<ResponseBody>, ApiError>> {
    Box::pin(async move {
        let (registry, method) = (node.registry, call.method);
        let reading = *method == Method::GET || *method == Method::HEAD;
        match (place, method) {
            (Place::Repositories, &Method::DELETE) => gc::remove_repository(registry, &call.query).await,
            (Place::Repositories, _) if reading => repositories::list(call).await,
            (Place::Tags(repository), _) if reading => Box::pin(repositories::tags(call, &repository)).await,
            (Place::Tags(repository), &Method::POST) => repositories::set_tag(call, &repository).await,
            (Place::Tags(_), _) => Err(ApiError::wrong_method("GET, HEAD, POST")),
            (Place::Inspect(repository, reference), _) if reading => {
                let (details, completeness) = inspect::details(call, &repository, &reference).await?;
                repositories::checked(json(&details)?, completeness, false)
            }
            (Place::Files(repository, reference), _) if reading => {
                let ((n, after), is_recursive) =
                    (page(&call.query)?, call.query.get("recursive") == Some("true"));
                json(&Box::pin(files::find(call, &repository, &reference)).await?.list(
                    is_recursive,
                    n,
                    after,
                )?)
            }
            (Place::Content(repository, reference), _) if reading => {
                Box::pin(files::find(call, &repository, &reference)).await?.download(call)
            }
            (Place::Scans(repository, reference), _) if reading => {
                json(&Box::pin(scans::scans(call, &repository, &reference, page(&call.query)?.0)).await?)
            }
            (Place::Scans(repository, reference), &Method::POST) => {
                json(&Box::pin(scans::request(call, &repository, &reference)).await?)
            }
            (Place::Scans(..), _) => Err(ApiError::wrong_method("GET, HEAD, POST")),
            (Place::History(repository, tag), _) if reading => {
                json(&changes::history(call, &repository, &tag).await?)
            }
            (Place::Overview, _) if reading => {
                let name = repository(call.query.get("repository").unwrap_or_default())?;
                let (overview, completeness) = overview::overview(call, &name).await?;
                repositories::checked(json(&overview)?, completeness, false)
            }
            (Place::Item(repository, item), &Method::DELETE) => {
                repositories::remove(call, &repository, item).await
            }
            (Place::Item(repository, Item::Blob(digest)), &Method::POST) => {
                repositories::take_over(registry, &repository, &digest).await
            }
            (Place::Item(..), _) => Err(ApiError::wrong_method("DELETE")),
            (Place::Digest(digest), _) if reading => json(&digest::details(node, &digest).await?),
            (Place::Usage, _) if reading => stored::usage(registry, &call.query),
            (Place::Status, _) if reading => status::status(node).await,
            (Place::Settings(part), _) => Box::pin(settings::answer(node, call, part)).await,
            (Place::Replication, &Method::POST) => settings::run_rule(node, call).await,
            (Place::Replication, _) => Err(ApiError::wrong_method("POST")),
            (Place::Trust, _) if reading => status::trust(node.tls),
            (Place::Engines, _) if reading => sources::engines(registry).await,
            (Place::Prefetch(step), &Method::POST) => prefetch::answer(registry, step, call.body).await,
            (Place::Prefetch(_), _) => Err(ApiError::wrong_method("POST")),
            (Place::Pulls, _) if reading => pulls::pulls(node, &call.query).await,
            (Place::Changes, _) if reading => changes::changes(call).await,
            (Place::Plan, _) if reading => gc::plan(registry, &call.query).await,
            (Place::Prune, &Method::POST) => gc::prune(call).await,
            (Place::Prune, _) => Err(ApiError::wrong_method("POST")),
            (Place::Disk, _) if reading => stored::disk(registry).await,
            (Place::Jobs, _) if reading => json(&jobs::list(node.runtime)),
            (Place::Gc, _) if reading => gc::outlook(registry).await,
            (Place::Gc, &Method::POST) => gc::collect(registry, call.body).await,
            (Place::Backup, &Method::POST) => status::backup(node).await,
            (Place::Settle, &Method::POST) => stored::settle(registry, call.body).await,
            (Place::Backup | Place::Settle, _) => Err(ApiError::wrong_method("POST")),
            (Place::Gc, _) => Err(ApiError::wrong_method("GET, HEAD, POST")),
            (Place::Nodes(group, path), _) => {
                nodes::administer(node.swarm, group, method, &path, &call.query, call.body).await
            }
            (Place::Accounts(place), _) if node.facts.is_agent && place != AccountPlace::Own => {
                let message = match node.facts.is_guest {
                    true => {
                        "this node is a guest, and the members have the accounts: run that on a member, or name one with `--host`"
                    }
                    false => {
                        "this node is an agent, and its cluster has the accounts: run that on a server, or name one with `--host`"
                    }
                };
                Err(ApiError::new(StatusCode::NOT_FOUND, ErrorCode::Unsupported, message))
            }
            (Place::Accounts(place), _) => accounts::answer(call, place).await,
            (Place::Volumes, _) if reading => json(&volumes::list(node, call).await?),
            (Place::Volume(name, part), _) => volumes::answer(node, call, &name, part).await,
            (Place::Description, _) if reading => json(&openapi::document(&node.facts.version)),
            _ => Err(ApiError::wrong_method("GET, HEAD")),
        }
    })
}

/// Parses any text as a path, for fuzzing.
pub fn read(text: &str) {
    let _ = place(text);
}

/// Parses a path. Reads from its end, because repository names contain slashes.
fn place(path: &str) -> Result<Place, ApiError> {
    match path {
        "repositories" => return Ok(Place::Repositories),
        "usage" => return Ok(Place::Usage),
        "overview" => return Ok(Place::Overview),
        "status" => return Ok(Place::Status),
        "replication" => return Ok(Place::Replication),
        "trust" => return Ok(Place::Trust),
        "engines" => return Ok(Place::Engines),
        "pulls" => return Ok(Place::Pulls),
        "changes" => return Ok(Place::Changes),
        "backup" => return Ok(Place::Backup),
        "storage/move" => return Ok(Place::Settle),
        "disk" => return Ok(Place::Disk),
        "jobs" => return Ok(Place::Jobs),
        "gc" => return Ok(Place::Gc),
        "prefetch/images" => return Ok(Place::Prefetch(prefetch::Step::Images)),
        "prefetch/plan" => return Ok(Place::Prefetch(prefetch::Step::Plan)),
        "prefetch/blob" => return Ok(Place::Prefetch(prefetch::Step::Blob)),
        "gc/plan" => return Ok(Place::Plan),
        "prune" => return Ok(Place::Prune),
        "swarm" => return Ok(Place::Nodes(Group::Swarm, String::new())),
        "cluster" => return Ok(Place::Nodes(Group::Cluster, String::new())),
        "volumes" => return Ok(Place::Volumes),
        "openapi.json" => return Ok(Place::Description),
        _ => {}
    }
    if let Some(part) = settings::SettingsPart::parse(path) {
        return Ok(Place::Settings(part));
    }
    if let Some(place) = AccountPlace::parse(path) {
        return Ok(Place::Accounts(place));
    }
    if let Some(rest) = path.strip_prefix("swarm/") {
        return Ok(Place::Nodes(Group::Swarm, rest.to_owned()));
    }
    if let Some(rest) = path.strip_prefix("cluster/") {
        return Ok(Place::Nodes(Group::Cluster, rest.to_owned()));
    }
    if let Some(rest) = path.strip_prefix("volumes/") {
        return volumes::VolumePart::parse(rest).map(|(name, part)| Place::Volume(name, part));
    }
    if let Some(text) = path.strip_prefix("digests/") {
        return Digest::parse(text).map(Place::Digest).map_err(|error| ApiError::digest(text, error));
    }
    let rest = path.strip_prefix("repositories/").ok_or_else(ApiError::no_such_endpoint)?;
    if let Some(name) = rest.strip_suffix("/tags") {
        return Ok(Place::Tags(repository(name)?));
    }
    let (before, last) = rest.rsplit_once('/').ok_or_else(ApiError::no_such_endpoint)?;
    if let Some(name) = before.strip_suffix("/history") {
        return Ok(Place::History(repository(name)?, tag(last)?));
    }
    if let Some((name, view @ ("inspect" | "files" | "content" | "scans"))) = before.rsplit_once('/') {
        let reference = Reference::parse(last)
            .map_err(|error| ApiError::bad(ErrorCode::ManifestInvalid, error.to_string()))?;
        return Ok(match view {
            "files" => Place::Files(repository(name)?, reference),
            "content" => Place::Content(repository(name)?, reference),
            "scans" => Place::Scans(repository(name)?, reference),
            _ => Place::Inspect(repository(name)?, reference),
        });
    }
    item(path).unwrap_or_else(|| Err(ApiError::no_such_endpoint()))
}

/// Parses the path of something that can be removed; `None` if it is not of that form.
fn item(path: &str) -> Option<Result<Place, ApiError>> {
    let (before, last) = path.strip_prefix("repositories/")?.rsplit_once('/')?;
    let (name, kind) = before.rsplit_once('/')?;
    let digest = |text| Digest::parse(text).map_err(|error| ApiError::digest(text, error));
    let item = match kind {
        "manifests" => digest(last).map(|digest| Item::Named(Reference::Digest(digest))),
        "blobs" => digest(last).map(Item::Blob),
        "tags" => tag(last).map(|tag| Item::Named(Reference::Tag(tag))),
        _ => return None,
    };
    Some(item.and_then(|item| Ok(Place::Item(repository(name)?, item))))
}

fn repository(text: &str) -> Result<RepositoryName, ApiError> {
    RepositoryName::parse(text).map_err(|error| ApiError::bad(ErrorCode::NameInvalid, error.to_string()))
}

fn tag(text: &str) -> Result<Tag, ApiError> {
    Tag::parse(text).map_err(|error| ApiError::bad(ErrorCode::TagInvalid, error.to_string()))
}

/// The page size, and the item after which the page begins.
fn page(query: &Query) -> Result<(usize, Option<&str>), ApiError> {
    let n = query.page_size()?.map_or(PAGE_MAX, |n| n.min(PAGE_MAX));
    Ok((n, query.get("after").filter(|after| !after.is_empty())))
}

/// Parses the JSON body of a request.
fn parse_body<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(bytes)
        .map_err(|error| ApiError::bad(ErrorCode::Unsupported, format!("invalid request body: {error}")))
}

/// A JSON response that must not be cached.
fn json(answer: &impl Serialize) -> Result<Response<ResponseBody>, ApiError> {
    let body = serde_json::to_vec(answer)
        .map_err(|error| ApiError::internal(&format!("cannot encode the response: {error}")))?;
    let mut response = reply::json(StatusCode::OK, body);
    reply::set(response.headers_mut(), header::CACHE_CONTROL, "no-store");
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admin_paths_are_parsed() {
        let name = |text| RepositoryName::parse(text).unwrap();
        assert_eq!(place("repositories").unwrap(), Place::Repositories);
        assert_eq!(place("repositories/a/tags/tags").unwrap(), Place::Tags(name("a/tags")));
        let tag = Item::Named(Reference::parse("v1").unwrap());
        assert_eq!(place("repositories/a/b/tags/v1").unwrap(), Place::Item(name("a/b"), tag));
        let latest = Reference::parse("latest").unwrap();
        assert_eq!(
            place("repositories/inspect/inspect/latest").unwrap(),
            Place::Inspect(name("inspect"), latest)
        );
    }

    #[test]
    fn unknown_paths_and_invalid_names_are_refused() {
        let status = |path| place(path).unwrap_err().status.as_u16();
        for path in
            ["", "x", "repositories/", "repositories/a", "repositories/a/other/b", "repositories/inspect/x"]
        {
            assert_eq!(status(path), 404, "{path}");
        }
        for path in ["repositories/A/tags", "repositories/a/blobs/x", "repositories/a/tags/.x"] {
            assert_eq!(status(path), 400, "{path}");
        }
    }
}
