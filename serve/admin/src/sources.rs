//! The state of the container engines.

use std::time::Duration;

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_registry::{Registry, SourceKind, SourceReport};
use http::Response;
use serde::Serialize;
use serde_json::json;

use super::json;

/// One engine.
#[derive(Serialize)]
struct EngineRow<'a> {
    label: &'a str,
    description: &'a str,
    /// Whether it answered last time and is in use.
    answers: bool,
    images: Option<u64>,
    problem: Option<&'a str>,
    note: Option<&'a str>,
    /// Consecutive failures.
    failures: u32,
    last_problem: Option<&'a str>,
    /// Whether it is paused after repeated failures.
    rests: bool,
    /// The 95th percentile of its latest response times.
    answers_within_ms: Option<f64>,
}

/// `GET engines`. Asks each engine and waits for some seconds at most.
pub(super) async fn engines(registry: &Registry) -> Result<Response<ResponseBody>, ApiError> {
    let reports = registry.sources().await;
    let engines = reports.iter().filter(|report| report.traits.kind == SourceKind::Engine);
    json(&json!({ "engines": engines.map(engine_row).collect::<Vec<_>>() }))
}

fn engine_row(report: &SourceReport) -> EngineRow<'_> {
    EngineRow {
        label: &report.traits.label,
        description: &report.status.description,
        answers: report.status.problem.is_none() && !report.rests,
        images: report.status.images,
        problem: report.status.problem.as_deref(),
        note: report.status.note.as_deref(),
        failures: report.failures,
        last_problem: report.last_problem.as_deref(),
        rests: report.rests,
        answers_within_ms: report.answers_within.map(milliseconds),
    }
}

/// A duration in milliseconds, rounded to microseconds.
pub(super) fn milliseconds(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e6).round() / 1e3
}
