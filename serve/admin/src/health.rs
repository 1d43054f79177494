//! Health, readiness and metrics.

use std::time::Duration;

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_common::telemetry::private_labels;
use dockless_registry::access::{Access, Caller};
use dockless_registry::{Reason, Registry};
use dockless_rest::node::{Health, Problem, Readiness};
use dockless_runtime::{BoxFuture, MetricRegistry, Runtime};
use dockless_tls::Certificates;
use http::{HeaderValue, Response, StatusCode, header};
use serde::Serialize;

/// The content type of `MetricRegistry::encode`.
const METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The reason code for a node that is stopping. The registry uses the same.
const STOPPING: &str = "stopping";
/// How long sources are waited for. Readiness probes usually time out after a second, and a source that hangs does not
/// make the node unready.
pub(crate) const SOURCES_MAX: Duration = Duration::from_millis(700);

/// `GET /healthz`: `503` if only a restart helps.
pub fn healthz(registry: &Registry) -> Response<ResponseBody> {
    let (status, body) = match registry.failure() {
        None => (StatusCode::OK, Health::Ok),
        Some(message) => (StatusCode::SERVICE_UNAVAILABLE, Health::Failed { message }),
    };
    probe(status, &body)
}

/// Why the node is not ready for requests; empty if it is.
pub fn reasons<'a>(
    registry: &'a Registry,
    runtime: &'a Runtime,
    draining: bool,
) -> BoxFuture<'a, Result<Vec<Reason>, ApiError>> {
    Box::pin(async move {
        let asked = registry.clone();
        // Checks the disk, which may hang.
        let reasons = runtime.blocking("readiness", move || asked.readiness()).await;
        let mut reasons = reasons.map_err(|lost| ApiError::internal(&lost.to_string()))?;
        if draining && reasons.iter().all(|reason| reason.code != STOPPING) {
            reasons.push(Reason { code: STOPPING, message: "the node is stopping".to_owned() });
        }
        Ok(reasons)
    })
}

/// `GET /readyz`: `503` with reasons if the node is not ready for requests. `for_pulls` ignores what only prevents
/// changes, such as a cluster without a quorum.
pub fn readyz<'a>(
    registry: &'a Registry,
    runtime: &'a Runtime,
    draining: bool,
    for_pulls: bool,
    problems: Vec<Problem>,
) -> BoxFuture<'a, Result<Response<ResponseBody>, ApiError>> {
    Box::pin(async move {
        let mut reasons = reasons(registry, runtime, draining).await?;
        if for_pulls && registry.serves_pulls() {
            reasons.retain(|reason| reason.code == STOPPING);
        }
        let ready = reasons.is_empty();
        let reasons = reasons.into_iter().map(|reason| Problem::new(reason.code, reason.message)).collect();
        let warnings = warnings(registry, problems).await;
        let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let body = Readiness { ready, reasons, warnings };
        Ok(probe(status, &body))
    })
}

/// Problems with the password file and the certificates.
pub fn problems(access: &Access, tls: Option<&Certificates>) -> Vec<Problem> {
    let access = access.problem().map(|problem| Problem::new("access", problem));
    let certificates = tls.into_iter().flat_map(Certificates::problems);
    access.into_iter().chain(certificates.map(|problem| Problem::new("certificate", problem))).collect()
}

/// Problems that the operator should fix although the node is ready: `problems`, and failing sources.
pub fn warnings(registry: &Registry, problems: Vec<Problem>) -> BoxFuture<'_, Vec<Problem>> {
    Box::pin(async move {
        let sources = registry.sources_within(SOURCES_MAX).await;
        let failing = sources.into_iter().filter_map(|source| {
            let (problem, label) = (source.status.problem?, source.traits.label);
            // Most problems name the source already.
            let name = label.rsplit(' ').next().unwrap_or_default();
            let named = if problem.contains(name) { problem } else { format!("{label}: {problem}") };
            Some(Problem::new("source", named))
        });
        let retention = registry.retention_problem().map(|problem| Problem::new("retention", problem));
        let volumes = registry.volumes().into_iter().flat_map(|volumes| volumes.problems());
        let volumes = volumes.map(|problem| Problem::new("volumes", problem));
        problems.into_iter().chain(retention).chain(volumes).chain(failing).collect()
    })
}

/// `GET /metrics`
pub fn metrics(metrics: &MetricRegistry, access: &Access, caller: &Caller) -> Response<ResponseBody> {
    let text = private_labels::hide(&metrics.encode(), access, caller);
    uncached(reply::content(StatusCode::OK, METRICS_TYPE, text.into()))
}

fn probe(status: StatusCode, body: &impl Serialize) -> Response<ResponseBody> {
    uncached(reply::json(status, serde_json::to_vec(body).expect("strings and booleans always serialise")))
}

fn uncached(mut response: Response<ResponseBody>) -> Response<ResponseBody> {
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
