//! The REST API's responses for image scans, such as vulnerability scans, and for searches in their results.
//!
//! A scan runs a scanner program on an image. The program's standard output is either parsed into a list of
//! vulnerabilities or shown as text. To get the next page, a client sends the value of `next` as the parameter `after`.

use dockless_oci::{Digest, RepositoryName, Tag};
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

/// A page of the images that have a vulnerability.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Vulnerable {
    /// One for each image, platform, vulnerability and package.
    pub findings: Vec<Finding>,
    /// The images on this page whose scans were searched.
    pub searched: u64,
    /// The images on this page that lack a list of vulnerabilities for a platform.
    pub unscanned: u64,
    /// What could not be searched, one sentence for each cause.
    pub gaps: Vec<String>,
    /// If the search continues, the `after` of the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

impl Vulnerable {
    /// The first line of the CSV.
    pub const CSV_HEADER: &str = "repository,tags,digest,platform,id,severity,package,installed,fixed\r\n";

    /// Adds all of the next page but its findings.
    pub fn add_totals(&mut self, page: Self) {
        self.searched += page.searched;
        self.unscanned += page.unscanned;
        self.next = page.next;
        for gap in page.gaps {
            if !self.gaps.contains(&gap) {
                self.gaps.push(gap);
            }
        }
    }

    /// The findings as rows of CSV (RFC 4180).
    pub fn csv_rows(&self) -> String {
        let mut text = String::new();
        for Finding { repository, tags, digest, platform, vulnerability, .. } in &self.findings {
            let tags = Vec::from_iter(tags.iter().map(Tag::as_str)).join(" ");
            let cells = [
                repository.as_str(),
                &tags,
                digest.as_str(),
                platform.as_deref().unwrap_or_default(),
                &vulnerability.id,
                vulnerability.severity.as_str(),
                &vulnerability.package,
                &vulnerability.installed,
                vulnerability.fixed.as_deref().unwrap_or_default(),
            ];
            text.push_str(&cells.map(csv_cell).join(","));
            text.push_str("\r\n");
        }
        text
    }
}

/// Quotes a cell, and prevents CSV injection: package names are untrusted, and a spreadsheet would run text that begins
/// with a character such as `=` as a formula. A line break would forge a row for programs that read lines.
fn csv_cell(text: &str) -> String {
    let escape = if text.starts_with(['=', '+', '-', '@', '\t', '\r']) { "'" } else { "" };
    format!("\"{escape}{}\"", text.replace('"', "\"\"").replace('\n', "\\n"))
}

/// A vulnerability in one image.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    pub repository: RepositoryName,
    /// The tags of the image; one that runs may have none. Above 10,000 tags, the finding is repeated for the rest.
    pub tags: Vec<Tag>,
    /// The manifest that they name.
    pub digest: Digest,
    /// The platform that has the vulnerability, if the manifest is an index.
    pub platform: Option<String>,
    pub vulnerability: Vulnerability,
    /// The machines that have containers of the image.
    #[serde(flatten)]
    pub running: crate::running::RunsOn,
}
