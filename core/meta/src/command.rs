//! The commands of the ledger, and the reasons to refuse them.
//!
//! The ledger is a node's metadata database. It numbers each command and writes it to the journal, its write-ahead log.
//! A repository links a blob if it has that blob. An orphan is a blob whose file may exist although no repository links
//! it.
//!
//! A cluster is a group of nodes that replicate one ledger with Raft. A swarm is a group of nodes with separate ledgers
//! that exchange their changes of names. A name is a tag or a manifest digest in a repository. Each change has a stamp
//! (a time and a node id), and the newest stamp wins.

use bytes::Bytes;
use dockless_oci::digest::Digest;
use dockless_oci::manifest::{ManifestFacts, ReferenceKind};
use dockless_oci::name::{RepositoryName, Tag};

use crate::account::AccountChange;
use crate::change::{Member, NameChange, Restamp};
use crate::row_kind::RowKind;
use crate::shared_blob::SharedChange;

/// The maximum number of tags in one [`PutManifest`]; build tools push about ten at once.
pub const TAGS_MAX: usize = 1_000;

/// The maximum number of manifests in one [`Command::NotePulls`]: about 100 KiB of journal.
pub const PULLS_MAX: usize = 1_000;

/// A change of the ledger. It takes effect completely or not at all.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Store a manifest in a repository and set tags to it.
    PutManifest(PutManifest),
    /// Set a tag to a manifest of the repository.
    SetTag {
        repository: RepositoryName,
        tag: Tag,
        /// The manifest.
        digest: Digest,
        /// Refuse if the tag points to another manifest.
        immutable: bool,
    },
    /// Delete a tag, but not its manifest.
    DeleteTag {
        repository: RepositoryName,
        tag: Tag,
        /// Delete it only if it matches this condition.
        only_if: Option<TagCondition>,
    },
    /// Delete a manifest, and all tags of the repository that point to it.
    DeleteManifest {
        /// Where the manifest is.
        repository: RepositoryName,
        digest: Digest,
    },
    /// List the blob as an orphan, unless a repository links it. This is submitted before a finished upload is renamed
    /// to its final path, so that a crash leaves no file that the ledger does not know.
    ExpectBlob {
        /// The blob.
        digest: Digest,
    },
    /// Add a blob, whose file is durable, to a repository. It is no longer an orphan.
    LinkBlob {
        repository: RepositoryName,
        /// The blob.
        digest: Digest,
        /// Its size in bytes.
        size: u64,
    },
    /// Add a blob of another repository to a repository.
    MountBlob {
        /// The repository that has it.
        from: RepositoryName,
        /// The repository that gets it.
        repository: RepositoryName,
        /// The blob.
        digest: Digest,
    },
    /// Remove a blob from a repository. It becomes an orphan when no other repository has it.
    UnlinkBlob {
        repository: RepositoryName,
        /// The blob.
        digest: Digest,
    },
    /// Remove a blob from the list of orphans after its file was deleted.
    ForgetBlob {
        /// The blob.
        digest: Digest,
    },
    /// Set this node's identity in a swarm, which goes into the stamps of its later changes. `None` stops the stamping.
    SetMember { member: Option<Member> },
    /// Apply changes of other nodes that are newer than those known here. A tag may then point to a manifest that this
    /// node does not have.
    MergeChanges {
        /// At most [`CHANGES_MAX`](crate::CHANGES_MAX).
        changes: Vec<NameChange>,
    },
    /// Replace the stamps of changes. A new stamp may be earlier than the old one.
    Restamp {
        /// At most [`CHANGES_MAX`](crate::CHANGES_MAX).
        names: Vec<Restamp>,
    },
    /// Store a copy of another node's manifest, unless the manifest is known to be deleted. This does not count as a
    /// change of a name.
    CopyManifest(PutManifest),
    /// Forget the deletions before `before_ms`, because every node must know them by now. One command looks at the next
    /// thousand changes, so that it does not hold up other commands.
    ForgetDeletions {
        /// Milliseconds since 1970.
        before_ms: u64,
    },
    /// Remove a manifest or blob from a repository if it is still unused. If it is in use, only remove it from the list
    /// of [`Unused`](crate::Unused) content.
    ///
    /// Nothing changes if the content was listed again after `since_ms`. Each node of a swarm collects its own garbage,
    /// so the removal does not count as a change of a name.
    RemoveUnused {
        /// The repository that has the content.
        repository: RepositoryName,
        /// The manifest or blob.
        digest: Digest,
        /// Whether `digest` is a manifest or a blob.
        kind: ReferenceKind,
        /// The time of its entry in the list of unused content.
        since_ms: u64,
    },
    /// Remove this node's copy of a manifest, because other nodes of the swarm have enough copies. Tags may still point
    /// to it, because this does not count as a change of a name.
    DropCopy {
        /// The repository that has the content.
        repository: RepositoryName,
        digest: Digest,
    },
    /// Remove this node's copy of a blob, because other nodes of the swarm have enough copies. Manifests may still
    /// reference it.
    DropBlobCopy {
        /// The repository that has the content.
        repository: RepositoryName,
        digest: Digest,
    },
    /// Record that these manifests were pulled.
    NotePulls {
        /// At most [`PULLS_MAX`]; unknown ones are ignored.
        manifests: Vec<(RepositoryName, Digest)>,
    },
    /// Change rows in the table of accounts, which also holds other small state. Either all changes apply, or none.
    ChangeAccounts {
        /// At most [`ACCOUNT_CHANGES_MAX`](crate::ACCOUNT_CHANGES_MAX).
        changes: Vec<AccountChange>,
    },
    /// Change which object holds a blob in the storage bucket that the nodes of a cluster share.
    ChangeShared(SharedChange),
}

