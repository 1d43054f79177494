//! The state of the container engines.

use std::time::Duration;

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_registry::{Registry, SourceKind, SourceReport};
use dockless_rest::node::{Engine, Engines};
use dockless_rest::operations as op;
use http::Response;

use super::json;

/// `GET engines`. Asks each engine and waits for some seconds at most.
pub(super) async fn engines(registry: &Registry) -> Result<Response<ResponseBody>, ApiError> {
    let reports = registry.sources().await;
    let engines = reports.into_iter().filter(|report| report.traits.kind == SourceKind::Engine);
    json::<op::ListEngines>(&Engines { engines: engines.map(engine).collect() })
}

fn engine(report: SourceReport) -> Engine {
    Engine {
        label: report.traits.label,
        description: report.status.description,
        answers: report.status.problem.is_none() && !report.rests,
        images: report.status.images,
        problem: report.status.problem,
        note: report.status.note,
        failures: report.failures,
        last_problem: report.last_problem,
        backs_off: report.rests,
        answers_within_ms: report.answers_within.map(milliseconds),
    }
}

/// A duration in milliseconds, rounded to microseconds.
pub(super) fn milliseconds(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e6).round() / 1e3
}
