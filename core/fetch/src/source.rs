//! The trait [`Source`]: other places that have content, such as container engines and other nodes.
//!
//! Nodes work together in two ways. The nodes of a cluster share all metadata. The members of a swarm each have their
//! own metadata, and copy content from each other. A delta is the difference between a blob and a similar blob that the
//! receiver already has.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use dockless_access::Principal;
use dockless_local::{Checked, IndexDuty, Manifest, Page};
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, Tag};
use dockless_runtime::{Priority, Runtime, async_trait};
use dockless_spans::PartRequest;
use dockless_store::{Blob, BlobRead, VerifiedFile};
use futures_util::stream::BoxStream;

use crate::attempts::Attempts;
use crate::deltas::{DeltaAnswer, DeltaRequest};

/// The context of a request to a source: the repository and the user.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RequestContext {
    /// The repository as the client wrote it.
    pub repository: RepositoryName,
    /// The registry that the client means (`?ns=`, which containerd and BuildKit send to a mirror).
    pub namespace: Option<Box<str>>,
    /// The address that the client used for this node, as in image names: `registry.lan:5000`.
    pub host: Option<Box<str>>,
    /// The user.
    pub principal: Principal,
    /// Whether no client has asked. An upstream registry should then not count the request as a pull.
    pub is_prefetch: bool,
}

impl RequestContext {
    /// A request by an anonymous user.
    #[must_use]
    pub fn anonymous(repository: &RepositoryName) -> Self {
        Self {
            repository: repository.clone(),
            namespace: None,
            host: None,
            principal: Principal::Anonymous,
            is_prefetch: false,
        }
    }

    /// A request by the owner of the node.
    #[must_use]
    pub fn by_owner(repository: &RepositoryName) -> Self {
        Self { principal: Principal::Owner, ..Self::anonymous(repository) }
    }
}

/// The kind of a source. Sources are asked in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SourceKind {
    /// A container engine of this machine.
    Engine,
    /// Another registry on the same machine (`swarm.beside`), or the storage of a registry that this node replaces.
    Beside,
    /// The other nodes of a cluster. They share all metadata, so their blobs are linked to repositories here already.
    Cluster,
    /// The other members of a swarm. Their content is copied, including manifests.
    Member,
    /// Blobs over Named Data Networking. They are copied.
    Ndn,
    /// A registry that this node mirrors. Its content is copied, including manifests.
    Upstream,
    /// A registry that is being migrated to this node. Its blobs are copied, and its manifests are passed on to
    /// clients.
    MovedIn,
}

impl SourceKind {
    /// How this node gets the index (the table of files) of a layer that comes from such a source. `None` if the
    /// sending node already has the index.
    pub fn index_duty(self) -> Option<IndexDuty> {
        match self {
            Self::Cluster | Self::Member => None,
            Self::Upstream => Some(IndexDuty::AskUpstream),
            _ => Some(IndexDuty::Build),
        }
    }

    /// Whether the settings can add and remove such sources while the node runs.
    pub(crate) fn is_replaceable(self) -> bool {
        matches!(self, Self::Upstream | Self::MovedIn)
    }
}

/// The fixed properties of a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceTraits {
    /// Its name in logs and metrics, such as `docker unix:///var/run/docker.sock`; unique in a node.
    pub label: String,
    pub kind: SourceKind,
    /// How long to remember that the source lacks something. Zero for engines, whose images can change at any time.
    pub absence_holds: Duration,
    /// Whether the source restricts access, so that its answers must not be shared with other users.
    pub private: bool,
}

impl SourceTraits {
    /// The properties of a source that everybody may read, and whose negative answers are not cached.
    #[must_use]
    pub fn new(label: impl Into<String>, kind: SourceKind) -> Self {
        Self { label: label.into(), kind, absence_holds: Duration::ZERO, private: false }
    }
}

