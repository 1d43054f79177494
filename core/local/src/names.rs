//! The trait [`Names`]: how a node exchanges changes with the other members of its swarm. A *name* is a tag or the
//! digest of a manifest in a repository.
//!
//! A *swarm* is a group of nodes that each have their own ledger (the metadata database). For each name, the latest
//! change wins. A *replica* is a member's copy of a repository, and an *engine* is a container engine, such as Docker,
//! on a member's machine.

use std::sync::Arc;

use dockless_meta::{LedgerError, NodeId};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::async_trait;
use serde::{Deserialize, Serialize};

use crate::checked::{Checked, Freshness};
use crate::error::Error;
use crate::survey::Survey;

/// What the other members have answered about a tag. Their changes are in the ledger now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TagAnswers {
    /// Whether every member has answered that may have acknowledged a newer change.
    pub is_confirmed: bool,
    /// The newest image, if its push went to a member that does not answer.
    pub awaited: Option<AwaitedImage>,
    /// If the ledger lacks the tag, why it may exist all the same.
    pub may_exist: Option<NamesError>,
}

impl TagAnswers {
    /// The answers if there is nobody to ask.
    pub const ALONE: Self = Self { is_confirmed: true, awaited: None, may_exist: None };
}

/// What a search has not found in a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing<'a> {
    /// The repository itself, or an entry of one of its lists.
    Repository,
    Manifest(&'a Reference),
    Blob(&'a Digest),
    /// A blob of a manifest that is being pushed. An upload has no replicas, so any member may have the only copy.
    Upload(&'a Digest),
}

/// How safe an acknowledged change is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copies {
    /// As many nodes have the change as the settings require.
    Enough,
    /// No other member that could store it is reachable.
    OnlyHere,
}

/// The newest image of a tag, when its only copy may be on an unreachable member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AwaitedImage {
    /// The image, if the tag already points to it on this node; `None` if the member has only announced the push.
    pub newest: Option<Digest>,
    /// The name of that member.
    pub holder: String,
    /// Whether that member has been away for `swarm.absent_after`.
    pub is_overdue: bool,
}

/// The result of asking the engines of a swarm for an image whose tag was never pushed to the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LatestBuild {
    /// No member offers an image.
    None,
    /// No member offers an image any more. The engines of this machine may still have a copy that they pulled earlier.
    Withdrawn,
    /// The image that was built last.
    Found {
        /// The digest under which the members serve it.
        manifest: Digest,
        /// When it was built, in milliseconds since 1970.
        built_ms: u64,
    },
}

