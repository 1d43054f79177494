//! The REST API's responses that list the latest pulls, pushes, deletions and audit events.
//!
//! A *member* is a node of the registry's cluster or swarm. An answer is *unconfirmed* if the node served a tag or
//! acknowledged a push without confirmation by other members or the upstream registry. A *delta* is the difference
//! between two layers, which is downloaded instead of a whole layer. To get the next page of a list, a client sends the
//! value of `next` as the query parameter `after`.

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
    /// The user or robot that made it; null if the registry did, or if that is unknown.
    pub user: Option<String>,
    /// Whether the repository mirrors an upstream, so that a push is an image that was cached.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cached: bool,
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
    /// The tags that were served, and the pushes that were acknowledged, without confirmation.
    pub unconfirmed: Vec<UnconfirmedRow>,
}

/// An answer that the node could not confirm.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct UnconfirmedRow {
    /// When it was given, in milliseconds since 1970.
    pub at_ms: u64,
    /// The repository of the request.
    pub repository: RepositoryName,
    /// Null for a push by digest.
    pub tag: Option<Tag>,
    /// The manifest that was served or stored.
    pub digest: Digest,
    /// `members_away`, `cut_off`, `upstream_down` or `previous_image` for a pull, and `one_copy` for a push.
    pub reason: String,
    /// The client.
    #[serde(flatten)]
    pub client: PullClient,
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

/// A page of audit events.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AuditEvents {
    /// Newest first.
    pub events: Vec<AuditEvent>,
    /// The `after` of the next page; absent on the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The members whose events are missing, each with the reason.
    pub missing: Vec<String>,
}

/// A change, a login or a refused attempt, as in the audit log.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AuditEvent {
    /// RFC 3339, UTC.
    pub time: String,
    /// `done`, `refused` or `interrupted`.
    pub result: String,
    /// `login` or `logout`; null for changes.
    pub event: Option<String>,
    /// What kind of change it is, such as `image.delete`.
    pub kind: String,
    /// What happened, as a sentence.
    pub summary: String,
    /// The user or robot; `-` without a login.
    pub user: String,
    /// The user of a refused login, as the client sent it.
    pub claimed: Option<String>,
    /// The client's address; only for administrators.
    pub address: Option<String>,
    /// The method of the request.
    pub method: String,
    /// Its path and query, without secrets.
    pub target: String,
    /// The repository that it concerns.
    pub repository: Option<String>,
    /// The organisation whose members, teams, robots or rules it concerns.
    pub organisation: Option<String>,
    /// The manifest or blob that was stored.
    pub digest: Option<String>,
    /// Fields of its body, and what it has changed.
    pub details: serde_json::Map<String, serde_json::Value>,
    /// The status of the response.
    pub status: u16,
    /// As in the header `X-Request-Id`.
    pub request_id: String,
    /// The member that answered it; empty for a node that works alone.
    pub member: String,
}
