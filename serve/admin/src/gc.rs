//! Garbage collection and its plan, pruning, and deleting repositories.

use std::collections::BTreeMap;
use std::time::Duration;

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_common::telemetry::audit::{Concerns, Preview};
use dockless_oci::Digest;
use dockless_registry::access::Action;
use dockless_registry::gc::retention::Keep;
use dockless_registry::gc::{Cursor, Wait};
use dockless_registry::{Error, Registry};
use dockless_rest::operations as op;
use dockless_rest::repositories::RemovedRepository;
use dockless_rest::rules::RetentionRule;
use dockless_rest::storage::{
    Collect, Collected, Deleted, Freed, Plan, PlannedManifest, Prune, Pruned, Unused,
};
use http::Response;

use super::{json, page, parse_body, read};

/// How long one request collects: shorter than proxies wait. The next one goes on.
pub(super) const RUN_MAX: Duration = Duration::from_secs(20);

/// `GET gc`
pub(super) async fn outlook(registry: &Registry) -> Result<Response<ResponseBody>, ApiError> {
    let space = registry.collector().space().await?;
    let freed = space.bytes.iter().map(|(&at_ms, &bytes)| Freed { at_ms, bytes }).collect();
    json::<op::ShowUnused>(&Unused { bytes: space.bytes.values().sum(), files: space.files, freed })
}

/// `POST gc`
pub(super) async fn collect(call: &mut Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let request = read::<op::Collect>(call).await?;
    json::<op::Collect>(&run(call.registry, request).await?)
}

/// Collects garbage for some seconds.
pub async fn run(registry: &Registry, run: Collect) -> Result<Collected, ApiError> {
    let cursor: Cursor = run.after.map(|after| parse_body(after.as_bytes())).transpose()?.unwrap_or_default();
    let wait = if run.now { Wait::None } else { Wait::Full };
    let collected = registry.collector().collect_and_pack(cursor, wait, RUN_MAX).await;
    let (done, cursor) =
        collected.map_err(|error| match (error, registry.collector().deletion_problem()) {
            (Error::Internal(_), Some(problem)) => {
                Error::Unavailable(format!("garbage collection cannot delete unused blobs: {problem}"))
            }
            (error, _) => error,
        })?;
    let after = serde_json::to_string(&cursor).ok().filter(|_| !done.complete);
    let mut deleted = Deleted {
        tags: done.tags,
        manifests: done.manifests,
        blobs: done.blobs,
        files: done.files,
        bytes: done.bytes,
        packed: super::stored::packed_layers(done.packed),
    };
    if run.old_registry && done.complete {
        let swept = registry.deleter().sweep_old_registry().await?;
        deleted.files += swept.files;
        deleted.bytes += swept.bytes;
    }
    Ok(Collected {
        deleted,
        complete: done.complete,
        after,
        warning: registry.retention().retention_problem(),
    })
}

/// `GET gc/plan?repository=&n=&after=`
pub(super) async fn plan(registry: &Registry, query: &Query) -> Result<Response<ResponseBody>, ApiError> {
    let (n, after) = page(query)?;
    let repository = super::repository(query.get("repository").unwrap_or_default())?;
    let after = after.map(|text| Digest::parse(text).map_err(|error| ApiError::digest(text, error)));
    let planned = registry.collector().plan(&repository, after.transpose()?.as_ref(), n).await?;
    let manifests = planned.into_iter().map(|planned| PlannedManifest {
        repository: repository.clone(),
        digest: planned.digest,
        tags: planned.tags,
        expired_tags: planned.expired_tags,
        goes_at_ms: planned.goes_at_ms,
        reason: planned.reason,
    });
    let rule = registry.retention().rule_of(&repository).as_ref().map(RetentionRule::from);
    let rules_for_tags =
        registry.retention().rules_of(&repository).for_some_tags().map(RetentionRule::from).collect();
    json::<op::PlanCollection>(&Plan { rule, rules_for_tags, manifests: manifests.collect() })
}

/// `POST prune`
pub(super) async fn prune(call: &mut Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let Prune { repository, keep, older_than_ms, untagged_ms, dry_run } = read::<op::Prune>(call).await?;
    call.require(&repository, Action::Delete)?;
    let mut answer = Pruned {
        repository,
        removed: Vec::new(),
        kept: 0,
        running: BTreeMap::new(),
        untagged: Vec::new(),
        bytes: 0,
    };
    let (registry, repository) = (call.registry, &answer.repository);
    if keep.is_some() || older_than_ms.is_some() || untagged_ms.is_none() {
        let pushed_within = older_than_ms.map(Duration::from_millis);
        let keep = Keep { newest: keep.unwrap_or(0), pushed_within, ..Keep::default() };
        let pruned = registry.retention().prune(repository, keep, dry_run).await?;
        (answer.removed, answer.kept) = (pruned.removed, pruned.kept);
        answer.running = pruned.running.into_iter().collect();
    } else {
        answer.kept = registry.contents().repository(repository).await?.complete()?.0.tag_count()?;
    }
    if let Some(unused_for) = untagged_ms.map(Duration::from_millis) {
        (answer.untagged, answer.bytes) =
            registry.retention().prune_untagged(repository, unused_for, dry_run).await?;
    }
    Ok(Concerns::repository(Preview::mark(json::<op::Prune>(&answer)?, dry_run), answer.repository.as_str()))
}

/// `DELETE repositories?name=`
pub(super) async fn remove_repository(
    registry: &Registry,
    query: &Query,
) -> Result<Response<ResponseBody>, ApiError> {
    let repository = super::repository(query.get("name").unwrap_or_default())?;
    let removed =
        registry.deleter().forced(super::is_forced(query)).delete_repository(&repository, RUN_MAX).await?;
    json::<op::DeleteRepository>(&RemovedRepository {
        repository,
        manifests: removed.manifests,
        blobs: removed.blobs,
        complete: removed.complete,
    })
}
