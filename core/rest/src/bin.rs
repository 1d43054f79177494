//! The REST API's requests and responses for the recycle bin: listing, restoring and purging deleted images.
//!
//! A *member* is a node of the registry's cluster or swarm. One deletion can remove several images, which then share
//! the same `deleted_ms`. To get the next page of the bin, a client sends the value of `next` as the parameter `after`.

use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A page of the bin.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BinPage {
    /// The list begins with the 1,000 latest images, the latest first. The others follow by repository.
    pub images: Vec<DeletedImage>,
    /// The `after` of the next page; absent on the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The members whose deleted images may be missing, each with the reason.
    pub missing: Vec<String>,
}

/// A deleted tag, or a deleted image without one.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DeletedImage {
    /// Where it was.
    pub repository: RepositoryName,
    /// Null if it had none.
    pub tag: Option<Tag>,
    /// Its manifest.
    pub digest: Digest,
    /// When the tag was pushed, in milliseconds since 1970; null if that is unknown.
    pub pushed_ms: Option<u64>,
    /// When it was deleted. All that one deletion took has the same time.
    pub deleted_ms: u64,
    /// Until when it can be restored.
    pub until_ms: u64,
    /// The user or robot that deleted it, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted_by: Option<String>,
}

impl DeletedImage {
    /// Its tag, or else its digest.
    #[must_use]
    pub fn reference(&self) -> Reference {
        match &self.tag {
            Some(tag) => Reference::Tag(tag.clone()),
            None => Reference::Digest(self.digest.clone()),
        }
    }

    /// `REPOSITORY:TAG` or `REPOSITORY@DIGEST`, as on the command line.
    #[must_use]
    pub fn name(&self) -> String {
        match &self.tag {
            Some(tag) => format!("{}:{tag}", self.repository),
            None => format!("{}@{}", self.repository, self.digest),
        }
    }
}

/// What to restore in a repository. Without a time, that is the latest deletion.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "ImagesToRestore")]
pub struct Restore {
    /// Only the image with this tag or digest.
    pub image: Option<String>,
    /// The deletion with this time.
    pub deleted_ms: Option<u64>,
    /// All deletions of the last so many milliseconds.
    pub within_ms: Option<u64>,
}

/// The result of a restore.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Restored {
    /// What is back.
    pub restored: Vec<DeletedImage>,
    /// Tags that have another image by now, and keep it.
    pub replaced: Vec<DeletedImage>,
    /// Images of which a manifest or layer is gone.
    pub lost: Vec<DeletedImage>,
    /// Restored images that the retention rule of their repository will remove again.
    pub expiring: Vec<String>,
    /// The number of images of other deletions that stay in the bin of the repository.
    pub others: u64,
}

/// What to remove from the bin of a repository for good.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "ImagesToPurge")]
pub struct Purge {
    /// The image with this tag or digest; all of them if it is missing.
    pub image: Option<String>,
}

/// The result of a purge.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Purged {
    /// What the bin had listed.
    pub purged: Vec<DeletedImage>,
    /// The size of the deleted files, on all members together.
    pub bytes: u64,
    /// Manifests and layers of these images that some member still has.
    pub kept: Vec<Digest>,
    /// Those of `kept` that no tag and no other repository needs. The purge is incomplete unless this is empty.
    #[serde(default)]
    pub exposed: Vec<ExposedContent>,
    /// The members that have not confirmed it, each with the reason.
    pub missing: Vec<String>,
}

/// A manifest or layer that a purge has left.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ExposedContent {
    /// The manifest or layer.
    pub digest: Digest,
    /// An untagged image that has it, such as an earlier image of the purged tag; null if there is none.
    pub image: Option<Digest>,
}

/// A page of what was purged from a repository.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PurgedContent {
    /// Manifests and layers.
    pub digests: Vec<Digest>,
    /// The `after` of the next page; absent on the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}