impl Command {
    /// Whether the command only removes things or records a purge, and so can help when the disk is full.
    #[must_use]
    pub fn is_removal(&self) -> bool {
        if let Self::MergeChanges { changes } = self {
            return changes.iter().all(|change| change.target.is_none());
        }
        if let Self::ChangeAccounts { changes } = self {
            // In a swarm, a shared row comes with its merge record.
            let prefixes = [RowKind::Purge.prefix(), RowKind::PURGED_PREFIX];
            return changes.iter().any(|change| prefixes.iter().any(|prefix| change.key.starts_with(prefix)));
        }
        matches!(
            self,
            Self::DeleteTag { .. }
                | Self::DeleteManifest { .. }
                | Self::UnlinkBlob { .. }
                | Self::ForgetBlob { .. }
                | Self::ForgetDeletions { .. }
                | Self::RemoveUnused { .. }
                | Self::DropCopy { .. }
                | Self::DropBlobCopy { .. }
                | Self::ChangeShared(SharedChange::Retire { .. })
        )
    }

    /// Whether the command is about the files of one node. These commands are not replicated in a cluster.
    #[must_use]
    pub const fn is_local(&self) -> bool {
        matches!(self, Self::ExpectBlob { .. } | Self::ForgetBlob { .. })
    }
}

/// A manifest and the tags that are set together with it.
#[derive(Clone, Debug, PartialEq)]
pub struct PutManifest {
    pub repository: RepositoryName,
    /// The digest of `bytes`, checked by the caller.
    pub digest: Digest,
    /// The media type it was pushed with.
    pub media_type: String,
    /// The manifest as it was pushed, at most [`dockless_oci::manifest::MANIFEST_BYTES_MAX`] long.
    pub bytes: Bytes,
    /// What was parsed from `bytes`.
    pub facts: ManifestFacts,
    /// The tags to set to it, at most [`TAGS_MAX`].
    pub tags: Vec<Tag>,
    /// A condition that each of `tags` must meet. If there are no tags, it applies to the manifest itself.
    pub only_if: Option<TagCondition>,
    /// Refuse if a tag points to another manifest.
    pub immutable_tags: bool,
    /// Refuse if the repository lacks a referenced blob or manifest. Foreign layers are not checked.
    pub require_references: bool,
}

