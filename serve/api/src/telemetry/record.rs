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
use crate::telemetry::trace;

/// One request and its response. Logged and counted on drop; a request without a response counts as aborted.
pub(crate) struct RequestRecord {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metrics: Arc<HttpMetrics>,
    pub(crate) began: Duration,
    pub(crate) method: Method,
    pub(crate) version: Version,
    /// Path and query without secrets.
    pub(crate) target: String,
    pub(crate) request_id: Arc<str>,
    pub(crate) peer: String,
    pub(crate) user_agent: String,
    pub(crate) route: &'static str,
    pub(crate) subject: String,
    /// The user of a login in a form, until it is accepted.
    pub(crate) claimed: Option<String>,
    /// The id of the personal token or robot's token behind the request.
    pub(crate) token: Option<String>,
    /// What the request is about, where its target does not say so.
    pub(crate) details: Option<Details>,
    /// The form or JSON body of the console or the REST API, once it was read.
    pub(crate) body: Option<Arc<OnceLock<Bytes>>>,
    /// Is told if the request ends without a response.
    pub(crate) audit: Option<AuditLog>,
    /// The repository in the path of a request below `/v2`, or that of a bucket.
    pub(crate) repository: Option<RepositoryName>,
    pub(crate) status: Option<StatusCode>,
    pub(crate) received: u64,
    pub(crate) sent: u64,
    pub(crate) remaining: u64,
    /// Marks the request as in progress on its connection.
    pub(crate) active: Option<ActiveRequest>,
    /// For an OpenTelemetry collector.
    pub(crate) span: Span,
}

impl RequestRecord {
    /// Whether the access log is enabled. If not, its texts need not be built.
    pub(crate) fn is_logged() -> bool {
        tracing::enabled!(target: "access", tracing::Level::INFO)
    }

    /// Notes who sent the request.
    pub(crate) fn identify(&mut self, caller: &Caller) {
        self.subject = caller.subject().to_owned();
        self.token = caller.login_token().map(str::to_owned);
    }

    /// The response begins with `status`; `remaining` bytes of its body follow.
    pub(crate) fn response_began(&mut self, status: StatusCode, remaining: u64) {
        self.status = Some(status);
        self.remaining = remaining;
        if let Some(active) = &mut self.active {
            active.response_began();
        }
    }

    /// Bytes of the body were sent, and `remaining` follow.
    pub(crate) fn sent(&mut self, bytes: usize, remaining: u64) {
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
        trace::finish(self, status.as_u16(), whole);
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
