//! Metrics of volumes.

use std::sync::{Arc, Weak};

use dockless_runtime::MetricRegistry;
use dockless_runtime::metric::Gauge;
use dockless_runtime::metric::collector::Collector;
use dockless_runtime::metric::encoding::{DescriptorEncoder, EncodeMetric as _};

use crate::device::OpenVolumes;
use crate::engine::Engine;
use crate::storage::{Counters, Storage};

impl Engine {
    /// Registers the metrics of volumes.
    pub fn register(&self, metrics: &MetricRegistry) {
        let Counters { written_bytes, compacted_bytes, fetched_bytes, sync_seconds } = &self.storage.counters;
        metrics.register(
            "volume_written_bytes",
            "Bytes that were written to volumes on this node",
            written_bytes.clone(),
        );
        metrics.register(
            "volume_compacted_bytes",
            "Bytes of the chunks and packs that compaction made",
            compacted_bytes.clone(),
        );
        metrics.register(
            "volume_fetched_bytes",
            "Bytes of volumes that were copied from other members",
            fetched_bytes.clone(),
        );
        metrics.register(
            "volume_sync_seconds",
            "The time until a sync of a volume was durable",
            sync_seconds.clone(),
        );
        metrics.register_collector(Box::new(Totals {
            storage: Arc::downgrade(&self.storage),
            devices: Arc::downgrade(&self.devices),
        }));
    }
}

/// Computes gauges from the catalog (the list of volumes) and the open volumes whenever the metrics are requested.
#[derive(Debug)]
struct Totals {
    storage: Weak<Storage>,
    devices: Weak<OpenVolumes>,
}

impl Collector for Totals {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let Some(storage) = self.storage.upgrade() else { return Ok(()) };
        let Some(devices) = self.devices.upgrade() else { return Ok(()) };
        let sizes: Vec<_> = storage
            .state
            .borrow()
            .catalog()
            .volumes
            .values()
            .map(|entry| (entry.volume.size, entry.base.root.used))
            .collect();
        let devices = devices.all();
        for (name, help, value) in [
            ("volumes", "Volumes", sizes.len() as u64),
            (
                "volumes_held",
                "Volumes that this node writes",
                devices.iter().filter(|device| device.is_in_use()).count() as u64,
            ),
            ("volume_size_bytes", "The sizes of all volumes", sizes.iter().map(|(size, _)| size).sum()),
            (
                "volume_used_bytes",
                "Bytes of the chunks of all volumes",
                sizes.iter().map(|(_, used)| used).sum(),
            ),
            (
                "volume_lacking_chunks",
                "Chunks of volumes that are missing or damaged on this node",
                storage.lacking.lock().by_volume.values().sum(),
            ),
            (
                "volume_log_bytes",
                "Bytes in the logs of this node that are not compacted",
                devices.iter().map(|device| device.log_status().bytes).sum(),
            ),
        ] {
            let gauge: Gauge = Gauge::default();
            gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        Ok(())
    }
}
