//! The lines of a snapshot, which is a full copy of a node's metadata database.
//!
//! The existing kinds of lines never change, except that they may get optional fields, which older releases ignore. A
//! new version adds new kinds of lines.
//!
//! Each line is a JSON object with one key, which names the kind of the line. In version 1, the order is: first
//! `snapshot`, then all `content` (the bytes of manifests), `manifest`, `tag`, `blob` and `doomed` (`Orphan`) lines,
//! and last `end`. Version 2, which was only written in swarms, adds `member` and `change`. Version 3 adds `unused` and
//! `pulled`. Version 4, which is only written if there are accounts, adds `account`.
//!
//! A swarm is a group of nodes that serve each other's images and exchange their changes of tags and manifests.

use std::borrow::Cow;
use std::collections::BTreeMap;

use dockless_oci::digest::Digest;
use dockless_oci::hex;
use dockless_oci::manifest::{ManifestFacts, ReferenceFact, ReferenceKind};
use dockless_oci::name::{RepositoryName, Tag};
use serde::{Deserialize, Serialize};

use crate::answer::{self, UnusedCause};

/// The first version of the format, and the lowest one that a [`Header`] may have.
pub const VERSION: u32 = 1;

/// The version that adds the `unused` and `pulled` lines. It is written if there are no accounts.
pub const UNUSED_VERSION: u32 = 3;

/// The version that adds the `account` lines.
pub const ACCOUNTS_VERSION: u32 = 4;

/// The maximum length of a line: room for a manifest of 4 MiB in which JSON escapes every byte as six bytes, and for
/// the text around it.
pub const LINE_BYTES_MAX: usize = 25 << 20;

/// Errors of decoding a line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LineError {
    /// The text is not a line of a snapshot.
    #[error("not a line of a snapshot: {0}")]
    Syntax(String),
    /// The bytes of a manifest are neither text nor hexadecimal.
    #[error("a content is neither text nor hexadecimal")]
    Content,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Line {
    /// The first line.
    Snapshot(Header),
    /// The bytes of a manifest.
    Content(Content),
    /// A manifest of a repository.
    Manifest(ManifestLine),
    Tag(Tagged),
    /// A blob of a repository.
    Blob(Blob),
    /// A blob that no repository has, but whose file may still exist.
    #[serde(rename = "doomed")]
    Orphan(Orphan),
    /// This node as a member of a swarm.
    Member(Member),
    /// The newest known change of a tag or manifest in a swarm.
    Change(Change),
    /// A manifest or blob that may be unused.
    Unused(Unused),
    /// When a manifest was last pulled.
    Pulled(Pulled),
    /// A row in the table of accounts, which also holds other small state.
    Account(Account),
    /// The last line.
    End(End),
}

/// The header of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The version of the format, from [`VERSION`] to `ACCOUNTS_VERSION`.
    pub version: u32,
    /// The number of the last command (change of the database) that the snapshot includes.
    pub index: u64,
    /// When it was written, in milliseconds since 1970.
    pub time_ms: u64,
}

/// The bytes of a manifest: as text if they are valid UTF-8, as all JSON is, and otherwise in hexadecimal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    /// Their digest.
    pub digest: Digest,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    hex: Option<String>,
}

/// A manifest of a repository.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ManifestLine {
    pub repository: RepositoryName,
    /// The manifest.
    pub digest: Digest,
    /// The media type it was pushed with.
    pub media_type: String,
    /// Its size in bytes.
    pub size: u64,
    /// What was parsed from it.
    pub facts: Facts,
}

/// [`ManifestFacts`] in JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Facts {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    references: Vec<Reference>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    subject: Option<Digest>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    artifact_type: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    annotations: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Reference {
    digest: Digest,
    kind: Kind,
    size: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    foreign: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Kind {
    Blob,
    Manifest,
}

/// A tag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tagged {
    pub repository: RepositoryName,
    pub tag: Tag,
    /// What it points to.
    pub digest: Digest,
    /// When the tag was set, in milliseconds since 1970, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
}

/// A blob of a repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blob {
    pub repository: RepositoryName,
    /// The blob.
    pub digest: Digest,
    /// Its size in bytes.
    pub size: u64,
}

/// A blob that no repository has, but whose file may still exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orphan {
    /// The blob.
    pub digest: Digest,
    /// When it was listed, in milliseconds since 1970.
    pub since_ms: u64,
    /// Whether an upload was about to publish the file.
    pub expected: bool,
}

/// This node as a member of a swarm.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its id, in hexadecimal.
    pub node: String,
    /// Whether users log in to it.
    pub accounts: bool,
}

/// The newest known change of a tag or manifest in a swarm.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub repository: RepositoryName,
    /// The tag, or the digest of the manifest.
    pub name: String,
    /// What it points to; missing if it was deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<Digest>,
    /// When it was changed, in milliseconds since 1970.
    pub time_ms: u64,
    /// The node that changed it, in hexadecimal.
    pub node: String,
    /// Whether users log in to that node.
    pub accounts: bool,
    /// That node's signature, in hexadecimal; missing for changes of this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<String>,
    /// When the change arrived from another member, by this node's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arrived_ms: Option<u64>,
    /// For the deletion of a tag, the manifest that the tag had at the deleting node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_target: Option<Digest>,
}

