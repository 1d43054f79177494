//! The metrics of the HTTP server. No label value depends on the content of the registry.

use std::time::Duration;

use dockless_runtime::MetricRegistry;
use dockless_runtime::metric::{Counter, Family, Gauge, Histogram, exponential_buckets};
use http::{Method, StatusCode};

/// Labels as pairs. Their values come from fixed lists.
type Labels<const N: usize> = [(&'static str, &'static str); N];

/// The metrics of the HTTP server.
#[derive(Clone, Debug)]
pub struct HttpMetrics {
    requests: Family<Labels<3>, Counter>,
    durations: Family<Labels<1>, Histogram, fn() -> Histogram>,
    in_progress: Gauge,
    received: Counter,
    sent: Counter,
    aborted: Counter,
    /// Connections that are open now.
    pub connections: Gauge,
    /// Connections accepted so far.
    pub accepted: Counter,
    /// How often accepting connections was paused because of a limit.
    pub pauses: Counter,
    /// Failed TLS handshakes.
    pub handshakes_failed: Counter,
}

/// 1 ms to 65 s in steps of four: the handler is fast, but a body takes as long as its client.
fn duration_buckets() -> Histogram {
    Histogram::new(exponential_buckets(0.001, 4.0, 9))
}

impl HttpMetrics {
    /// Registers all metrics.
    pub fn register(registry: &MetricRegistry) -> Self {
        let metrics = Self {
            requests: Family::default(),
            durations: Family::new_with_constructor(duration_buckets),
            in_progress: Gauge::default(),
            received: Counter::default(),
            sent: Counter::default(),
            aborted: Counter::default(),
            connections: Gauge::default(),
            accepted: Counter::default(),
            pauses: Counter::default(),
            handshakes_failed: Counter::default(),
        };
        let m = metrics.clone();
        registry.register(
            "http_requests",
            "Requests answered, by method, kind of route and status",
            m.requests,
        );
        registry.register(
            "http_request_duration_seconds",
            "Time from the request head to the end of the response",
            m.durations,
        );
        registry.register("http_requests_in_progress", "Requests in progress", m.in_progress);
        registry.register("http_received_bytes", "Bytes of request bodies", m.received);
        registry.register("http_sent_bytes", "Bytes of response bodies", m.sent);
        registry.register("http_answers_aborted", "Responses that were not sent completely", m.aborted);
        registry.register("http_connections", "Connections open", m.connections);
        registry.register("http_connections_accepted", "Connections accepted", m.accepted);
        registry.register(
            "http_accept_pauses",
            "How often accepting connections was paused because of a limit",
            m.pauses,
        );
        registry.register("http_tls_handshakes_failed", "TLS handshakes that failed", m.handshakes_failed);
        metrics
    }

    /// A request began.
    pub fn began(&self) {
        self.in_progress.inc();
    }

    /// Bytes of a request body arrived.
    pub fn received(&self, bytes: usize) {
        self.received.inc_by(bytes as u64);
    }

    /// Bytes of a response body were sent.
    pub fn sent(&self, bytes: usize) {
        self.sent.inc_by(bytes as u64);
    }

    /// A request ended.
    pub fn ended(
        &self,
        method: &Method,
        route: &'static str,
        status: StatusCode,
        took: Duration,
        whole: bool,
    ) {
        self.in_progress.dec();
        let labels = [("method", method_label(method)), ("route", route), ("status", status_label(status))];
        self.requests.get_or_create(&labels).inc();
        self.durations.get_or_create(&[("route", route)]).observe(took.as_secs_f64());
        if !whole {
            self.aborted.inc();
        }
    }
}

/// The method, from a fixed list.
fn method_label(method: &Method) -> &'static str {
    const KNOWN: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];
    KNOWN.into_iter().find(|known| *known == method.as_str()).unwrap_or("other")
}

/// The status, from a fixed list.
fn status_label(status: StatusCode) -> &'static str {
    const KNOWN: [(u16, &str); 27] = [
        (200, "200"),
        (201, "201"),
        (202, "202"),
        (204, "204"),
        (206, "206"),
        (304, "304"),
        (307, "307"),
        (400, "400"),
        (401, "401"),
        (403, "403"),
        (404, "404"),
        (405, "405"),
        (408, "408"),
        (409, "409"),
        (411, "411"),
        (412, "412"),
        (413, "413"),
        (414, "414"),
        (415, "415"),
        (416, "416"),
        (421, "421"),
        (429, "429"),
        (431, "431"),
        (500, "500"),
        (501, "501"),
        (503, "503"),
        (507, "507"),
    ];
    KNOWN.iter().find(|(code, _)| *code == status.as_u16()).map_or("other", |(_, label)| label)
}
