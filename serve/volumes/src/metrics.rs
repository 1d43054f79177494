//! The metrics of mounted volumes.

use dockless_runtime::MetricRegistry;
use dockless_runtime::metric::{Counter, Gauge};

#[derive(Clone)]
pub(crate) struct Metrics {
    pub(crate) attached: Gauge,
    pub(crate) read_bytes: Counter,
    pub(crate) errors: Counter,
}

impl Metrics {
    pub(crate) fn register(registry: &MetricRegistry) -> Self {
        let metrics =
            Self { attached: Gauge::default(), read_bytes: Counter::default(), errors: Counter::default() };
        let Self { attached, read_bytes, errors } = metrics.clone();
        registry.register("volumes_attached", "Volumes whose file system runs on this node", attached);
        registry.register("volume_read_bytes", "Bytes that the kernel has read from volumes", read_bytes);
        registry.register("volume_io_errors", "Reads, writes and syncs of volumes that failed", errors);
        metrics
    }
}
