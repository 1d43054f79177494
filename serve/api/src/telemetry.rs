//! The access log, the audit log, traces and the metrics.

pub(crate) mod audit;
pub(crate) mod details;
pub(crate) mod metrics;
pub(crate) mod private_labels;
pub(crate) mod record;
pub(crate) mod target;
pub(crate) mod trace;

use audit::AuditLog;
use trace::ContinueTrace;

/// What is reported of requests beside the access log and the metrics. By default nothing.
#[derive(Clone, Debug, Default)]
pub struct Telemetry {
    /// Receives changes and refused attempts.
    pub audit: Option<AuditLog>,
    /// Connects requests with the traces of clients.
    pub continue_trace: Option<ContinueTrace>,
}