/// Why other nodes cannot confirm a read or a change at present. The messages are for clients, which get 503.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NamesError {
    /// The secret or the key of this node is being replaced.
    #[error("this node is reconnecting to its swarm: try again in a moment")]
    Reconnecting,
    /// This node is handing over its replicas.
    #[error("this node is leaving its swarm: use another member")]
    Leaving,
    /// The clock of this node is this many minutes ahead.
    #[error(
        "the clock of this node is {0} minutes ahead of those of the other members, so its pushes would hide theirs: \
         set it, or let NTP do it"
    )]
    ClockAhead(u64),
    /// The clock of this node is this many hours behind.
    #[error(
        "the clock of this node is {0} hours behind those of the other members, so its pushes would expire early: set \
         it, or let NTP do it"
    )]
    ClockBehind(u64),
    /// Too few members confirmed a replica in time.
    #[error(
        "only {confirmed} of the {required} nodes that `swarm.acknowledge` requires have this change ({problem}): try \
         again, or see `dockless swarm status`"
    )]
    TooFewReplicas {
        /// The number of nodes that have the change.
        confirmed: usize,
        /// The number that must have it.
        required: usize,
        /// The last error of a member that should store a replica.
        problem: String,
    },
    /// Other storage members are reachable, but none could store a push. The text is the last error of one.
    #[error(
        "no other member of the swarm could store a copy of this push ({0}): repair that member and push again, or see \
         `dockless swarm status`"
    )]
    NoSecondCopy(String),
    /// Too few members have voted for a new immutable tag.
    #[error(
        "the immutable tag {tag} was not set, because {needed} of {voters} members must agree, and these did not \
         confirm it: {missing}. Push again when they are back, or remove those that are gone for good with `dockless \
         swarm forget`"
    )]
    NoMajority {
        tag: Tag,
        needed: usize,
        voters: usize,
        /// The names of the members whose votes are missing.
        missing: String,
    },
    /// This node does not know yet whose votes a new immutable tag needs.
    #[error(
        "the immutable tag {0} was not set, because this node has not reached the storage members of its swarm: try \
         again, or see `dockless swarm status`"
    )]
    VotersUnknown(Tag),
    /// The push of another image has the votes for a new immutable tag.
    #[error(
        "the immutable tag {tag} was not set, because the member {member} may be giving it to another image: push \
         again when that member answers, or remove it with `dockless swarm forget` if it is gone for good"
    )]
    TagContested { tag: Tag, member: String },
    /// A change needs this many replicas, and the node has no members.
    #[error(
        "`swarm.acknowledge` requires {0} replicas, but this node is in no swarm: join one, or remove the setting"
    )]
    NoSwarm(usize),
    /// A change needs replicas, and its repository is not shared.
    #[error(
        "`swarm.acknowledge` requires {required} replicas, but {repository} needs a login and is not replicated: run \
         `dockless swarm merge`, set `swarm.private` to `shared` or `members`, or leave it out of `swarm.share`"
    )]
    PrivateNotReplicated {
        /// The number of nodes that must have the change.
        required: usize,
        /// The private repository.
        repository: RepositoryName,
    },
    /// Too few members responded to a lookup.
    #[error(
        "it is not here, and this node has not reached the other members of its swarm: try again, or see `dockless \
         swarm status`"
    )]
    NotConnected,
    /// The members that may have the content are offline.
    #[error(
        "the members of the swarm that may have it are unreachable: try again when they are back, or remove those that \
         are gone for good with `dockless swarm forget`"
    )]
    HoldersUnreachable,
    /// A member has content that the search has missed.
    #[error("a member of the swarm has it, but did not send it: try again")]
    FoundLate,
    /// A pushed manifest lacks this blob, and a member that may have taken its upload is offline or silent.
    #[error(
        "the blob {0} is not here, and may have been uploaded to a member of the swarm that is unreachable: push the \
         image again, or wait until that member is back"
    )]
    UploadUnreachable(Digest),
    /// Members that may have entries of a list are offline or silent.
    #[error(
        "this list may lack entries, because members of the swarm that may have them do not answer: try again when \
         they are back (`dockless swarm status`), or remove those that are gone for good with `dockless swarm forget`"
    )]
    ListersUnreachable,
    /// Listing the repositories would require requests to more than this many members.
    #[error(
        "this swarm has more than {0} members, too many to list the repositories of all: list the tags of a repository \
         by its name, or search in the console"
    )]
    TooManyMembers(usize),
    /// Referrers of other members were not listed or fetched in time.
    #[error("fetching the referrers from other members has not completed: try again")]
    ReferrersIncomplete,
    /// A long list of names has not arrived yet.
    #[error(
        "the tags of this repository are still arriving from another member: try again, or see `dockless status`"
    )]
    ListIncomplete,
    /// Other members have answered, but their changes could not be written to the ledger.
    #[error("this node cannot record the changes of other members, because {0}")]
    Unrecorded(Error),
    /// The registry of this node failed.
    #[error(transparent)]
    Registry(#[from] Error),
}

impl From<LedgerError> for NamesError {
    fn from(error: LedgerError) -> Self {
        Self::Registry(error.into())
    }
}

