//! The results of queries to a [`View`](crate::View).
//!
//! A view is a snapshot of the ledger (the metadata database). A *link* records that a repository has a blob.

use bytes::Bytes;
use dockless_oci::digest::Digest;
use dockless_oci::manifest::{ManifestFacts, ReferenceKind};
use dockless_oci::name::{RepositoryName, Tag};

/// A manifest of a repository.
#[derive(Clone, Debug, PartialEq)]
pub struct ManifestRecord {
    pub digest: Digest,
    /// The media type it was pushed with.
    pub media_type: String,
    /// The bytes as they were pushed.
    pub bytes: Bytes,
    /// The fields parsed from `bytes`.
    pub facts: ManifestFacts,
}

/// A manifest of a repository without its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManifestHead {
    /// The media type it was pushed with.
    pub media_type: String,
    /// Its size in bytes.
    pub size: u64,
}

/// The contents of one repository.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Manifests.
    pub manifests: u64,
    /// Tags.
    pub tags: u64,
    /// Blobs that it links.
    pub blobs: u64,
    /// Bytes of its manifests and of the blobs that it links.
    pub bytes: u64,
}

/// The contents of the whole ledger.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Repositories that are not empty.
    pub repositories: u64,
    /// Blobs, each counted once.
    pub blobs: u64,
    /// Bytes of blobs and manifests, each counted once.
    pub bytes: u64,
    /// Manifests, counted once for each repository.
    pub manifests: u64,
    /// Tags.
    pub tags: u64,
    /// Blobs without a link whose file may still exist.
    pub orphans: u64,
}

/// A blob that no repository links any more and whose file will be deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrphanBlob {
    /// The blob.
    pub digest: Digest,
    /// When the last link was removed or an upload last announced the file, in milliseconds since 1970.
    pub since_ms: u64,
    /// True if an upload announced the file ([`Command::ExpectBlob`]) and may still publish it; false if the last link
    /// was removed.
    ///
    /// [`Command::ExpectBlob`]: crate::command::Command::ExpectBlob
    pub expected: bool,
}

/// A manifest or blob of a repository that may be unused. Entries are checked only when garbage is collected, so
/// content that is used again stays listed until then.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unused {
    pub repository: RepositoryName,
    /// The manifest or blob.
    pub digest: Digest,
    /// Whether `digest` is a manifest or a blob.
    pub kind: ReferenceKind,
    /// Since when it may be unused, in milliseconds since 1970.
    pub since_ms: u64,
    /// Why it may be unused.
    pub cause: UnusedCause,
}

/// Why a manifest or blob may be unused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UnusedCause {
    /// It was pushed without a tag.
    Pushed,
    /// Its tag points to another manifest now.
    TagMoved,
    /// Its tag, or a manifest that referenced it, was deleted.
    Released,
}

/// An object of the S3-compatible object storage. It is stored as a tagged manifest with the annotation
/// [`OBJECT_KEY`](crate::OBJECT_KEY).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectEntry {
    /// Its name, from the annotation.
    pub name: String,
    /// The last part of its tag, which has the form `CLASS.HASH.VERSION`; empty if the tag has no version.
    pub version: String,
    /// The manifest.
    pub digest: Digest,
    /// The annotation [`OBJECT_SUMMARY`](crate::OBJECT_SUMMARY).
    pub summary: String,
}

/// What keeps a manifest from being deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Keeper {
    /// A tag of this manifest, of an index that lists it, or of its subject.
    Tag {
        tag: Tag,
        /// The manifest that the tag points to.
        of: Digest,
    },
    /// An untagged index that lists this manifest, or its untagged subject. That manifest has to be deleted first.
    Untagged(Digest),
}
