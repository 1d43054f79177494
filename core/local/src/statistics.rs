//! Metrics of the registry. All labels have a fixed set of values, so the number of time series does not grow with the
//! stored content.

use std::sync::Arc;

use dockless_meta::ledger::Ledger;
use dockless_runtime::MetricRegistry;
use dockless_runtime::metric::collector::Collector;
use dockless_runtime::metric::encoding::{DescriptorEncoder, EncodeMetric as _};
use dockless_runtime::metric::{Counter, Family, Gauge};

/// Counters with one label that has a few fixed values.
type Counted = Family<[(&'static str, &'static str); 1], Counter>;

/// The counters of a registry. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Statistics {
    pulled: Counted,
    pushed: Counted,
    deleted: Counted,
    uploads: Counted,
    mounts: Counted,
    cache: Counted,
    /// The manifests, blobs and files that garbage collection has removed.
    collected: Counted,
    policy_violations: Counted,
    freed_bytes: Counter,
    pub references_missing: Counter,
    pub(crate) blobs_missing: Counter,
}

/// The kind of content that was pulled, pushed or deleted.
#[derive(Clone, Copy, Debug)]
pub enum Content {
    Manifest,
    Tag,
    Blob,
}

/// An event of an upload.
#[derive(Clone, Copy, Debug)]
pub(crate) enum UploadStep {
    Begun,
    Finished,
    Mismatched,
    Cancelled,
    Expired,
}

impl Statistics {
    pub(crate) fn register(&self, metrics: &MetricRegistry) {
        metrics.register("pulled", "Manifests and blobs asked for and found", self.pulled.clone());
        metrics.register("pushed", "Manifests, tags and blobs accepted", self.pushed.clone());
        metrics.register("deleted", "Manifests, tags and blobs deleted on request", self.deleted.clone());
        metrics.register("uploads", "Uploads, by what became of them", self.uploads.clone());
        metrics.register("mounts", "Mounts asked for, by whether a blob was found", self.mounts.clone());
        metrics.register("cache_lookups", "Lookups of small content in memory", self.cache.clone());
        metrics.register(
            "gc_removed",
            "Manifests, blobs of repositories and files removed because nothing used them",
            self.collected.clone(),
        );
        metrics.register(
            "policy_violations",
            "Requests for content that does not meet the trust policy",
            self.policy_violations.clone(),
        );
        metrics.register("gc_freed_bytes", "Bytes of the files removed", self.freed_bytes.clone());
        metrics.register(
            "references_missing",
            "Platforms that accepted indexes listed and the repository did not hold",
            self.references_missing.clone(),
        );
        metrics.register(
            "blobs_missing",
            "Linked blobs that were asked for and are missing or damaged on the disk",
            self.blobs_missing.clone(),
        );
    }

    pub fn pull(&self, content: Content) {
        self.pulled.get_or_create(&content_label(content)).inc();
    }

    pub fn push(&self, content: Content) {
        self.pushed.get_or_create(&content_label(content)).inc();
    }

    pub fn delete(&self, content: Content) {
        self.deleted.get_or_create(&content_label(content)).inc();
    }

    /// Counts what garbage collection has removed.
    pub(crate) fn collected(&self, manifests: u64, blobs: u64, files: u64, bytes: u64) {
        for (content, count) in [("manifest", manifests), ("blob", blobs), ("file", files)] {
            self.collected.get_or_create(&[("content", content)]).inc_by(count);
        }
        self.freed_bytes.inc_by(bytes);
    }

    pub(crate) fn upload(&self, step: UploadStep) {
        let step = match step {
            UploadStep::Begun => "begun",
            UploadStep::Finished => "finished",
            UploadStep::Mismatched => "mismatched",
            UploadStep::Cancelled => "cancelled",
            UploadStep::Expired => "expired",
        };
        self.uploads.get_or_create(&[("step", step)]).inc();
    }

    pub fn mount(&self, mounted: bool) {
        self.mounts.get_or_create(&[("mounted", yes_or_no(mounted))]).inc();
    }

    pub fn policy_violation(&self, refused: bool) {
        self.policy_violations.get_or_create(&[("refused", yes_or_no(refused))]).inc();
    }

    /// Counts a lookup in the in-memory cache.
    pub(crate) fn lookup(&self, hit: bool) {
        self.cache.get_or_create(&[("hit", yes_or_no(hit))]).inc();
    }
}

fn content_label(content: Content) -> [(&'static str, &'static str); 1] {
    let content = match content {
        Content::Manifest => "manifest",
        Content::Tag => "tag",
        Content::Blob => "blob",
    };
    [("content", content)]
}

fn yes_or_no(yes: bool) -> &'static str {
    if yes { "yes" } else { "no" }
}

pub(crate) fn gauge(value: u64) -> Gauge {
    let gauge = Gauge::default();
    gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
    gauge
}

/// Reads the totals of the ledger (the metadata database) when the metrics are requested.
pub(crate) struct TotalsCollector(pub(crate) Arc<dyn Ledger>);

impl std::fmt::Debug for TotalsCollector {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("TotalsCollector")
    }
}

impl Collector for TotalsCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        // Report nothing if the ledger cannot be read: zeros would be wrong, and the readiness check reports the fault.
        let Ok(view) = self.0.view() else { return Ok(()) };
        let (Ok(totals), Ok(backups)) = (view.totals(), crate::BackupTimes::read(&view)) else {
            return Ok(());
        };
        let rows = [
            ("repositories", "Repositories that hold anything", totals.repositories),
            ("manifests", "Manifests, once for each repository", totals.manifests),
            ("tags", "Tags", totals.tags),
            ("blobs", "Blobs that some repository links", totals.blobs),
            ("content_bytes", "Bytes of blobs and manifests, each once", totals.bytes),
            ("doomed_blobs", "Blobs without a link whose file may exist", totals.orphans),
            (
                "last_backup_timestamp_seconds",
                "When the last complete backup of any member ended, since 1970; 0 if there was none",
                backups.last_ms.unwrap_or(0) / 1000,
            ),
        ];
        for (name, help, value) in rows {
            let gauge = gauge(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        Ok(())
    }
}