/// A manifest or blob that may be unused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unused {
    pub repository: RepositoryName,
    /// The manifest or blob.
    pub digest: Digest,
    kind: Kind,
    /// When it was listed, in milliseconds since 1970.
    pub since_ms: u64,
    cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Cause {
    Pushed,
    TagMoved,
    Released,
}

/// When a manifest was last pulled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pulled {
    pub repository: RepositoryName,
    /// The manifest.
    pub digest: Digest,
    /// Milliseconds since 1970.
    pub time_ms: u64,
}

/// A row in the table of accounts, which also holds other small state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The key. The row with the empty key holds the number of the last command that changed another row.
    pub key: String,
    pub value: String,
}

/// The last line. A snapshot without it is incomplete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    /// The number of lines before this one.
    pub lines: u64,
}

impl Line {
    /// The first line of a snapshot of the state after the command `index`.
    #[must_use]
    pub const fn header(version: u32, index: u64, time_ms: u64) -> Self {
        Self::Snapshot(Header { version, index, time_ms })
    }

    /// The line of a manifest's bytes.
    #[must_use]
    pub fn content(digest: Digest, bytes: &[u8]) -> Self {
        Self::Content(match std::str::from_utf8(bytes) {
            Ok(text) => Content { digest, text: Some(text.to_owned()), hex: None },
            Err(_) => Content { digest, text: None, hex: Some(hex::encode(bytes)) },
        })
    }

    /// Encodes the line as JSON, followed by a line break.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut line = serde_json::to_vec(self).expect("a line has string keys and no failing serializer");
        line.push(b'\n');
        line
    }

    /// Decodes a line, which must end with a line break: otherwise it was cut off.
    ///
    /// # Errors
    /// If it is not a valid line.
    pub fn decode(bytes: &[u8]) -> Result<Self, LineError> {
        let line = bytes.strip_suffix(b"\n").ok_or_else(|| LineError::Syntax("no end of line".to_owned()))?;
        serde_json::from_slice(line).map_err(|error| LineError::Syntax(error.to_string()))
    }
}

impl Content {
    /// The bytes.
    ///
    /// # Errors
    /// If they are missing or encoded in an unknown way.
    pub fn bytes(&self) -> Result<Cow<'_, [u8]>, LineError> {
        match (&self.text, &self.hex) {
            (Some(text), None) => Ok(Cow::Borrowed(text.as_bytes())),
            (None, Some(digits)) => hex::decode(digits).map(Cow::Owned).ok_or(LineError::Content),
            _ => Err(LineError::Content),
        }
    }
}

impl From<ReferenceKind> for Kind {
    fn from(kind: ReferenceKind) -> Self {
        match kind {
            ReferenceKind::Blob => Self::Blob,
            ReferenceKind::Manifest => Self::Manifest,
        }
    }
}

impl From<Kind> for ReferenceKind {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Blob => Self::Blob,
            Kind::Manifest => Self::Manifest,
        }
    }
}

impl From<answer::Unused> for Unused {
    fn from(unused: answer::Unused) -> Self {
        let answer::Unused { repository, digest, kind, since_ms, cause } = unused;
        let cause = match cause {
            UnusedCause::Pushed => Cause::Pushed,
            UnusedCause::TagMoved => Cause::TagMoved,
            UnusedCause::Released => Cause::Released,
        };
        Self { repository, digest, kind: kind.into(), since_ms, cause }
    }
}

impl From<Unused> for answer::Unused {
    fn from(line: Unused) -> Self {
        let Unused { repository, digest, kind, since_ms, cause } = line;
        let cause = match cause {
            Cause::Pushed => UnusedCause::Pushed,
            Cause::TagMoved => UnusedCause::TagMoved,
            Cause::Released => UnusedCause::Released,
        };
        Self { repository, digest, kind: kind.into(), since_ms, cause }
    }
}

impl From<ManifestFacts> for Facts {
    fn from(facts: ManifestFacts) -> Self {
        let references = facts.references.into_iter().map(|reference| Reference {
            digest: reference.digest,
            kind: reference.kind.into(),
            size: reference.size,
            foreign: reference.foreign,
        });
        Self {
            references: references.collect(),
            subject: facts.subject,
            artifact_type: facts.artifact_type,
            annotations: facts.annotations,
        }
    }
}

impl From<Facts> for ManifestFacts {
    fn from(facts: Facts) -> Self {
        let references = facts.references.into_iter().map(|reference| ReferenceFact {
            digest: reference.digest,
            kind: reference.kind.into(),
            size: reference.size,
            foreign: reference.foreign,
        });
        Self {
            references: references.collect(),
            subject: facts.subject,
            artifact_type: facts.artifact_type,
            annotations: facts.annotations,
        }
    }
}
