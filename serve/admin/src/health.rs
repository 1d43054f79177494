//! Health, readiness and metrics.

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_common::telemetry::private_labels;
use dockless_registry::Registry;
use dockless_registry::access::{Access, Caller};
use dockless_rest::node::{Health, Readiness};
use dockless_runtime::{BoxFuture, Impact, MetricRegistry, Problem};
use http::{HeaderValue, Response, StatusCode, header};
use serde::Serialize;

use super::Node;
use super::problems::{self, Engines, Reader, described};

/// The content type of `MetricRegistry::encode`.
const METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// `GET /healthz`: `503` if only a restart helps.
pub fn healthz(registry: &Registry) -> Response<ResponseBody> {
    let (status, body) = match registry.failure() {
        None => (StatusCode::OK, Health::Ok),
        Some(message) => (StatusCode::SERVICE_UNAVAILABLE, Health::Failed { message }),
    };
    probe(status, &body)
}

/// `GET /readyz`: the problems of the node, with `503` if one keeps it from handling requests. `for_pulls` ignores what
/// only prevents changes, such as a cluster without a quorum.
pub fn readyz<'a>(
    node: &'a Node<'_>,
    for_pulls: bool,
    is_for_operator: bool,
) -> BoxFuture<'a, Result<Response<ResponseBody>, ApiError>> {
    Box::pin(async move {
        let unready_from = if for_pulls { Impact::Pulls } else { Impact::Changes };
        let reader = match node.access.required() {
            _ if is_for_operator => Reader::Operator,
            true => Reader::Stranger,
            false => Reader::User,
        };
        let problems = problems::check(node, Engines::Asked).await?;
        let (reasons, warnings) = problems.iter().partition(|problem| problem.kind.impact >= unready_from);
        let [reasons, warnings] = [reasons, warnings].map(|problems: Vec<&Problem>| -> Vec<_> {
            problems.into_iter().map(|problem| described(problem, reader)).collect()
        });
        let ready = reasons.is_empty();
        let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        Ok(probe(status, &Readiness { ready, reasons, warnings }))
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
