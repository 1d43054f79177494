//! The REST API's requests and responses for the recycle bin: listing, restoring and purging deleted images.
//!
//! A *member* is a node of the registry's cluster or swarm. One deletion can remove several images, which then share
//! the same `deleted_ms`. To get the next page of the bin, a client sends the value of `next` as the parameter `after`.

use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum length of each list in the result of a restore or purge.
pub const RESULT_ITEMS_MAX: usize = 1_000;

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

/// The result of a restore. Each list has at most 1,000 items.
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
    /// The number of further items of each list.
    #[serde(default)]
    pub omitted: OmittedFromRestore,
}

/// How many items the lists of a restore leave out.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct OmittedFromRestore {
    /// Of `restored`.
    pub restored: u64,
    /// Of `replaced`.
    pub replaced: u64,
    /// Of `lost`.
    pub lost: u64,
    /// Of `expiring`.
    pub expiring: u64,
}

impl Restored {
    /// Adds another result, and cuts the lists to [`RESULT_ITEMS_MAX`].
    pub fn add(&mut self, other: Self) {
        fn append<T>(list: &mut Vec<T>, more: Vec<T>) -> u64 {
            list.extend(more);
            cut(list)
        }
        self.omitted.restored += other.omitted.restored + append(&mut self.restored, other.restored);
        self.omitted.replaced += other.omitted.replaced + append(&mut self.replaced, other.replaced);
        self.omitted.lost += other.omitted.lost + append(&mut self.lost, other.lost);
        self.omitted.expiring += other.omitted.expiring + append(&mut self.expiring, other.expiring);
        self.others += other.others;
    }

    /// The number of images that are back.
    #[must_use]
    pub fn succeeded(&self) -> u64 {
        self.restored.len() as u64 + self.omitted.restored
    }

    /// The number of selected images that are not.
    #[must_use]
    pub fn failed(&self) -> u64 {
        (self.replaced.len() + self.lost.len()) as u64 + self.omitted.replaced + self.omitted.lost
    }
}

/// Cuts a list to [`RESULT_ITEMS_MAX`], and returns the number of items that it loses.
pub fn cut<T>(list: &mut Vec<T>) -> u64 {
    let omitted = list.len().saturating_sub(RESULT_ITEMS_MAX);
    list.truncate(RESULT_ITEMS_MAX);
    omitted as u64
}

/// What to remove from the bin of a repository for good.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "ImagesToPurge")]
pub struct Purge {
    /// The image with this tag or digest; all of them if it is missing.
    pub image: Option<String>,
}

/// The result of a purge. Each list has at most 1,000 items, and begins with those that make the purge incomplete.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Purged {
    /// What the bin had listed.
    pub purged: Vec<DeletedImage>,
    /// The size of the deleted files, on all members together.
    pub bytes: u64,
    /// Manifests and layers of these images that some member still has.
    pub kept: Vec<Digest>,
    /// For each of `kept`, the tagged images and other repositories that have it.
    #[serde(default)]
    pub shared: Vec<SharedContent>,
    /// Whether the named image, or one of its platforms, has lost none of its layers.
    #[serde(default)]
    pub keeps_all_layers: bool,
    /// Those of `kept` that no tag and no other repository needs. The purge is incomplete unless this is empty.
    #[serde(default)]
    pub exposed: Vec<ExposedContent>,
    /// The members that have not confirmed it, each with the reason.
    pub missing: Vec<String>,
    /// The agents and guests that have not confirmed it, each with the reason. They are asked only if `exposed` and
    /// `missing` are empty.
    #[serde(default)]
    pub pending_caches: Vec<String>,
    /// The same for those that have been silent for over ten minutes, and may be gone for good.
    #[serde(default)]
    pub absent_caches: Vec<String>,
    /// The machines that still have containers of these images.
    #[serde(flatten)]
    pub running: crate::running::RunsOn,
    /// The number of further items of each list.
    #[serde(default)]
    pub omitted: OmittedFromPurge,
}

/// How many items the lists of a purge leave out.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct OmittedFromPurge {
    /// Of `purged`.
    pub purged: u64,
    /// Of `kept`.
    pub kept: u64,
    /// Of `exposed`.
    pub exposed: u64,
    /// Of `pending_caches`.
    pub pending_caches: u64,
    /// Of `absent_caches`.
    pub absent_caches: u64,
}

/// A manifest or layer of a purged image that other images have too.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SharedContent {
    /// The manifest or layer.
    pub digest: Digest,
    /// Up to ten of them: `REPOSITORY:TAG`, or `REPOSITORY` if only untagged or deleted images have it there.
    pub images: Vec<String>,
    /// Whether there may be more, also in repositories that the caller may not pull from.
    pub has_more: bool,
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