/// Unverified bytes of a blob, in order.
pub type BlobStream = BoxStream<'static, Result<Bytes, SourceError>>;

/// One machine of a source, and the bytes that it sends.
pub struct BlobSender {
    /// Its name, as in [`StreamedBlob::from`].
    pub name: Arc<str>,
    /// The bytes in order. Dropping the stream cancels the transfer.
    pub bytes: BlobStream,
}

/// A blob of a source.
pub enum SourceBlob {
    /// The blob is read from the source without a copy in the store, for one client. The source verifies it while it is
    /// read, see [`Blob::read`].
    InPlace(Blob),
    /// Unverified bytes. They are copied to the store and verified before they are served.
    Foreign {
        /// The size in bytes according to the source, if it knows it.
        size: Option<u64>,
        /// The bytes in order. Dropping the stream cancels the transfer.
        bytes: BlobStream,
    },
    /// Unverified bytes of one of several nodes. Clients may read them while they are received.
    Streamed(StreamedBlob),
}

/// A file of this machine in which the bytes of a blob arrive in any order. A part counts as arrived only after it is
/// verified.
#[async_trait]
pub trait ArrivingFile: Send + Sync {
    /// Waits until more than `held` bytes at the start of the blob have arrived, and returns their number. Returns
    /// `None` if the rest will not arrive.
    async fn grown(&self, held: u64) -> Option<u64>;

    /// A reader for the bytes that [`ArrivingFile::grown`] has reported. It also supports `sendfile`.
    fn reader(&self) -> Option<Arc<dyn BlobRead>> {
        None
    }

    /// Signals that a client waits for the blob. Until then the blob arrives in the background, after the blobs that
    /// clients wait for.
    fn awaited(&self) {}

    /// The average number of bytes of this blob that other nodes have received so far. Those nodes will pass the bytes
    /// on.
    fn received_by_neighbours(&self) -> u64 {
        0
    }

    /// The names of the senders that also supply other nodes with the blob. A slow download does not switch to them:
    /// it would take bandwidth from those nodes, which would then switch too.
    fn shared_senders(&self) -> Vec<Arc<str>> {
        Vec::new()
    }

    /// Whether the first bytes are still on their way through the nodes before this one. The download does not count as
    /// slow meanwhile: otherwise all nodes at the end of a long chain would switch to the registry.
    fn is_on_its_way(&self) -> bool {
        false
    }

    /// Signals that a faster sender takes over, so the file will not become complete.
    fn overtaken(&self) {}

    /// Signals that a delta takes over, so the file will not become complete. Its senders have done nothing wrong.
    fn replaced(&self) {}

    /// Pauses or resumes the requests for further parts, which a delta may make needless.
    fn set_paused(&self, _is_paused: bool) {}

    /// The complete file; `None` if verifying its parts does not prove that the whole file has the right digest.
    fn whole(&self) -> Option<VerifiedFile>;

    /// Signals that the store has taken the file over and moved it.
    fn taken(&self);
}

/// A blob that another node sends.
pub struct StreamedBlob {
    /// The size in bytes according to that node.
    pub size: u64,
    /// The name of the node.
    pub from: Arc<str>,
    /// The bytes in order. Dropping the stream cancels the transfer.
    pub bytes: BlobStream,
    /// The number of all bytes that have arrived so far, if some arrive out of order. While it grows, the transfer is
    /// not given up.
    pub arrived: Option<Arc<AtomicU64>>,
    /// Reads parts of the blob that have not arrived in order yet, if the node can send them. This serves range
    /// requests. After an error, the client must wait for the bytes to arrive in order.
    pub ahead: Option<Arc<dyn BlobRead>>,
    /// The file in which the blob arrives, if any. `ahead` reads from this file, and the store can take the file over
    /// at the end. If the file stays incomplete, `bytes` still yields the whole blob.
    pub file: Option<Arc<dyn ArrivingFile>>,
    /// Called at the end with whether the bytes had the right digest.
    pub verdict: Box<dyn FnOnce(bool) + Send>,
    /// The time limits of the download, which keep running if another sender takes over.
    pub attempts: Attempts,
}

