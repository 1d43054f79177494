//! The state of the node, and the certificate to trust.

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_oci::ErrorCode;
use dockless_registry::{QuotaUse, ScrubStatus, SourceKind};
use dockless_rest::node::{DiskStatus, QuotaStatus, ScrubProgress, Status, UpstreamStatus};
use dockless_rest::operations as op;
use dockless_runtime::Impact;
use dockless_tls::Certificates;
use http::{Response, StatusCode};

use super::problems::{self, Engines, Reader, SOURCES_MAX, described};
use super::{Node, json, nodes};

/// `GET status`
pub(super) async fn status(node: &Node<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let ScrubStatus { began_ms, finished_ms, blobs, bytes, damaged, .. } =
        node.registry.stored().scrub_status().await?;
    let problems = problems::check(node, Engines::Asked).await?;
    let messages = |is_warning: bool| -> Vec<String> {
        let some = problems.iter().filter(|problem| (problem.kind.impact == Impact::Warning) == is_warning);
        some.map(|problem| problem.message.clone()).collect()
    };
    let (reasons, warnings) = (messages(false), messages(true));
    let upstreams = node.registry.sources_within(SOURCES_MAX, &|kind| kind == SourceKind::Upstream).await;
    let upstreams = upstreams
        .into_iter()
        .map(|report| UpstreamStatus {
            name: report.traits.label,
            description: report.status.description,
            problem: report.status.problem,
            note: report.status.note,
        })
        .collect();
    let registry = node.registry.clone();
    // It asks the disk, which may hang.
    let ask = move || (registry.disk(), registry.quotas());
    let (disk, quotas) = node
        .runtime
        .blocking("disk status", ask)
        .await
        .map_err(|lost| ApiError::internal(&lost.to_string()))?;
    let quota = |QuotaUse { quota, used }| QuotaStatus {
        repositories: quota.name(),
        each: quota.each,
        bytes: quota.bytes,
        used,
        only_this_node: node.registry.contents().is_distributed(),
    };
    let quotas = quotas?.into_iter().map(quota).collect();
    json::<op::ShowStatus>(&Status {
        version: node.facts.version.clone(),
        commit: node.facts.commit.clone(),
        data: node.facts.data.clone(),
        listeners: node.facts.listeners.clone(),
        names: node.facts.names.clone(),
        uptime_ms: u64::try_from(node.uptime.as_millis()).unwrap_or(u64::MAX),
        ready: reasons.is_empty(),
        reasons,
        warnings,
        problems: problems.iter().map(|problem| described(problem, Reader::Operator)).collect(),
        login: match node.agent {
            Some(agent) => agent.needs_login().await,
            None => node.access.required(),
        },
        read_only: node.registry.settings().storage.read_only,
        connections: node.connections,
        upstreams,
        replication: node.settings.map(|settings| settings.replication()).unwrap_or_default(),
        disk: disk.map(|disk| DiskStatus { free: disk.free, reserve: disk.reserve }),
        quotas,
        scrub: ScrubProgress { began_ms, finished_ms, blobs, bytes, damaged },
        last_backup_ms: node.registry.stored().backup_times().ok().and_then(|times| times.last_ms),
        jobs: super::jobs::list(node.runtime).jobs,
        guest: nodes::get(node, op::ShowGuest::at()).await,
        received: node.agent.map(|agent| agent.received()),
    })
}

/// `GET trust`
pub(super) fn trust(tls: Option<&Certificates>) -> Result<Response<ResponseBody>, ApiError> {
    match tls {
        Some(tls) => json::<op::ShowTrust>(&tls.trust()),
        None => {
            Err(ApiError::new(StatusCode::NOT_FOUND, ErrorCode::Unsupported, "this node does not use TLS"))
        }
    }
}
