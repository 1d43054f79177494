//! The record of one request, for the access log and the metrics.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::RepositoryName;
use dockless_registry::Caller;
use dockless_runtime::Clock;
use http::{Method, StatusCode, Version};
use tracing::Span;

use crate::connection::activity::ActiveRequest;
use crate::telemetry::audit::AuditLog;
use crate::telemetry::details::Details;
use crate::telemetry::metrics::HttpMetrics;

/// One request and its response. Logged and counted on drop; a request without a response counts as aborted.
pub struct RequestRecord {
    /// Measures the duration.
    pub clock: Arc<dyn Clock>,
    /// Counts the request when it ends.
    pub metrics: Arc<HttpMetrics>,
    /// The monotonic time at which the head was read.
    pub began: Duration,
    /// The method of the request.
    pub method: Method,
    /// The HTTP version.
    pub version: Version,
    /// Path and query without secrets.
    pub target: String,
    /// The value of `X-Request-Id`.
    pub request_id: Arc<str>,
    /// The client's address; empty if nothing is logged.
    pub peer: String,
    /// Shortened; empty if nothing is logged.
    pub user_agent: String,
    /// The kind of route, a label of the metrics.
    pub route: &'static str,
    /// The user; `-` without a login.
    pub subject: String,
    /// The user's share of the limits; `None` without a login.
    pub account: Option<dockless_runtime::pool::Consumer>,
    /// The user of a login in a form, until it is accepted.
    pub claimed: Option<String>,
    /// The id of the personal token or robot's token behind the request.
    pub token: Option<String>,
    /// What the request is about, where its target does not say so.
    pub details: Option<Details>,
    /// The form or JSON body of the console or the REST API, once it was read.
    pub body: Option<Arc<OnceLock<Bytes>>>,
    /// Is told if the request ends without a response.
    pub audit: Option<AuditLog>,
    /// The repository that the target names, or that of a bucket.
    pub repository: Option<RepositoryName>,
    /// The organisation that the target names.
    pub organisation: Option<String>,
    /// `None` until the response begins.
    pub status: Option<StatusCode>,
    /// Bytes of the request body that were read.
    pub received: u64,
    /// Bytes of the response body that were sent.
    pub sent: u64,
    /// Bytes of the response body that are left.
    pub remaining: u64,
    /// Marks the request as in progress on its connection.
    pub active: Option<ActiveRequest>,
    /// For an OpenTelemetry collector.
    pub span: Span,
}

impl RequestRecord {
    /// Whether the access log is enabled. If not, its texts need not be built.
    pub fn is_logged() -> bool {
        tracing::enabled!(target: "access", tracing::Level::INFO)
    }

    /// The details of the request, as far as it was read.
    pub(super) fn known_details(&self) -> Option<Details> {
        match self.body.as_ref().and_then(|body| body.get()) {
            Some(body) if self.route == "page" => Details::of_form(body),
            Some(body) => Details::of_json(body),
            None => self.details.clone(),
        }
    }

    /// Notes who sent the request.
    pub fn identify(&mut self, caller: &Caller) {
        self.subject = caller.subject().to_owned();
        self.account = caller.user().map(|_| caller.consumer());
        caller.user().into_iter().for_each(dockless_registry::Actor::identify);
        self.token = caller.login_token().map(str::to_owned);
    }

    /// The response begins with `status`; `remaining` bytes of its body follow.
    pub fn response_began(&mut self, status: StatusCode, remaining: u64) {
        self.status = Some(status);
        self.remaining = remaining;
        if let Some(active) = &mut self.active {
            active.response_began();
        }
    }

    /// Bytes of the body were sent, and `remaining` follow.
    pub fn sent(&mut self, bytes: usize, remaining: u64) {
        self.sent += bytes as u64;
        self.remaining = remaining;
        self.metrics.sent(bytes);
        if let Some(active) = &self.active {
            active.made_progress();
        }
    }
}

impl Drop for RequestRecord {
    fn drop(&mut self) {
        let took = self.clock.monotonic().saturating_sub(self.began);
        let whole = self.status.is_some() && self.remaining == 0;
        // nginx's code for a client that disconnected before the response. Only logged, never sent.
        let status = self.status.or(StatusCode::from_u16(499).ok()).unwrap_or(StatusCode::BAD_REQUEST);
        self.metrics.ended(&self.method, self.route, status, took, whole);
        if let (Some(audit), None) = (&self.audit, self.status) {
            audit.write_interrupted(self, status);
        }
        finish_span(self, status.as_u16(), whole);
        // Members query each other several times per pull. At `info` they would hide the clients.
        macro_rules! log {
            ($level:expr) => {
                tracing::event!(
                    target: "access",
                    $level,
                    method = %self.method,
                    path = %self.target,
                    status = status.as_u16(),
                    sent = self.sent,
                    received = self.received,
                    took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX),
                    peer = %self.peer,
                    subject = %self.subject,
                    request_id = %self.request_id,
                    user_agent = %self.user_agent,
                    version = ?self.version,
                    whole,
                )
            };
        }
        if self.route == "member" { log!(tracing::Level::DEBUG) } else { log!(tracing::Level::INFO) }
    }
}

/// Adds the result of the request to its span. The span ends when the record is dropped.
fn finish_span(record: &RequestRecord, status: u16, whole: bool) {
    let span = &record.span;
    if span.is_disabled() {
        return;
    }
    span.record("http.route", record.route);
    span.record("http.response.status_code", status);
    span.record("http.request.body.size", record.received);
    span.record("http.response.body.size", record.sent);
    if let Some(repository) = &record.repository {
        span.record("repository", repository.as_str());
    }
    span.record("user", &record.subject);
    span.record("request_id", &*record.request_id);
    if status >= 500 || !whole {
        span.record("otel.status_code", "ERROR");
    }
}