impl StreamedBlob {
    /// A blob whose bytes arrive in order.
    #[must_use]
    pub fn new(size: u64, from: Arc<str>, bytes: BlobStream) -> Self {
        let (arrived, ahead, file, attempts) = Default::default();
        Self { size, from, bytes, arrived, ahead, file, verdict: Box::new(drop), attempts }
    }
}

/// Whether there is room for a blob whose `size` is only the unverified claim of another member.
///
/// The blob may take half of the space that is free for caches, so that a wrong size neither fills the disk nor evicts
/// anything.
pub async fn fits_unconfirmed(runtime: &Runtime, size: u64) -> bool {
    let budget = runtime.budget.clone();
    let available =
        runtime.blocking("measure the free space", move || budget.available(Priority::Cache)).await;
    available.is_ok_and(|available| size <= available / 2)
}

impl fmt::Debug for SourceBlob {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InPlace(blob) => formatter.debug_tuple("InPlace").field(blob).finish(),
            Self::Foreign { size, .. } => {
                formatter.debug_struct("Foreign").field("size", size).finish_non_exhaustive()
            }
            Self::Streamed(blob) => {
                formatter.debug_struct("Streamed").field("size", &blob.size).finish_non_exhaustive()
            }
        }
    }
}

/// Errors of a source. Missing content is an answer, not an error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SourceError {
    /// The source denies access to this user.
    #[error("{0}")]
    Denied(String),
    /// The source is unreachable, is too busy or does not answer.
    #[error("{0}")]
    Unavailable(String),
    /// The source cannot provide this content, but works otherwise.
    #[error("{0}")]
    Refused(String),
    /// A tag has moved to an image that the source cannot get yet, so a cached copy of the tag is outdated.
    #[error("{0}")]
    Superseded(String),
    /// The trust policy of the source refuses the image of a tag, so a cached copy of the tag must not be served.
    #[error("{0}")]
    Blocked(String),
    /// The content of the source is damaged or incomplete.
    #[error("{0}")]
    Damaged(String),
    /// The source has a manifest that names this blob, but not the blob.
    #[error("{registry} lacks the blob {digest}")]
    BlobMissing { registry: String, digest: Digest },
}

/// The status of a source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceStatus {
    /// A description such as `docker 26.1.5, overlay2`.
    pub description: String,
    /// The number of images or repositories that it offers, if known.
    pub images: Option<u64>,
    /// Why the source does not work; `None` if it works.
    pub problem: Option<String>,
    /// A hint for the operator, such as that layers cannot be read in place.
    pub note: Option<String>,
}

/// A place that has content. All methods must have timeouts, and their futures can be dropped at any time. An
/// error means that the source gave no answer.
#[async_trait]
pub trait Source: Send + Sync {
    /// Its fixed properties.
    fn traits(&self) -> &SourceTraits;

    /// Whether the source can have content at present. A swarm without other members cannot, so it must not count as a
    /// source that answered.
    fn is_present(&self) -> bool {
        true
    }

    /// Whether the source restricts access at present. A source overrides this method if the answer can change.
    fn is_private(&self) -> bool {
        self.traits().private
    }

    /// The upstream registry, if this source is one. It is asked only about its own repositories.
    fn upstream(&self) -> Option<&dyn Upstream> {
        None
    }

