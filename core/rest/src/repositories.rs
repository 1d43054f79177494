//! The REST API's requests and responses for repositories and their tags.
//!
//! A *source* is a place from which the node fetches content that it lacks, such as an upstream registry or a container
//! engine. An engine may have to *export* an image before its digest is known. A *link* is the record that a repository
//! has a blob, and the *bin* holds deleted images. To get the next page of a list, a client sends the value of `next`
//! as the query parameter `after`.

use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_registry::PullCount;
use dockless_registry::access::Audience;
use dockless_registry::scans::{Counts, ScanState};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::images::Details;

/// A page of repositories.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Repositories {
    /// In the requested order.
    pub repositories: Vec<RepositoryRow>,
    /// The `after` of the next page; absent on the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The new name of a repository.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewName {
    /// It must not exist yet.
    pub to: RepositoryName,
}

/// The result of a rename.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Renamed {
    /// The number of tags under the new name.
    pub tags: u64,
    /// Tags that a member has pushed to the old name while it was cut off. They are in the bin of that name.
    pub in_bin: Vec<Tag>,
    /// Whether the rename had ended before this request.
    #[serde(default)]
    pub was_done: bool,
}

/// The result of cancelling a rename.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CancelledRename {
    /// Whether there was such a rename.
    pub was_running: bool,
}

/// One repository.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RepositoryRow {
    /// The name of the repository.
    pub name: RepositoryName,
    /// Whether this node has content of it. If not, an engine or another node has it, and the numbers are 0.
    pub held: bool,
    /// The number of manifests.
    pub manifests: u64,
    /// The number of tags.
    pub tags: u64,
    /// The number of blobs.
    pub blobs: u64,
    /// The size of its content.
    pub bytes: u64,
}

/// What is known of a repository.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Overview {
    /// Its name.
    pub repository: RepositoryName,
    /// The number of tags on this node.
    pub tags: u64,
    /// The number of manifests on this node.
    pub manifests: u64,
    /// The size of its content.
    pub bytes: u64,
    /// The pulls of its images from this node.
    pub pulls: PullCount,
    /// Who can pull from it.
    pub audience: Audience,
    /// `latest`, or else the newest tag.
    pub tag: Option<Tag>,
    /// The manifest of that tag, if this node has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current: Option<Details>,
}

/// The disk usage of one repository, or of the node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum Usage {
    /// If the request names a repository.
    Repository(RepositoryRow),
    /// Otherwise.
    Node(NodeUsage),
}

/// The disk usage of the node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NodeUsage {
    /// Its content.
    #[serde(flatten)]
    pub totals: Totals,
    /// The number of blobs without a link, which await garbage collection.
    #[serde(rename = "doomed")]
    pub orphans: u64,
}

/// The content of the node. Each blob is counted once.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Totals {
    /// The number of repositories.
    pub repositories: u64,
    /// The number of manifests.
    pub manifests: u64,
    /// The number of tags.
    pub tags: u64,
    /// The number of blobs.
    pub blobs: u64,
    /// The size of those blobs and manifests.
    pub bytes: u64,
}

/// A page of tags.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Tags {
    /// The repository.
    pub repository: RepositoryName,
    /// In the requested order.
    pub tags: Vec<TagRow>,
    /// The `after` of the next page; absent on the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// One tag in a list. For a tag of a source only the name is set, because the rest may cost an export.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TagRow {
    /// The name of the tag.
    pub tag: Tag,
    /// The manifest that it points to.
    pub digest: Option<Digest>,
    /// When the tag was last changed, in milliseconds since 1970. Absent if an older release changed it.
    pub pushed_ms: Option<u64>,
    /// The user or robot that set it, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pushed_by: Option<String>,
    /// Whether it can be neither moved nor deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub immutable: bool,
    /// The size of the image in bytes.
    pub size: Option<u64>,
    /// The pulls of its manifest from this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pulls: Option<PullCount>,
    /// The worst state of its scans.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scan: Option<ScanState>,
    /// The numbers of its vulnerabilities.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vulnerabilities: Option<Counts>,
    /// Whether a source has an image of the same name, which this tag hides.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hides: bool,
    /// Whether it has no digest because it names an image of a container engine. A tag of an upstream registry has none either.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_engine: bool,
}

/// A request to set a tag. It has either `digest` or `from`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewTag {
    /// The tag to set.
    pub tag: Tag,
    /// The manifest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub digest: Option<Digest>,
    /// An existing tag of the manifest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<Tag>,
    /// The repository of the manifest, if it is another one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from_repository: Option<RepositoryName>,
}

/// A tag that was set.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SetTag {
    /// The repository.
    pub repository: RepositoryName,
    /// The tag.
    pub tag: Tag,
    /// The manifest that it points to.
    pub digest: Digest,
}

/// A blob whose file the caller had linked into the data directory.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AdoptedBlob {
    /// The repository.
    pub repository: RepositoryName,
    /// The blob.
    pub digest: Digest,
    /// In bytes.
    pub size: u64,
}

/// The confirmation that a tag, manifest or blob was deleted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Removed {
    /// The repository.
    pub repository: RepositoryName,
    /// Always true.
    pub removed: bool,
}

/// The progress of deleting a repository.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RemovedRepository {
    /// The repository.
    pub repository: RepositoryName,
    /// The manifests that this request deleted.
    pub manifests: u64,
    /// The blobs that this request unlinked.
    pub blobs: u64,
    /// Whether it is gone. Otherwise the request must be repeated.
    pub complete: bool,
}
