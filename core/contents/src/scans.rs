//! The results of scans. They are referrers of their images, so they are replicated, backed up and collected like other
//! referrers.
//!
//! A result counts only with a seal, which proves that it was written with a secret key of this registry ([ADR
//! 14](../../../docs/internals/adr/0014-scans-and-workloads.md)).

use std::sync::Arc;

use dockless_access::Pattern;
use dockless_fetch::Fetcher;
use dockless_local::LocalStorage;

use crate::classifier::Classifier;
use crate::jobs::Jobs;
use crate::reader::Reader;

mod offer;
pub mod record;
pub mod summary;
pub mod vulnerability;

pub use offer::{OfferedScan, SCAN_JOB, offered_scans};
pub use record::{
    ImageScans, NewResult, REQUEST_TYPE, RESULT_TYPE, ScanResult, ScanState, replacement_key_id,
    replacement_key_row,
};
pub use summary::{ScanRow, ScanSummary};
pub use vulnerability::{Counts, Severity, Vulnerability};

/// The row with this ledger's key for seals. Members of a cluster that run the previous release read only this row.
pub(crate) const KEY_ROW: &str = dockless_meta::RowKind::ScanKey.prefix();

/// The purpose of the shared keys of the seals.
const KEY_PURPOSE: &str = "scan";

/// The prefix of the rows with all shared keys of the seals.
pub const SCAN_KEY_ROWS: &str = "key/scan/";

/// The purpose of the keys that were made when a member was shut out. While such a key exists, no other key counts.
const REPLACEMENT_PURPOSE: &str = "scan/replacement";

/// Reads the results of scans.
pub struct ScanResults {
    /// The scans of this node.
    pub(crate) scopes: Vec<ScanScope>,
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) classifier: Arc<Classifier>,
}

/// A scan, and the repositories whose images get it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanScope {
    /// The name of the scan.
    pub name: String,
    /// The pattern for repositories.
    pub repositories: Pattern,
}