impl From<NamesError> for Error {
    fn from(error: NamesError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

/// Exchanges changes of tags and manifests with other nodes, and merges them into the ledger.
#[async_trait]
pub trait Names: Send + Sync {
    /// Asks the nodes that have a repository for the latest change of a tag. Has a timeout, like all that follow.
    async fn look_up_tag(&self, repository: &RepositoryName, tag: &Tag) -> TagAnswers;

    /// Asks for the latest changes of all tags. The list is [`Freshness::Unconfirmed`] if this node has a replica but
    /// reaches no other member.
    ///
    /// # Errors
    /// Why the list may lack entries.
    async fn look_up_tags(&self, repository: &RepositoryName) -> Result<Freshness, NamesError>;

    /// Merges the latest changes of some names, as far as members answer. For work that needs no verdict.
    async fn catch_up(&self, repository: &RepositoryName, names: &[Reference]);

    /// Like [`Names::look_up_tags`], without reusing an earlier answer. Returns whether every node that may
    /// have changed a name has answered.
    async fn refresh_completely(&self, repository: &RepositoryName) -> bool;

    /// Like [`Names::catch_up`], before this node changes the names, so that its change becomes the latest.
    ///
    /// # Errors
    /// Why this node must not change them now.
    async fn before_change(
        &self,
        repository: &RepositoryName,
        names: &[Reference],
    ) -> Result<AnnouncedChange, NamesError>;

    /// Gets the consent of a majority of the repository's holders to give a new immutable tag to `image`. Until the
    /// result is dropped, no node gives the tag to another image. Also succeeds if the tag turns out to exist, which
    /// the ledger then shows.
    ///
    /// # Errors
    /// There is no majority. The tag must not be set.
    async fn reserve(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        image: &Digest,
    ) -> Result<AnnouncedChange, NamesError>;

    /// Announces that this node has set names or received content. Returns when the required number of nodes have
    /// replicas.
    ///
    /// # Errors
    /// Too few nodes confirmed a replica in time.
    async fn pushed(&self, repository: &RepositoryName) -> Result<Copies, NamesError>;

    /// Like [`Names::pushed`], for a deletion.
    async fn deleted(&self, repository: &RepositoryName) -> Result<(), NamesError>;

    /// Whether the blobs of a repository are spread over the members, so that a replica lacks some on purpose.
    fn is_spread(&self, repository: &RepositoryName) -> bool;

    /// Confirms that what a search has not found exists on no other node.
    ///
    /// # Errors
    /// Nodes that may have it are unreachable.
    async fn confirm_absent(
        &self,
        repository: &RepositoryName,
        missing: Missing<'_>,
    ) -> Result<(), NamesError>;

    /// Whether the members that are connected have all repositories, as far as this node can tell without asking them.
    ///
    /// # Errors
    /// Why the list of repositories may lack entries.
    fn confirm_catalog(&self) -> Result<Freshness, NamesError>;

    /// Whether this node is one of only two servers in its swarm. Each of the two then has every change that the other
    /// has confirmed.
    fn is_one_of_two(&self) -> bool;

    /// Whether this node is the one of two that serves and changes records alone, and the other does not answer.
    fn goes_on_alone(&self) -> bool;

    /// Asks other nodes which of their repositories have a blob. `repository` limits the search to one repository.
    async fn links(&self, digest: &Digest, repository: Option<&RepositoryName>) -> Vec<BlobLink>;

    /// Manifests or blobs that other nodes store in a repository: a few thousand at most. Empty only if those nodes
    /// store none.
    ///
    /// # Errors
    /// No node with a replica of the repository has responded.
    async fn stored_elsewhere(
        &self,
        repository: &RepositoryName,
        kind: ReferenceKind,
    ) -> Result<Vec<Digest>, NamesError>;

    /// All manifests that other nodes store in a repository, except those that wait for garbage collection.
    ///
    /// # Errors
    /// As [`Names::stored_elsewhere`].
    async fn manifests_elsewhere(&self, repository: &RepositoryName) -> Result<Vec<Digest>, NamesError>;

    /// Asks every member what it has.
    async fn survey(&self) -> Survey;

    /// Whether this node has a replica of a repository, or has pushed to it.
    fn has_replica(&self, repository: &RepositoryName) -> bool;

    /// Whether this node may delete an unused manifest for the whole swarm.
    ///
    /// A node that has only pulled the manifest does not know which tags or indexes need it. `pusher` is the node that
    /// received the push of the manifest, if known.
    fn may_prune(&self, repository: &RepositoryName, pusher: Option<NodeId>) -> bool;

    /// The other reachable nodes with a replica of a repository, followed by the other nodes that have written to it.
    async fn replica_holders(&self, repository: &RepositoryName) -> Vec<NodeId>;

    /// Whether this node only caches a repository. Its retention rules must then not delete what the other members
    /// store.
    fn leaves_retention_to_others(&self, repository: &RepositoryName) -> bool;

    /// The other nodes that mirror the upstream registry of a repository, as far as this node trusts their tags.
    fn mirrors_of(&self, repository: &RepositoryName) -> Vec<NodeId>;

    /// Asks the members for the images that their engines offer under a tag.
    ///
    /// # Errors
    /// No image was found, and an engine that offers the repository does not answer.
    async fn latest_build(&self, repository: &RepositoryName, tag: &Tag) -> Result<LatestBuild, Error>;

    /// Copies the referrers of `subject` from other nodes.
    ///
    /// The inner result fails if a listed referrer could not be copied, or if a node that may be the only one with some
    /// referrers did not respond.
    async fn gather_referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Checked<Result<(), Error>>;
}

/// The [`Names`] of a swarm. Without a swarm, every name is current and nobody is told of changes.
#[derive(Clone, Default)]
pub struct NameSync(pub Option<Arc<dyn Names>>);

impl NameSync {
    /// See [`Names::look_up_tag`].
    pub async fn look_up_tag(&self, repository: &RepositoryName, tag: &Tag) -> TagAnswers {
        let Some(others) = &self.0 else { return TagAnswers::ALONE };
        others.look_up_tag(repository, tag).await
    }

    /// See [`Names::look_up_tags`].
    pub async fn look_up_tags(&self, repository: &RepositoryName) -> Result<Freshness, NamesError> {
        let Some(others) = &self.0 else { return Ok(Freshness::Current) };
        others.look_up_tags(repository).await
    }

    /// See [`Names::catch_up`].
    pub async fn catch_up(&self, repository: &RepositoryName, names: &[Reference]) {
        if let Some(others) = &self.0 {
            others.catch_up(repository, names).await;
        }
    }

    /// Merges the changes of all tags, as far as members answer. Fails only while one is known to have more.
    pub async fn refresh_list(&self, repository: &RepositoryName) -> Result<(), Error> {
        match self.look_up_tags(repository).await {
            Err(error @ NamesError::ListIncomplete) => Err(error.into()),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// See [`Names::gather_referrers`].
    pub async fn gather_referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Checked<Result<(), Error>> {
        let Some(others) = &self.0 else { return Checked::current(Ok(())) };
        others.gather_referrers(repository, subject).await
    }

    pub(crate) fn leaves_retention_to_others(&self, repository: &RepositoryName) -> bool {
        self.0.as_ref().is_some_and(|others| others.leaves_retention_to_others(repository))
    }

    pub(crate) async fn refresh_completely(&self, repository: &RepositoryName) -> bool {
        let Some(others) = &self.0 else { return true };
        others.refresh_completely(repository).await
    }

    /// Gets the latest changes of some names from other nodes, so that a change here becomes the latest one.
    pub async fn before_change(
        &self,
        repository: &RepositoryName,
        mut names: Vec<Reference>,
        manifest: Option<&Digest>,
    ) -> Result<AnnouncedChange, Error> {
        let Some(others) = &self.0 else { return Ok(AnnouncedChange::default()) };
        names.extend(manifest.cloned().map(Reference::Digest));
        others.before_change(repository, &names).await.map_err(Error::from)
    }

    /// See [`Names::reserve`].
    pub async fn reserve(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        image: &Digest,
    ) -> Result<AnnouncedChange, Error> {
        let Some(others) = &self.0 else { return Ok(AnnouncedChange::default()) };
        others.reserve(repository, tag, image).await.map_err(Error::from)
    }

    /// Tells other nodes of a change, and waits until enough of them have confirmed a replica.
    pub async fn replicated(&self, repository: &RepositoryName) -> Result<Copies, Error> {
        let Some(others) = &self.0 else { return Ok(Copies::Enough) };
        others.pushed(repository).await.map_err(Error::from)
    }

    /// Tells other nodes of a deletion. Only logs a warning if too few nodes confirm it, because a client cannot repeat
    /// a deletion.
    pub async fn deleted(&self, repository: &RepositoryName) {
        let Some(others) = &self.0 else { return };
        if let Err(error) = others.deleted(repository).await {
            tracing::warn!(%repository, %error, "replicating a deletion failed; some members may serve the content until it reaches them");
        }
    }
}

/// A change that other nodes expect from this node. Keep it until the change is in the ledger: if it is dropped before,
/// they are told that the change was not made.
#[derive(Default)]
#[must_use]
pub struct AnnouncedChange {
    _guard: Option<Box<dyn Send + Sync>>,
}

impl AnnouncedChange {
    /// Dropping `guard` tells the other nodes, if that is necessary.
    pub fn new(guard: impl Send + Sync + 'static) -> Self {
        Self { _guard: Some(Box::new(guard)) }
    }
}

/// A blob in a repository of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobLink {
    pub repository: RepositoryName,
    /// The size of the blob in bytes.
    pub size: u64,
    /// A manifest of the repository that references it.
    pub referenced_by: Option<Digest>,
    /// When the blob was last pushed, or a pushing client was told that it exists. In milliseconds since 1970 by the
    /// clock of that member.
    pub used_ms: u64,
}
