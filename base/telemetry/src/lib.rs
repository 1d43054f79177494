//! Sends traces of requests to an OpenTelemetry collector, by OTLP over HTTP.
//!
//! Other crates only create spans of `tracing` with the target [`TRACES`]. Without a [`Tracer`] these are disabled and
//! cost a comparison each.

use std::time::Duration;

use dockless_http::ClientOptions;
use http::HeaderMap;
use opentelemetry::KeyValue;
use opentelemetry::propagation::TextMapPropagator as _;
use opentelemetry::trace::{TraceContextExt as _, TracerProvider as _};
use opentelemetry_http::HeaderExtractor;
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::SdkTracerProvider;
use reqwest::redirect::Policy;
use tracing::{Level, Span};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::registry::LookupSpan;

pub use dockless_runtime::TRACES;

/// The path below the collector's address (OTLP/HTTP).
const PATH: &str = "/v1/traces";

/// The default time limit of OTLP.
const EXPORT_MAX: Duration = Duration::from_secs(10);

/// How long the last spans may take at the end of the process.
const STOP_MAX: Duration = Duration::from_secs(5);

/// The collector's address cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot send traces to {endpoint}: {reason}")]
pub struct TracerError {
    endpoint: String,
    reason: String,
}

/// Collects spans and sends them in batches, from a thread of its own. When the collector does not keep up, spans are
/// dropped.
#[derive(Debug)]
pub struct Tracer(SdkTracerProvider);

impl Tracer {
    /// Sends to the collector at `endpoint`, such as `http://127.0.0.1:4318`. Must not be called within a task.
    ///
    /// # Errors
    /// If `endpoint` is not a URL.
    pub fn new(
        endpoint: &str,
        version: &'static str,
        environment: &[(String, String)],
    ) -> Result<Self, TracerError> {
        let url = format!("{}{PATH}", endpoint.trim_end_matches('/'));
        let failed = |error: &dyn std::error::Error| TracerError {
            endpoint: endpoint.to_owned(),
            reason: error.to_string(),
        };
        let client = dockless_http::client(ClientOptions::default()).map_err(|error| failed(&error))?;
        let client = reqwest::blocking::ClientBuilder::from(client.redirect(Policy::default()));
        let client = client.timeout(export_timeout(environment)).build().map_err(|error| failed(&error))?;
        let exporter = SpanExporter::builder().with_http().with_http_client(client).with_endpoint(url);
        let exporter = exporter.build().map_err(|error| failed(&error))?;
        let facts = Resource::builder().with_service_name("dockless");
        let facts = facts.with_attribute(KeyValue::new("service.version", version)).build();
        Ok(Self(SdkTracerProvider::builder().with_batch_exporter(exporter).with_resource(facts).build()))
    }

    /// Receives the spans of the process.
    pub fn layer<S>(&self) -> impl Layer<S> + Send + Sync + use<S>
    where
        S: tracing::Subscriber + for<'a> LookupSpan<'a> + Send + Sync,
    {
        let layer = tracing_opentelemetry::layer().with_tracer(self.0.tracer("dockless"));
        let layer = layer.with_location(false).with_threads(false).with_tracked_inactivity(false);
        layer.with_target(false).with_filter(Targets::new().with_target(TRACES, Level::INFO))
    }

    /// Sends what is left. Blocks for at most five seconds.
    pub fn stop(&self) {
        if let Err(error) = self.0.shutdown_with_timeout(STOP_MAX) {
            tracing::warn!(%error, "cannot send the last traces to the collector; they are lost");
        }
    }
}

/// The time limit for sending a batch. The exporter applies these variables only to a client of its own.
fn export_timeout(environment: &[(String, String)]) -> Duration {
    let read = |name: &str| environment.iter().find(|(key, _)| key == name)?.1.parse().ok();
    let milliseconds =
        read("OTEL_EXPORTER_OTLP_TRACES_TIMEOUT").or_else(|| read("OTEL_EXPORTER_OTLP_TIMEOUT"));
    milliseconds.map_or(EXPORT_MAX, Duration::from_millis)
}

/// Makes `span` a part of the client's trace, if the headers name one (`traceparent`, W3C Trace Context).
pub fn continue_trace(span: &Span, headers: &HeaderMap) {
    let context = TraceContextPropagator::new().extract(&HeaderExtractor(headers));
    if context.has_active_span() {
        // The only error is that nobody receives the span.
        let _ = span.set_parent(context);
    }
}
