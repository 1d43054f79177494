//! Events, which describe what a command changed in the ledger.
//!
//! The ledger is a node's metadata database. It numbers its commands and writes them to the journal, its write-ahead
//! log. A cluster is a group of nodes that replicate one ledger with Raft. A swarm is a group of nodes that serve each
//! other's images and exchange their changes of tags and manifests.

use dockless_oci::digest::Digest;
use dockless_oci::name::{RepositoryName, Tag};

use crate::change::Stamp;
use crate::command::Rejection;

/// The maximum number of events that one call of [`Ledger::events`](crate::ledger::Ledger::events) returns, to bound
/// its memory.
pub const EVENTS_PAGE_MAX: usize = 1_000;

/// One change. The events of a command occur in the order of the variants below.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A manifest was pushed.
    ManifestPut {
        repository: RepositoryName,
        /// The manifest.
        digest: Digest,
        /// The media type it was pushed with.
        media_type: String,
        /// Its size in bytes.
        size: u64,
        /// The manifest it refers to, if it is a referrer.
        subject: Option<Digest>,
        /// False if the repository had it already.
        created: bool,
    },
    /// A tag was created or moved. Setting a tag to the manifest that it points to already causes no event.
    TagSet {
        repository: RepositoryName,
        tag: Tag,
        /// What it points to.
        digest: Digest,
        /// What it pointed to before.
        previous: Option<Digest>,
    },
    /// A tag was deleted, alone or with its manifest.
    TagDeleted {
        repository: RepositoryName,
        tag: Tag,
        /// What it pointed to.
        digest: Digest,
    },
    /// A manifest was deleted.
    ManifestDeleted {
        repository: RepositoryName,
        /// The manifest.
        digest: Digest,
        /// The manifest it referred to.
        subject: Option<Digest>,
    },
    /// A blob was added to a repository.
    BlobLinked {
        repository: RepositoryName,
        /// The blob.
        digest: Digest,
        /// Its size in bytes.
        size: u64,
        /// The repository it was mounted from.
        mounted_from: Option<RepositoryName>,
    },
    /// A blob was removed from a repository.
    BlobUnlinked {
        repository: RepositoryName,
        /// The blob.
        digest: Digest,
    },
    /// No repository has the blob any more: its file will be deleted.
    BlobOrphaned {
        /// The blob.
        digest: Digest,
    },
}

impl Event {
    /// The event for a change of a tag that is neither a push of another image nor a user's deletion, such as a new push
    /// time. `digest` is what the tag pointed to.
    pub(crate) fn renewal(repository: &RepositoryName, tag: &Tag, digest: &Digest) -> Self {
        Self::TagSet {
            repository: repository.clone(),
            tag: tag.clone(),
            digest: digest.clone(),
            previous: Some(digest.clone()),
        }
    }

    /// Whether this is a [renewal](Event::renewal). Only [`View::names_since`](crate::View::names_since) reads such
    /// events, so that what is cached about a tag follows every change of its rows.
    pub(crate) fn is_renewal(&self) -> bool {
        matches!(self, Self::TagSet { digest, previous: Some(previous), .. } if digest == previous)
    }
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Its number in the journal; 0 for [`Rejection::TooLarge`], which is refused before a number is assigned.
    pub index: u64,
    /// The events of the command, or the reason why it was refused. The list is empty if there was nothing to change.
    pub outcome: Result<Vec<Event>, Rejection>,
}

/// Where a push or deletion was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// On this node or in its cluster, while the node was not in a swarm.
    Ledger,
    /// On this node, as a member of a swarm. The stamp has the time of the change and the id of the node.
    Own(Stamp),
    /// On another member, or on this one before it was restored from a backup.
    Merged(Stamp),
}

/// The pushes and deletions that one command made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandChanges {
    /// Its number in the journal.
    pub index: u64,
    /// When it was submitted, in milliseconds since 1970; `None` if an older release applied it.
    pub time_ms: Option<u64>,
    /// The changes. Results of vulnerability scans are left out. So are the copies of other members' manifests, which a
    /// member of a swarm stores and drops.
    pub changes: Vec<(ImageChange, Origin)>,
}

/// A part of the history of a ledger, newest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PastCommands {
    pub commands: Vec<CommandChanges>,
    /// If older events exist, the value to pass as `before` to get the next part.
    pub before: Option<u64>,
}

/// What happened to a manifest or tag, as users see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageChange {
    /// Whether it was deleted. If not, it was pushed, copied or tagged.
    pub deleted: bool,
    pub repository: RepositoryName,
    /// The tag; `None` for a manifest without one.
    pub tag: Option<Tag>,
    /// The manifest; `None` when only a tag was deleted.
    pub digest: Option<Digest>,
}

/// Converts the events of one command to changes of images. A manifest that was pushed with tags yields one change for
/// each tag.
pub(crate) fn image_changes(events: Vec<Event>) -> Vec<ImageChange> {
    let tagged: Vec<Digest> = events
        .iter()
        .filter_map(|event| match event {
            Event::TagSet { digest, .. } => Some(digest.clone()),
            _ => None,
        })
        .collect();
    let to_change = |event| match event {
        Event::TagSet { repository, tag, digest, .. } => {
            Some(ImageChange { deleted: false, repository, tag: Some(tag), digest: Some(digest) })
        }
        Event::ManifestPut { repository, digest, created: true, .. } if !tagged.contains(&digest) => {
            Some(ImageChange { deleted: false, repository, tag: None, digest: Some(digest) })
        }
        Event::TagDeleted { repository, tag, .. } => {
            Some(ImageChange { deleted: true, repository, tag: Some(tag), digest: None })
        }
        Event::ManifestDeleted { repository, digest, .. } => {
            Some(ImageChange { deleted: true, repository, tag: None, digest: Some(digest) })
        }
        _ => None,
    };
    events.into_iter().filter_map(to_change).collect()
}
