//! The results of scans. They are referrers of their images, so they are replicated, backed up and collected like others.
//! A result counts only with the seal of this node or its cluster ([ADR 14](../../../docs/adr/0014-scans-and-workloads.md)).

mod record;
mod summary;
mod vulnerability;

pub use record::{ImageScans, NewResult, REQUEST_TYPE, RESULT_TYPE, ScanResult, ScanState};
pub use summary::{ScanRow, ScanSummary};
pub use vulnerability::{Counts, Severity, Vulnerability};

/// The row of the accounts table with the key of the seals. Older releases ignore it.
pub(crate) const KEY_ROW: &str = "scan/key";
