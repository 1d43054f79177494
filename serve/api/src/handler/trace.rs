//! The span of a request, for an OpenTelemetry collector. Names as in the semantic conventions for HTTP.

use dockless_common::telemetry::{ContinueTrace, target};
use dockless_runtime::TRACES;
use dockless_v2 as v2;
use http::request::Parts;
use tracing::Span;
use tracing::field::Empty;

/// Opens the span; a disabled one if no collector is configured.
pub(super) fn open(parts: &Parts, continue_trace: Option<ContinueTrace>) -> Span {
    let span = tracing::info_span!(
        target: TRACES,
        parent: None,
        "request",
        otel.name = %name(parts),
        otel.kind = "server",
        otel.status_code = Empty,
        http.request.method = %parts.method,
        http.target = %target::logged(&parts.uri),
        http.route = Empty,
        http.response.status_code = Empty,
        http.request.body.size = Empty,
        http.response.body.size = Empty,
        repository = Empty,
        user = Empty,
        request_id = Empty,
    );
    if !span.is_disabled()
        && let Some(continue_trace) = continue_trace
    {
        continue_trace(&span, &parts.headers);
    }
    span
}

/// The name of the span, which cannot change later: the method, and for `/v2` the kind of route.
fn name(parts: &Parts) -> String {
    match v2::endpoint(parts.uri.path()) {
        Ok(endpoint) => format!("{} {}", parts.method, v2::route(&endpoint)),
        Err(_) => parts.method.to_string(),
    }
}
