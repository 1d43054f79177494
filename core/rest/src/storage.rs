//! The REST API's requests and responses for storage: unfinished uploads, garbage collection, pruning, backups, disk
//! usage, and moving blobs to another backend.
//!
//! The *ledger* is the node's metadata database. A *bucket* is external object storage that holds blobs. A *swarm* is a
//! group of nodes (*members*) that share their images. Long work takes several requests: each response has a cursor,
//! `after`, which the client sends with the next request.

use std::path::PathBuf;

use dockless_oci::{Digest, RepositoryName, Tag};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::rules::RetentionRule;

/// Unfinished uploads, the oldest first.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OpenUploads {
    /// The uploads.
    pub uploads: Vec<OpenUpload>,
}

/// An upload that was neither finished nor cancelled.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OpenUpload {
    /// Its id.
    pub id: String,
    /// The repository.
    pub repository: RepositoryName,
    /// Who began it.
    pub user: String,
    /// What it has received.
    pub bytes: u64,
    /// When it began, in milliseconds since 1970.
    pub begun_ms: u64,
    /// When it last received bytes.
    pub touched_ms: u64,
}

/// Content that will be deleted unless it is used again.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Unused {
    /// Its size.
    pub bytes: u64,
    /// The number of its files.
    pub files: u64,
    /// The bytes by the time of their deletion.
    pub freed: Vec<Freed>,
}

/// Bytes that will be deleted at the same time.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Freed {
    /// When, in milliseconds since 1970.
    pub at_ms: u64,
    /// How many.
    pub bytes: u64,
}

/// A request to collect garbage.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Collect {
    /// Do not wait for `gc.grace`.
    pub now: bool,
    /// Also delete the files of deleted images from the storage of the distribution registry that the node replaces.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub old_registry: bool,
    /// The `after` of the previous response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
}

/// The progress of a garbage collection.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Collected {
    /// What this request deleted.
    #[serde(flatten)]
    pub deleted: Deleted,
    /// Whether it is done. Otherwise the request must be repeated with `after`.
    pub complete: bool,
    /// Where the next request goes on; absent if it is done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    /// Why content that may have expired was kept.
    pub warning: Option<String>,
}

/// What a garbage collection deleted.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Deleted {
    /// The number of tags.
    pub tags: u64,
    /// The number of manifests.
    pub manifests: u64,
    /// The number of links from repositories to blobs.
    pub blobs: u64,
    /// The number of blob files.
    pub files: u64,
    /// The size of these files.
    pub bytes: u64,
    /// The layers that it packed, which it does only with `now`. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub packed: Option<PackedLayers>,
}

/// Layers that are stored as deltas of similar ones.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PackedLayers {
    /// Their number.
    pub layers: u64,
    /// Their size as whole files.
    pub whole_bytes: u64,
    /// The size of their deltas, and of the bases that are kept only for them.
    pub bytes: u64,
}

/// What garbage collection will do in a repository.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Plan {
    /// The retention rule that applies, unless one of `rules_for_tags` comes before it.
    pub rule: Option<RetentionRule>,
    /// The rules that apply only to some tags.
    #[serde(default)]
    pub rules_for_tags: Vec<RetentionRule>,
    /// A page, sorted by digest. The last digest is the `after` of the next page.
    pub manifests: Vec<PlannedManifest>,
}

/// What will happen to a manifest.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PlannedManifest {
    /// The repository.
    pub repository: RepositoryName,
    /// The manifest.
    pub digest: Digest,
    /// The first hundred of its tags.
    pub tags: Vec<Tag>,
    /// Its tags that the next collection deletes, also if the manifest is kept.
    pub expired_tags: Vec<Tag>,
    /// The time of its deletion, in milliseconds since 1970; null if it is kept.
    pub goes_at_ms: Option<u64>,
    /// Why.
    pub reason: String,
}

/// A request to delete all tags that none of its fields keeps. With only `untagged_ms`, all tags are kept.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Prune {
    /// The repository.
    pub repository: RepositoryName,
    /// The number of most recently pushed images whose tags are kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep: Option<usize>,
    /// Tags that were pushed within this time are kept as well.
    pub older_than_ms: Option<u64>,
    /// Also delete the manifests that have had neither a tag nor a pull for this time, and free their space at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub untagged_ms: Option<u64>,
    /// Only list the tags and manifests.
    #[serde(default)]
    pub dry_run: bool,
}

