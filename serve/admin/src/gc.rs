//! Disk space: what will go and why, runs of the garbage collector, and the removal of many things at once.

use std::time::Duration;

use dockless_common::body::request::RequestBody;
use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_oci::{Digest, ErrorCode, RepositoryName};
use dockless_registry::Registry;
use dockless_registry::access::{Action, Pattern};
use dockless_registry::gc::Wait;
use dockless_registry::gc::retention::{Keep, Retention};
use http::Response;
use serde::Deserialize;
use serde_json::json;

use super::{json, page};

/// How long one request collects: shorter than its client waits. The next one goes on.
const RUN_MAX: Duration = Duration::from_secs(20);

/// A body here is a few words.
const BODY_BYTES_MAX: usize = 64 << 10;

/// What `POST` says.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Run {
    /// Skip `gc.grace`.
    now: bool,
}

/// `GET gc`
pub(super) async fn outlook(registry: &Registry) -> Result<Response<ResponseBody>, ApiError> {
    let space = registry.space().await?;
    let freed: Vec<_> =
        space.bytes.iter().map(|(at_ms, bytes)| json!({ "at_ms": at_ms, "bytes": bytes })).collect();
    json(&json!({ "bytes": space.bytes.values().sum::<u64>(), "files": space.files, "freed": freed }))
}

/// `POST gc`
pub(super) async fn collect(
    registry: &Registry,
    body: &mut RequestBody,
) -> Result<Response<ResponseBody>, ApiError> {
    let bytes = body.collect(BODY_BYTES_MAX).await?;
    let run: Run = if bytes.is_empty() { Run::default() } else { read(&bytes)? };
    let done = registry.collect(if run.now { Wait::None } else { Wait::Full }, RUN_MAX).await?;
    json(&json!({
        "tags": done.tags,
        "manifests": done.manifests,
        "blobs": done.blobs,
        "files": done.files,
        "bytes": done.bytes,
        "complete": done.complete,
        "warning": registry.retention_problem(),
    }))
}

/// What `POST storage/move` says.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Move {
    /// The last blob of the run before.
    after: Option<Digest>,
}

/// `POST storage/move`
pub(super) async fn settle(
    registry: &Registry,
    body: &mut RequestBody,
) -> Result<Response<ResponseBody>, ApiError> {
    let bytes = body.collect(BODY_BYTES_MAX).await?;
    let Move { after } = if bytes.is_empty() { Move::default() } else { read(&bytes)? };
    let done = registry.settle_blobs(after, RUN_MAX).await?;
    json(&json!({
        "blobs": done.blobs,
        "bytes": done.bytes,
        "damaged": done.damaged,
        "after": done.after,
        "complete": done.complete,
    }))
}

/// What `POST prune` says: every tag that nothing of it keeps goes.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Prune {
    repository: RepositoryName,
    /// So many stay, those that were pushed last.
    #[serde(default)]
    keep: usize,
    /// Younger ones stay as well.
    older_than_ms: Option<u64>,
    #[serde(default)]
    dry_run: bool,
}

/// `GET gc/plan?repository=&n=&after=`
pub(super) async fn plan(registry: &Registry, query: &Query) -> Result<Response<ResponseBody>, ApiError> {
    let (n, after) = page(query)?;
    let repository = super::repository(query.get("repository").unwrap_or_default())?;
    let after = after.map(|text| Digest::parse(text).map_err(|error| ApiError::digest(text, error)));
    let planned = registry.plan(&repository, after.transpose()?.as_ref(), n).await?;
    let row = |planned: &dockless_registry::gc::plan::Planned| {
        json!({
            "repository": repository,
            "digest": planned.digest,
            "tags": planned.tags,
            "goes_at_ms": planned.goes_at_ms,
            "reason": planned.reason,
        })
    };
    let rule = registry.retention(&repository).map(|Retention { repositories, keep }| {
        json!({
            "repositories": repositories.as_str(),
            "keep_newest": keep.newest,
            "keep_pushed_within_ms": keep.pushed_within.map(whole_ms),
            "keep_pulled_within_ms": keep.pulled_within.map(whole_ms),
            "keep_tags": keep.tags.iter().map(Pattern::as_str).collect::<Vec<_>>(),
        })
    });
    json(&json!({ "rule": rule, "manifests": planned.iter().map(row).collect::<Vec<_>>() }))
}

/// `POST prune`
pub(super) async fn prune(call: &mut Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let body = call.body.collect(BODY_BYTES_MAX).await?;
    let Prune { repository, keep, older_than_ms, dry_run } = read(&body)?;
    call.require(&repository, Action::Delete)?;
    let keep =
        Keep { newest: keep, pushed_within: older_than_ms.map(Duration::from_millis), ..Keep::default() };
    let pruned = call.registry.prune(&repository, keep, dry_run).await?;
    json(&json!({ "repository": repository, "removed": pruned.removed, "kept": pruned.kept }))
}

/// `DELETE repositories?name=`
pub(super) async fn remove_repository(
    registry: &Registry,
    query: &Query,
) -> Result<Response<ResponseBody>, ApiError> {
    let repository = super::repository(query.get("name").unwrap_or_default())?;
    let removed = registry.delete_repository(&repository, RUN_MAX).await?;
    json(&json!({
        "repository": repository,
        "manifests": removed.manifests,
        "blobs": removed.blobs,
        "complete": removed.complete,
    }))
}

fn whole_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn read<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(bytes).map_err(|error| ApiError::bad(ErrorCode::Unsupported, error.to_string()))
}
