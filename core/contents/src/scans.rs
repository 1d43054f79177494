//! The results of image scans. Each result is an OCI referrer of its image, so it is replicated, backed up and
//! collected like other referrers.
//!
//! A result counts only with a seal, which proves that it was written with a secret key of this registry ([ADR
//! 14](../../../docs/internals/adr/0014-scans-and-workloads.md)).

use std::sync::Arc;

use dockless_access::Pattern;
use dockless_fetch::Fetcher;
use dockless_local::{KeptLists, LocalStorage};
use dockless_oci::{Digest, Tag};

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

/// The row of the ledger (the metadata database) with the seal key that this ledger created.
pub(crate) const KEY_ROW: &str = dockless_meta::RowKind::ScanKey.prefix();

/// The purpose (a label in the row name) of the seal keys that members share with each other.
const KEY_PURPOSE: &str = "scan";

/// The common prefix of the rows of all shared seal keys.
pub const SCAN_KEY_ROWS: &str = "key/scan/";

/// The purpose of the seal keys that were made when a member was shut out of the registry. While such a key exists, no
/// other key is valid.
const REPLACEMENT_PURPOSE: &str = "scan/replacement";

/// The tagged images of a repository with their tags, in the order of their digests.
pub type ImageTags = Arc<[(Digest, Vec<Tag>)]>;

/// Reads the results of scans.
pub struct ScanResults {
    /// The repositories within which a page of a search for vulnerabilities has ended.
    pub searches: KeptLists<ImageTags>,
    /// The scans that are configured on this node.
    pub(crate) scopes: Vec<ScanScope>,
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) classifier: Arc<Classifier>,
    pub(crate) tables: record::ParsedTables,
}

/// A scan, and the repositories to which it applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanScope {
    /// The name of the scan.
    pub name: String,
    /// The pattern for repositories.
    pub repositories: Pattern,
}