/// The result of pruning.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Pruned {
    /// The repository.
    pub repository: RepositoryName,
    /// The tags that were deleted, or would be.
    pub removed: Vec<Tag>,
    /// The number of tags that are kept.
    pub kept: u64,
    /// Those that are kept only because their image runs, each with the number of machines.
    #[serde(default)]
    pub running: std::collections::BTreeMap<Tag, usize>,
    /// The manifests without a tag that were deleted, or would be. Their platforms and referrers are not listed.
    pub untagged: Vec<Digest>,
    /// The size of the files that were deleted with them.
    pub bytes: u64,
}

/// A request to move blobs to the backend that `storage.driver` selects.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Move {
    /// The `after` of the previous response.
    pub after: Option<Digest>,
}

/// The progress of moving blobs.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Moved {
    /// What this request moved.
    #[serde(flatten)]
    pub moved: MovedBlobs,
    /// The `after` of the next request.
    pub after: Option<Digest>,
    /// Whether all blobs were visited.
    pub complete: bool,
}

/// Blobs that were moved.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct MovedBlobs {
    /// Their number.
    pub blobs: u64,
    /// Their size.
    pub bytes: u64,
    /// The number of damaged blobs that could not be moved.
    pub damaged: u64,
}

/// A snapshot of the ledger for a backup. The caller copies it, and the blobs, from the data directory.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BackupSnapshot {
    /// Where it is.
    pub directory: PathBuf,
    /// The index of its last change.
    pub snapshot: u64,
    /// Whether blobs without a file are in a bucket.
    pub has_bucket: bool,
    /// What the bucket lacks. Absent without a bucket, and if the node has not checked it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing: Option<MissingBlobs>,
    /// Absent if the node has no volumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volumes: Option<BackupVolumes>,
    /// Present if the request has asked for the whole registry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub swarm: Option<BackupOfSwarm>,
}

/// What a backup needs beyond the content of the node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BackupOfSwarm {
    /// The members, repositories and images that are missing or incomplete, with the reason.
    pub left_out: Vec<(String, String)>,
    /// The volumes of the other members, which the caller must copy. 0.4.0 does not send them.
    #[serde(default)]
    pub volumes: Option<Vec<MemberVolume>>,
}

/// A volume of another member of a swarm.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MemberVolume {
    /// The id of the member.
    pub member: String,
    /// Its name and the beginning of its id.
    pub label: String,
    /// The name of the volume.
    pub name: String,
}

/// The end of a backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BackupEnd {
    /// Record no backup, and expect no further one.
    pub forget_schedule: bool,
}

/// When the registry was last backed up.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BackupTime {
    /// In milliseconds since 1970; null if that is unknown.
    pub last_backup_ms: Option<u64>,
}

/// The blobs of a snapshot that are neither in the bucket nor on the disk.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MissingBlobs {
    /// Their number.
    pub count: u64,
    /// The first of them.
    pub digests: Vec<Digest>,
}

/// The volumes for a backup.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BackupVolumes {
    /// Where they are.
    pub directory: PathBuf,
    /// The volumes that are not there, each with the reason.
    pub left_out: Vec<(String, String)>,
}

/// What the data directory takes on its disk.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DataUsage {
    /// The size of all its files, in whole blocks.
    pub bytes: u64,
    /// The same by the kind of the files. Kinds without files are left out.
    pub kinds: Vec<KindUsage>,
    /// Absent if no layer is packed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub packed: Option<PackedLayers>,
}

/// What one kind of files takes.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct KindUsage {
    /// `images`, `packed`, `unreferenced`, `transfers`, `volumes`, `cached_images`, `spans`, `exports`, `indexes`, `ledger`,
    /// `quarantine`, `ballast` or `other`.
    pub kind: String,
    /// The kind in words.
    pub description: String,
    /// The size of the files.
    pub bytes: u64,
}
