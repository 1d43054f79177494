//! The latest pulls, pushes and deletions.

use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, RepositoryName, Tag};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A page of pushes and deletions.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Changes {
    /// Newest first.
    pub changes: Vec<Change>,
    /// The `after` of the next page; absent on the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A push or deletion.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Change {
    /// When it happened, in milliseconds since 1970.
    pub at_ms: Option<u64>,
    /// What happened.
    pub action: ChangeAction,
    /// The repository.
    pub repository: RepositoryName,
    /// The tag, unless the manifest was named by its digest.
    pub tag: Option<Tag>,
    /// The manifest.
    pub digest: Option<Digest>,
}

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ChangeAction {
    /// A manifest or tag was pushed.
    Push,
    /// A manifest or tag was deleted.
    Delete,
}

/// The latest pulls, newest first.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Pulls {
    /// One for each request.
    pub pulls: Vec<PullRow>,
    /// The same, grouped by image and client.
    pub images: Vec<ImagePull>,
}

/// One pull of a manifest or blob.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PullRow {
    /// When it began, in milliseconds since 1970.
    pub at_ms: u64,
    /// The repository.
    pub repository: RepositoryName,
    /// What `digest` names.
    pub kind: ReferenceKind,
    /// The tag that was requested.
    pub tag: Option<Tag>,
    /// The content.
    pub digest: Digest,
    /// Its size.
    pub bytes: u64,
    /// Its source, such as `memory`, `store` or an engine.
    pub from: String,
    /// The time until the first byte could be sent.
    pub took_ms: f64,
    /// When the response ended; null while it is being sent.
    pub ended_ms: Option<u64>,
    /// The bytes that were sent.
    pub sent: u64,
    /// The bytes that the node did not have to download for it, thanks to a delta.
    #[serde(default)]
    pub saved: u64,
    /// The client.
    #[serde(flatten)]
    pub client: PullClient,
}

/// The pulls of one image by one client.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ImagePull {
    /// When the first began, in milliseconds since 1970.
    pub began_ms: u64,
    /// When the last ended; null while a part is being sent.
    pub ended_ms: Option<u64>,
    /// The repository.
    pub repository: RepositoryName,
    /// What `digest` names. Clients that have the manifest pull only blobs.
    pub kind: ReferenceKind,
    /// The tag that was requested.
    pub tag: Option<Tag>,
    /// The content of the first request.
    pub digest: Digest,
    /// The bytes that were sent.
    pub sent: u64,
    /// The bytes that the node did not have to download for them, thanks to deltas.
    #[serde(default)]
    pub saved: u64,
    /// Their sources.
    pub from: Vec<String>,
    /// The client.
    #[serde(flatten)]
    pub client: PullClient,
}

/// The client of a pull.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PullClient {
    /// Its user name.
    pub user: Option<String>,
    /// Its IP address.
    pub address: Option<String>,
    /// Its `User-Agent`.
    pub agent: Option<String>,
}

/// The images that a tag has named, and that still exist.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct History {
    /// The repository.
    pub repository: RepositoryName,
    /// The tag.
    pub tag: Tag,
    /// The current image, if the tag exists, and then the earlier ones, the latest first.
    pub images: Vec<dockless_registry::TaggedImage>,
}
