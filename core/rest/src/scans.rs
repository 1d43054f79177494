//! The scans of an image, and their reports.

use dockless_oci::{Digest, RepositoryName};
use dockless_registry::scans::{ScanRow, ScanSummary, Vulnerability};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The scans of a manifest, with the report of one.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Scans {
    /// The repository.
    pub repository: RepositoryName,
    /// The manifest.
    pub digest: Digest,
    /// All scans of all its platforms.
    #[serde(flatten)]
    pub summary: ScanSummary,
    /// That of the chosen scan and platform, or else of the worst; `None` if there are no scans.
    pub report: Option<Report>,
}

/// What one scan says about one image.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Report {
    /// The scan and the image.
    pub scan: ScanRow,
    /// One page of those that match, the worst first.
    pub vulnerabilities: Vec<VulnerabilityRow>,
    /// If the list continues, the `after` of the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The start of the standard output of the newest run, unless it became the list.
    pub output: String,
    /// Whether the output is longer.
    pub truncated: bool,
    /// The end of its standard error.
    pub log: String,
}

/// A vulnerability in a report.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct VulnerabilityRow {
    /// What the scanner found.
    #[serde(flatten)]
    pub vulnerability: Vulnerability,
    /// Whether it violates the trust policy.
    pub refused: bool,
}

/// The confirmation of a request to scan again.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RequestedScans {
    /// The repository.
    pub repository: RepositoryName,
    /// The manifest.
    pub digest: Digest,
    /// The number of images that will be scanned.
    pub images: usize,
}