    /// A manifest by tag or digest; `None` if the source does not have it, or lacks some of its blobs. The caller
    /// verifies the digest.
    async fn manifest(
        &self,
        _context: &RequestContext,
        _reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError> {
        Ok(None)
    }

    /// A blob, if it belongs to an image that the source offers in this repository.
    async fn blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<SourceBlob>, SourceError>;

    /// Streams the byte range `rest`, which reaches to the end of the blob. Only for a source that is a single machine.
    /// `None` if the source lacks the blob, or cannot begin in the middle.
    async fn resume_blob(
        &self,
        _context: &RequestContext,
        _digest: &Digest,
        _rest: Range<u64>,
    ) -> Result<Option<BlobStream>, SourceError> {
        Ok(None)
    }

    /// Finds a machine that sends the `rest` of a blob and is not named in `tried`.
    ///
    /// The stream ends at the first failure, and the caller then chooses the next sender. If the source is a single
    /// machine, the name of that machine is the label of the source.
    async fn sender(
        &self,
        context: &RequestContext,
        digest: &Digest,
        rest: Range<u64>,
        tried: &[Arc<str>],
        _attempts: &Attempts,
    ) -> Result<Option<BlobSender>, SourceError> {
        let name: Arc<str> = self.traits().label.as_str().into();
        if tried.contains(&name) {
            return Ok(None);
        }
        Ok(self.resume_blob(context, digest, rest).await?.map(|bytes| BlobSender { name, bytes }))
    }

    /// Repositories of the same registry as `like` in which the source may have a blob. [`Source::blob`] says whether it
    /// has.
    async fn repositories_with(&self, _like: &RepositoryName, _digest: &Digest) -> Vec<RepositoryName> {
        Vec::new()
    }

    /// The referrers of a digest, if the content of this source is served without being stored.
    async fn referrers_in_place(
        &self,
        _repository: &RepositoryName,
        _subject: &Digest,
    ) -> Result<Vec<Descriptor>, SourceError> {
        Ok(Vec::new())
    }

    /// Fetches a part of a layer: a byte range, the layer's index, or the recorded order in which the layer is read.
    ///
    /// Returns `None` if the source does not offer the part, so that the whole blob must be read. A source that
    /// consists of several nodes asks its next node if `is_right` rejects the bytes.
    ///
    /// # Errors
    /// [`SourceError`]: it gave no answer, or wrong bytes.
    async fn layer_part(
        &self,
        _request: &PartRequest,
        _is_right: &(dyn for<'a> Fn(&'a Bytes) -> bool + Sync),
    ) -> Result<Option<Bytes>, SourceError> {
        Ok(None)
    }

    /// Asks for a delta in place of a blob that a machine is already sending. `sender` is the name of that machine, as
    /// in [`StreamedBlob::from`].
    async fn delta(
        &self,
        _request: &DeltaRequest,
        _sender: &str,
    ) -> Result<DeltaAnswer<BlobStream>, SourceError> {
        Ok(DeltaAnswer::Unsupported)
    }

    /// The tags of a repository, unsorted and without duplicates; `None` if the source does not have the repository.
    async fn tags(&self, _context: &RequestContext) -> Result<Option<Vec<Tag>>, SourceError> {
        Ok(None)
    }

    /// Like [`Source::tags`]. A source that consists of several nodes also says whether all of them have answered.
    async fn checked_tags(&self, context: &RequestContext) -> Result<Checked<Option<Vec<Tag>>>, SourceError> {
        self.tags(context).await.map(Checked::current)
    }

    /// Whether this registry is taking a repository over from the source, so that its name is the registry's own.
    async fn hands_over(&self, _repository: &RepositoryName) -> Result<bool, SourceError> {
        Ok(false)
    }

    /// Whether the source hands over a repository below `namespace/` that [`Source::repositories`] does not list.
    async fn hands_over_below(&self, _namespace: &str) -> Result<bool, SourceError> {
        Ok(false)
    }

    /// The repositories that the source offers to a user, unsorted and without duplicates.
    async fn repositories(&self, _principal: &Principal) -> Result<Vec<RepositoryName>, SourceError> {
        Ok(Vec::new())
    }

