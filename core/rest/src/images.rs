//! The REST API's responses that describe manifests, and the configuration and files of images.
//!
//! A *source* is a place from which the node fetches content that it lacks, such as an upstream registry or a container
//! engine. To get the next page of a list, a client sends the value of `next` as the query parameter `after`.

use std::collections::BTreeMap;

use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_registry::access::Audience;
use dockless_registry::scans::ScanSummary;
use dockless_registry::{PullCount, TrustReport};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::nodes::Provider;

/// What is known of a manifest.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Manifest")]
pub struct Details {
    /// The repository that was asked.
    pub repository: RepositoryName,
    /// The digest of the content.
    pub digest: Digest,
    /// The source that has it, if the node does not.
    pub source: Option<String>,
    /// The media type of the manifest.
    pub media_type: String,
    /// The kind of artifact, if it is no image.
    pub artifact_type: Option<String>,
    /// Of the manifest itself, in bytes.
    pub size: usize,
    /// Of the manifest and everything that it references, in bytes.
    pub image_size: Option<u64>,
    /// The manifest to which this one refers.
    pub subject: Option<Digest>,
    /// The tags that point to it.
    pub tags: Vec<Tag>,
    /// Its configuration and layers, or the manifests of an index.
    pub references: Vec<ReferenceRow>,
    /// The number of references, of which at most 200 are listed.
    pub references_total: usize,
    /// Signatures, scan results and other attachments.
    pub referrers: Vec<ReferrerRow>,
    /// Its signers, its encryption, and the verdict of the trust policy.
    pub trust: TrustReport,
    /// Its kind, and what its labels say.
    pub about: About,
    /// What the scans of this node say about it.
    pub scans: ScanSummary,
    /// Its pulls from this node.
    pub pulls: PullCount,
    /// Who can pull it.
    pub audience: Audience,
    /// Absent for an index and for other artifacts than images.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<ImageConfiguration>,
    /// The annotations of the manifest.
    pub annotations: Value,
    /// The whole manifest.
    pub manifest: Value,
}

/// A blob or manifest that a manifest references.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReferenceRow {
    /// The digest of the content.
    pub digest: Digest,
    /// In bytes.
    pub size: u64,
    /// Whether it is stored elsewhere by design.
    pub foreign: bool,
    /// What `digest` names.
    pub kind: ReferenceKind,
    /// Whether the repository has it.
    pub held: bool,
    /// Of a manifest in an index, such as `linux/arm/v7`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub platform: Option<String>,
    /// Of a manifest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image_size: Option<u64>,
}

/// A manifest whose subject is the one that is shown.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReferrerRow {
    /// The digest of the content.
    pub digest: Digest,
    /// In bytes.
    pub size: u64,
    /// The media type of the manifest.
    pub media_type: String,
    /// The kind of artifact, if it is no image.
    pub artifact_type: Option<String>,
    /// The result of a scan of this node, such as `packages: passed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scan: Option<String>,
}

/// What an artifact is, in its author's words.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct About {
    /// Such as `image`, `Helm chart` or `SBOM (SPDX)`; otherwise the artifact type.
    pub kind: String,
    /// Its name for people.
    pub title: Option<String>,
    /// What it does.
    pub description: Option<String>,
    /// The version of the packaged software.
    pub version: Option<String>,
    /// The address of its source code.
    pub source: Option<String>,
    /// The commit.
    pub revision: Option<String>,
    /// An SPDX expression.
    pub licenses: Option<String>,
    /// The address of its documentation or home page.
    pub url: Option<String>,
}

/// How an image runs and how it was made.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImageConfiguration {
    /// Such as `linux/amd64`.
    pub platform: Option<String>,
    /// As the build tool wrote it (RFC 3339).
    pub created: Option<String>,
    /// The program and its fixed arguments.
    pub entrypoint: Vec<String>,
    /// The default arguments.
    pub command: Vec<String>,
    /// The user that the process runs as; empty for root.
    pub user: String,
    /// The working directory of the process.
    pub working_directory: String,
    /// Variables as `NAME=value`.
    pub environment: Vec<String>,
    /// Exposed ports, such as `80/tcp`.
    pub ports: Vec<String>,
    /// The labels of the image.
    pub labels: BTreeMap<String, String>,
    /// The steps of the build, in order. Some make no layer.
    pub steps: Vec<Step>,
}

/// A step of the build.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Step {
    /// The command; empty if the configuration does not tell it.
    pub command: String,
    /// The layer that it made.
    pub layer: Option<Digest>,
    /// The size of the layer in bytes, compressed.
    pub size: Option<u64>,
}

/// A page of the files at a path.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Files")]
pub struct FileList {
    /// The image; for an index, that of the platform.
    pub digest: Digest,
    /// What the path itself is, after following links.
    pub file: FileRow,
    /// What is in it, if it is a directory.
    pub files: Vec<FileRow>,
    /// The `after` of the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A file of any kind.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FileRow {
    /// From the root. Bytes that are not UTF-8 are replaced.
    pub path: String,
    /// The file type.
    #[schemars(extend("enum" = ["file", "directory", "symlink", "character", "block", "fifo"]))]
    pub kind: String,
    /// Type and permissions as `ls` shows them.
    pub mode: String,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// In bytes.
    pub size: u64,
    /// In milliseconds since 1970.
    pub modified_ms: u64,
    /// Of a symbolic link.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The last layer that has it.
    pub layer: Option<Digest>,
}

/// Where a blob or manifest is.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Digest")]
pub struct DigestDetails {
    /// Its digest.
    pub digest: Digest,
    /// What `digest` names.
    pub kind: ReferenceKind,
    /// In bytes.
    pub size: u64,
    /// Those on this node that have it, 200 at most.
    pub repositories: Vec<RepositoryName>,
    /// The nodes of the cluster or swarm that have it. Absent if the node is in neither.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes: Option<Vec<Provider>>,
}
