//! Garbage collection and its plan, pruning, deleting repositories, and moving blobs to another backend.

use std::time::Duration;

use dockless_common::body::request::RequestBody;
use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_oci::Digest;
use dockless_registry::Registry;
use dockless_registry::access::Action;
use dockless_registry::gc::Wait;
use dockless_registry::gc::retention::{Keep, Retention};
use dockless_rest::repositories::RemovedRepository;
use dockless_rest::storage::{
    Collect, Collected, Deleted, Freed, Move, Moved, MovedBlobs, Plan, PlannedManifest, Prune, Pruned,
    RetentionRule, Unused,
};
use http::Response;

use super::{json, page, parse_body};

/// How long one request collects: shorter than its client waits. The next one goes on.
const RUN_MAX: Duration = Duration::from_secs(20);

/// A body here is a few words.
const BODY_BYTES_MAX: usize = 64 << 10;

/// `GET gc`
pub(super) async fn outlook(registry: &Registry) -> Result<Response<ResponseBody>, ApiError> {
    let space = registry.space().await?;
    let freed = space.bytes.iter().map(|(&at_ms, &bytes)| Freed { at_ms, bytes }).collect();
    json(&Unused { bytes: space.bytes.values().sum(), files: space.files, freed })
}

/// `POST gc`
pub(super) async fn collect(
    registry: &Registry,
    body: &mut RequestBody,
) -> Result<Response<ResponseBody>, ApiError> {
    let bytes = body.collect(BODY_BYTES_MAX).await?;
    let run = if bytes.is_empty() { Collect::default() } else { parse_body(&bytes)? };
    let done = registry.collect(if run.now { Wait::None } else { Wait::Full }, RUN_MAX).await?;
    let deleted = Deleted {
        tags: done.tags,
        manifests: done.manifests,
        blobs: done.blobs,
        files: done.files,
        bytes: done.bytes,
    };
    json(&Collected { deleted, complete: done.complete, warning: registry.retention_problem() })
}

/// `POST storage/move`
pub(super) async fn settle(
    registry: &Registry,
    body: &mut RequestBody,
) -> Result<Response<ResponseBody>, ApiError> {
    let bytes = body.collect(BODY_BYTES_MAX).await?;
    let Move { after } = if bytes.is_empty() { Move::default() } else { parse_body(&bytes)? };
    let done = registry.settle_blobs(after, RUN_MAX).await?;
    let moved = MovedBlobs { blobs: done.blobs, bytes: done.bytes, damaged: done.damaged };
    json(&Moved { moved, after: done.after, complete: done.complete })
}

/// `GET gc/plan?repository=&n=&after=`
pub(super) async fn plan(registry: &Registry, query: &Query) -> Result<Response<ResponseBody>, ApiError> {
    let (n, after) = page(query)?;
    let repository = super::repository(query.get("repository").unwrap_or_default())?;
    let after = after.map(|text| Digest::parse(text).map_err(|error| ApiError::digest(text, error)));
    let planned = registry.plan(&repository, after.transpose()?.as_ref(), n).await?;
    let manifests = planned.into_iter().map(|planned| PlannedManifest {
        repository: repository.clone(),
        digest: planned.digest,
        tags: planned.tags,
        goes_at_ms: planned.goes_at_ms,
        reason: planned.reason,
    });
    let rule = registry.retention(&repository).map(|Retention { repositories, keep }| RetentionRule {
        repositories: repositories.clone(),
        keep_newest: keep.newest,
        keep_pushed_within_ms: keep.pushed_within.map(whole_ms),
        keep_pulled_within_ms: keep.pulled_within.map(whole_ms),
        keep_tags: keep.tags.clone(),
    });
    json(&Plan { rule, manifests: manifests.collect() })
}

/// `POST prune`
pub(super) async fn prune(call: &mut Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let body = call.body.collect(BODY_BYTES_MAX).await?;
    let Prune { repository, keep, older_than_ms, dry_run } = parse_body(&body)?;
    call.require(&repository, Action::Delete)?;
    let keep =
        Keep { newest: keep, pushed_within: older_than_ms.map(Duration::from_millis), ..Keep::default() };
    let pruned = call.registry.prune(&repository, keep, dry_run).await?;
    json(&Pruned { repository, removed: pruned.removed, kept: pruned.kept })
}

/// `DELETE repositories?name=`
pub(super) async fn remove_repository(
    registry: &Registry,
    query: &Query,
) -> Result<Response<ResponseBody>, ApiError> {
    let repository = super::repository(query.get("name").unwrap_or_default())?;
    let removed = registry.delete_repository(&repository, RUN_MAX).await?;
    json(&RemovedRepository {
        repository,
        manifests: removed.manifests,
        blobs: removed.blobs,
        complete: removed.complete,
    })
}

fn whole_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