    /// The next page of repositories after `last`, for a source that has too many to list at once. Other sources return
    /// `None`.
    ///
    /// The source sets its own time limits. The page is complete up to its `next`, and has about `limit` items per
    /// node.
    async fn page_of_repositories(
        &self,
        _principal: &Principal,
        _last: Option<&str>,
        _limit: usize,
    ) -> Option<Checked<Page<RepositoryName>>> {
        None
    }

    /// Deletes the source's files of images that were deleted on this node. Applies only if the source is the storage
    /// of a registry that this node replaces.
    async fn sweep(&self) -> Result<Swept, SourceError> {
        Ok(Swept::default())
    }

    /// The content of the registry that only this source stores.
    async fn left_in_place(&self) -> Result<LeftInPlace, SourceError> {
        Ok(LeftInPlace::default())
    }

    /// Its current status.
    async fn status(&self) -> SourceStatus;
}

/// What a node serves from the storage of the registry that it replaces, without having it in its own.
#[derive(Debug, Default)]
pub struct LeftInPlace {
    /// The repositories with tags or manifests that are not taken over.
    pub repositories: Vec<RepositoryName>,
    /// Whether images that are taken over have their layers only there.
    pub has_layers: bool,
}

/// What a source has deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Swept {
    /// The files whose space is free now.
    pub files: u64,
    /// The total size of those files, in bytes.
    pub bytes: u64,
}

/// A registry that this node mirrors. On this node, its repositories have the registry's name as a prefix:
/// `docker.io/library/alpine`. Only the registry can change its tags.
#[async_trait]
pub trait Upstream: Send + Sync {
    /// Whether `repository` mirrors a repository of this registry.
    fn owns(&self, repository: &RepositoryName) -> bool;

    /// The repository of this registry that a client's request may refer to; `None` if the request cannot be for this
    /// registry.
    fn named(&self, context: &RequestContext) -> Option<UpstreamName>;

    /// How long an answer about a tag is used again.
    fn fresh_for(&self) -> Duration;

    /// The repositories in the catalog of the registry, with their names here; empty if it has no catalog.
    ///
    /// # Errors
    /// [`SourceError`]: the complete list could not be read with the credentials of this node.
    async fn catalog(&self) -> Result<Vec<RepositoryName>, SourceError>;

    /// The referrers of a digest; empty if the registry does not list them.
    async fn referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Result<Vec<Digest>, SourceError>;

    /// The current digest of a tag; `None` if the tag does not exist. Does not count as a download.
    async fn resolve(&self, context: &RequestContext, tag: &Tag) -> Result<Option<Digest>, SourceError>;

    /// Makes sure that a tag which was not found is gone, before its copy is deleted.
    ///
    /// # Errors
    /// [`SourceError`]: the registry itself did not confirm that the tag is gone.
    async fn confirm_deletion(&self, repository: &RepositoryName, tag: &Tag) -> Result<(), SourceError>;

    /// Whether the registry confirms that a repository has a blob. Does not download it.
    async fn has_blob(&self, repository: &RepositoryName, digest: &Digest) -> bool;

    /// Whether this node logs in to the registry. If so, the node must not share content that requires the login.
    fn may_be_private(&self) -> bool;

    /// Whether this node reads the repository with the credentials of a client. The node has those credentials only for
    /// a short time.
    fn needs_client_login(&self, _repository: &RepositoryName) -> bool {
        false
    }

    /// Whether the operator has declared the registry's private repositories public on this node.
    fn shares_private(&self) -> bool {
        false
    }

    /// Whether the registry shows a manifest to callers without credentials. With `None`, any sign of the repository
    /// counts.
    async fn is_public(
        &self,
        repository: &RepositoryName,
        manifest: Option<&Reference>,
    ) -> Result<bool, SourceError>;
}

/// The repository of an upstream registry that a client means.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpstreamName {
    /// Its name on this node.
    pub repository: RepositoryName,
    /// Whether the client named the registry. Otherwise it may mean a repository of this node.
    pub explicit: bool,
}
