//! The state of the node, and the certificate to trust.

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_oci::ErrorCode;
use dockless_registry::{Quota, SourceKind};
use dockless_tls::Certificates;
use http::{Response, StatusCode};
use serde_json::json;

use super::health::{self, SOURCES_MAX};
use super::{Node, json};

/// `GET status`
pub(super) async fn status(node: &Node<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let reasons = health::reasons(node.registry, node.runtime, node.draining).await?;
    let reasons: Vec<String> = reasons.into_iter().map(|reason| reason.message).collect();
    let warnings = health::warnings(node.registry, health::problems(node.access, node.tls)).await;
    let warnings: Vec<String> = warnings.into_iter().map(|(_, message)| message).collect();
    let upstreams = node.registry.sources_within(SOURCES_MAX).await;
    let upstreams = upstreams.iter().filter(|report| report.traits.kind == SourceKind::Upstream);
    let upstreams = upstreams.map(|report| {
        let status = &report.status;
        json!({
            "name": report.traits.label,
            "description": status.description,
            "problem": status.problem,
            "note": status.note,
        })
    });
    let registry = node.registry.clone();
    // It asks the disk, which may hang.
    let ask = move || (registry.disk(), registry.quotas());
    let (disk, quotas) = node
        .runtime
        .blocking("disk status", ask)
        .await
        .map_err(|lost| ApiError::internal(&lost.to_string()))?;
    let disk = disk.map(|disk| json!({ "free": disk.free, "reserve": disk.reserve }));
    let quota = |one: &dockless_registry::QuotaUse| {
        let Quota { repositories, bytes, each } = &one.quota;
        json!({ "repositories": repositories.as_str(), "each": each, "bytes": bytes, "used": one.used })
    };
    let quotas: Vec<_> = quotas?.iter().map(quota).collect();
    let scrub = node.registry.scrub_status().await?;
    json(&json!({
        "version": node.facts.version,
        "data": node.facts.data,
        "listeners": node.facts.listeners,
        "names": node.facts.names,
        "uptime_ms": u64::try_from(node.uptime.as_millis()).unwrap_or(u64::MAX),
        "ready": reasons.is_empty(),
        "reasons": reasons,
        "warnings": warnings,
        "login": node.access.required(),
        "read_only": node.registry.settings().read_only,
        "connections": node.connections,
        "upstreams": upstreams.collect::<Vec<_>>(),
        "disk": disk,
        "quotas": quotas,
        "scrub": {
            "began_ms": scrub.began_ms,
            "finished_ms": scrub.finished_ms,
            "blobs": scrub.blobs,
            "bytes": scrub.bytes,
            "damaged": scrub.damaged,
        },
    }))
}

/// `POST backup`: writes a snapshot of all names. The caller has access to the data directory and copies the rest.
pub(super) async fn backup(node: &Node<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let directory = node.facts.data.join("backup");
    let volumes = match node.registry.volumes() {
        Some(volumes) => volumes.freeze_all().await?,
        None => dockless_registry::FrozenVolumes::default(),
    };
    let index = node.registry.write_snapshot(directory.clone()).await?;
    let mut answer = json!({ "directory": directory, "snapshot": index });
    if volumes.directory.is_some() {
        answer["volumes"] = json!({ "directory": volumes.directory, "left_out": volumes.left_out });
    }
    json(&answer)
}

/// `GET trust`
pub(super) fn trust(tls: Option<&Certificates>) -> Result<Response<ResponseBody>, ApiError> {
    match tls {
        Some(tls) => json(&tls.trust()),
        None => {
            Err(ApiError::new(StatusCode::NOT_FOUND, ErrorCode::Unsupported, "this node does not use TLS"))
        }
    }
}