impl PutManifest {
    /// Creates a request to store a parsed manifest without a tag and without any condition.
    #[must_use]
    pub fn of(repository: RepositoryName, record: crate::ManifestRecord) -> Self {
        let crate::ManifestRecord { digest, media_type, bytes, facts } = record;
        Self {
            repository,
            digest,
            media_type,
            bytes,
            facts,
            tags: Vec::new(),
            only_if: None,
            immutable_tags: false,
            require_references: false,
        }
    }
}

/// A condition on what a tag points to (RFC 9110, section 13.1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TagCondition {
    /// `If-Match: "digest", "digest"`: it points to one of these. An empty list never matches.
    MatchOneOf(Vec<Digest>),
    /// `If-Match: *`: it exists.
    Exists,
    /// `If-None-Match: *`: it does not exist.
    Absent,
}

impl TagCondition {
    /// Whether the condition is met by the current target of a tag.
    #[must_use]
    pub fn holds(&self, current: Option<&Digest>) -> bool {
        match self {
            Self::MatchOneOf(digests) => current.is_some_and(|current| digests.contains(current)),
            Self::Exists => current.is_some(),
            Self::Absent => current.is_none(),
        }
    }
}

/// A command in the journal.
#[derive(Clone, Debug, PartialEq)]
pub struct JournalEntry {
    /// Its number. The first command has number 1.
    pub index: u64,
    /// When it was accepted, in milliseconds since 1970.
    pub time_ms: u64,
    pub command: Command,
}

/// Why a command was refused. A refused command keeps its number in the journal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The condition [`PutManifest::only_if`] is not met.
    #[error("the tag points to {}", current.as_ref().map_or("nothing", Digest::as_str))]
    TagChanged {
        /// What the tag points to; for a push without tags, the manifest if it exists.
        current: Option<Digest>,
    },
    /// The tag points to another manifest and tags here are immutable.
    #[error("the tag {tag} is immutable and points to {current}")]
    TagImmutable {
        tag: Tag,
        /// What it points to.
        current: Digest,
    },
    /// The repository has no such manifest.
    #[error("the repository has no such manifest")]
    ManifestUnknown,
    /// The repository has no such tag.
    #[error("the repository has no such tag")]
    TagUnknown,
    /// The repository has no such blob.
    #[error("the repository has no such blob")]
    BlobUnknown,
    /// A manifest of the repository references the blob.
    #[error("the manifest {by} references the blob")]
    BlobReferenced {
        /// The manifest.
        by: Digest,
    },
    /// Referenced blobs or manifests are missing, and [`PutManifest::require_references`] is set.
    #[error("the repository lacks {} blobs or manifests that the manifest references", digests.len())]
    ReferencesMissing {
        /// The missing ones, in the order of the manifest.
        digests: Vec<Digest>,
    },
    /// The repository to mount from does not have the blob.
    #[error("the repository to mount from does not hold the blob")]
    SourceUnknown,
    /// A descriptor or a new link has another size than the stored blob or manifest.
    #[error("{digest} is {stored} bytes long, not {stated}")]
    SizeConflict {
        /// The blob or manifest.
        digest: Digest,
        /// Its size in bytes.
        stored: u64,
        /// The size in the command.
        stated: u64,
    },
    /// The row of an account is not what [`AccountChange::before`] says.
    #[error("the account {key} was changed meanwhile")]
    AccountChanged { key: String },
    /// The shared bucket does not hold the blob, or holds it under another generation (the random part of the object's
    /// name).
    #[error("the blob was collected while it was being pushed: push it again")]
    NotStored,
    /// The command exceeds a limit ([`TAGS_MAX`], [`ENTRY_BYTES_MAX`](crate::record::ENTRY_BYTES_MAX)). It gets no
    /// number and is not written to the journal.
    #[error("the command is over the limit: {limit}")]
    TooLarge {
        /// The name of the limit.
        limit: &'static str,
    },
}
