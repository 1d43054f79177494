//! The traits for the endpoints between which images are copied, and the HTTP headers that nodes add to the registry
//! API.
//!
//! Each trait extends the one before it:
//!
//! | trait | added ability | example of an endpoint |
//! | --- | --- | --- |
//! | [`CopyEndpoint`] | reading images | the files of an import |
//! | [`CopyTarget`] | writing images | the files of an export |
//! | [`ReplicationEndpoint`] | deleting tags and reading their history | this registry |
//! | [`RemoteEndpoint`] | testing the login | another registry |

use std::ops::Range;

use bytes::Bytes;
use dockless_local::Manifest;
use dockless_meta::command::TagCondition;
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, Tag, media_type};
use dockless_runtime::async_trait;
use serde_json::json;

use crate::deltas::{DeltaAnswer, DeltaRequest};
use crate::source::{BlobStream, SourceError};

/// A request header that asks a registry to answer only from what it stores itself. The copier (the code that copies
/// images) sends it.
///
/// On a `HEAD` request for a tag, the value [`WITH_EARLIER`] also asks for the digests that the tag pointed to before.
/// The response lists those digests in the same header.
///
/// On a request for referrers, a mirror lists only its cached referrers, and repeats the header in its response.
pub const STORED_HEADER: &str = "dockless-stored";

/// See [`STORED_HEADER`].
pub const WITH_EARLIER: &str = "earlier";

/// The header with the time at which a tag was pushed, in milliseconds since 1970.
///
/// A copier sends it with a `PUT`. It is also in the response to a request with [`STORED_HEADER`], where 0 means that
/// the time is unknown.
pub const PUSHED_HEADER: &str = "dockless-pushed-ms";

/// The header of a 404 for a request with [`WITH_EARLIER`], if the tag was deleted. Its value is a [`Deletion`].
pub const DELETED_HEADER: &str = "dockless-deleted";

/// A header of a 404 response. It says that the missing tag is too old for the registry's retention rules to keep.
///
/// The request must have [`STORED_HEADER`], and must give the tag's push time in [`PUSHED_HEADER`].
pub const EXPIRED_HEADER: &str = "dockless-expired";

/// A permission that a login may have in a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// To list tags and pull.
    Pull,
    /// To push.
    Push,
    /// To delete tags.
    Delete,
}

/// The `User-Agent` of replication rules and prefetches. Their requests do not count as pulls.
pub const REPLICATION_AGENT: &str = "dockless-replication";

/// A response header that marks an answer which the node could not confirm with other nodes or with the upstream
/// registry. Its value is the reason, such as `upstream_down`.
pub const UNCONFIRMED_HEADER: &str = "dockless-unconfirmed";

/// The value of `UNCONFIRMED_HEADER` for an earlier image of a tag, whose newest image is on a member that is away.
pub const PREVIOUS_IMAGE: &str = "previous_image";

/// A response header that marks a list which may lack entries. Nothing may be deleted because it is not in that list.
pub const INCOMPLETE_HEADER: &str = "dockless-incomplete";

/// The value of `INCOMPLETE_HEADER` if the list is that of one of two servers, and so is good enough for a copy.
pub const ONE_OF_TWO: &str = "one_of_two";

/// A header of a 503 response. It says that the tag has moved to a newer image, which the node cannot fetch.
pub const SUPERSEDED_HEADER: &str = "dockless-superseded";

/// The value of `SUPERSEDED_HEADER` while the node is still waiting for the newer image.
///
/// During this wait, a cache must not serve its own copy of the tag. After the wait, pulls fall back to the previous
/// image.
pub const STILL_AWAITED: &str = "awaited";

/// The header with the message of a 403 or 503, for a response whose body a client does not get or read.
pub const ERROR_HEADER: &str = "dockless-error";

/// How the message in `ERROR_HEADER` begins if the trust policy refuses an image.
pub const POLICY_REFUSAL: &str = "the trust policy for";

/// With `true`, a caller who may push reads what the trust policy refuses. With `false`, it gets no such exemption.
pub const UNVERIFIED_HEADER: &str = "dockless-unverified";

/// The `Via` header that a node sends to an old registry while it migrates that registry's content.
///
/// A migrating node refuses requests with this header. That prevents a loop if the old registry's address already
/// points to this node or to another node of the same registry.
pub const MOVE_IN_VIA: &str = "1.1 dockless-move-in";

/// An upload that a copier has begun.
#[derive(Clone, Debug)]
pub struct BlobUpload {
    pub repository: RepositoryName,
    /// The blob.
    pub digest: Digest,
    /// Where the upload continues. Only the endpoint interprets this text.
    pub location: String,
    /// The repository from which the blob could not be mounted.
    pub from: Option<RepositoryName>,
}

/// The history of a tag, as a registry reports it. A caller who may not push gets [concealed](TagPast::conceal) digests.
#[derive(Clone, Debug, Default)]
pub struct TagPast {
    /// The latest manifests that the tag pointed to before.
    pub earlier: Vec<Digest>,
    /// Set if the tag was deleted.
    pub deletion: Option<Deletion>,
}

impl TagPast {
    /// Stands for a digest: a caller who knows the image recognises it, and no other can pull it.
    #[must_use]
    pub fn conceal(digest: &Digest) -> Digest {
        Digest::sha256(format!("concealed {digest}").as_bytes())
    }

    /// Whether the tag pointed to this manifest before.
    #[must_use]
    pub fn had(&self, digest: &Digest) -> bool {
        self.earlier.contains(digest) || self.earlier.contains(&Self::conceal(digest))
    }

    /// The deletion of the tag, if it pointed to this manifest then.
    #[must_use]
    pub fn deletion_of(self, digest: &Digest) -> Option<Deletion> {
        self.deletion
            .filter(|deletion| deletion.digest == *digest || deletion.digest == Self::conceal(digest))
    }
}

/// The deletion of a tag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// The manifest that the tag pointed to.
    pub digest: Digest,
    /// When the tag was deleted, in milliseconds since 1970.
    pub at_ms: u64,
    /// Whether the tag's repository has a retention rule. Such a rule could delete the tag again if it were copied
    /// back.
    pub has_retention: bool,
    /// Whether the retention rule knew only a guess of the tag's push time.
    pub is_guessed: bool,
}

impl Deletion {
    /// The value of [`DELETED_HEADER`]: `DIGEST TIME [retention] [guessed]`.
    #[must_use]
    pub fn to_header(&self) -> String {
        let word = |is_set, word| if is_set { word } else { "" };
        let retention = word(self.has_retention, " retention");
        let guessed = word(self.is_guessed, " guessed");
        format!("{} {}{retention}{guessed}", self.digest, self.at_ms)
    }

    /// Parses the value of [`DELETED_HEADER`].
    #[must_use]
    pub fn from_header(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let digest = words.next()?.parse().ok()?;
        let at_ms = words.next()?.parse().ok()?;
        let has = |wanted| words.clone().any(|word| word == wanted);
        Some(Self { digest, at_ms, has_retention: has("retention"), is_guessed: has("guessed") })
    }
}

/// An empty index for deleting a tag in a registry that can delete only manifests.
///
/// The tag is moved to this index, and then the index is deleted. The index is the same on each attempt, so that an
/// interrupted deletion is recognised.
#[must_use]
pub fn deletion_placeholder(tag: &Tag, image: &Digest) -> Manifest {
    let index = json!({
        "schemaVersion": 2, "mediaType": media_type::OCI_INDEX, "manifests": [],
        "annotations": { "dockless.deleted": format!("{tag}@{image}") },
    });
    let bytes = Bytes::from(index.to_string());
    Manifest { digest: Digest::sha256(&bytes), media_type: media_type::OCI_INDEX.to_owned(), bytes }
}

/// The source of a copy: this node, another registry, or files. All requests have time limits.
///
/// The methods with a default implementation only add information or save bytes. A copy is correct without them.
///
/// Each error names the registry. [`SourceError::Unavailable`] means that the same request may work in a moment.
#[async_trait]
pub trait CopyEndpoint: Send + Sync {
    /// The endpoint's name in messages. Two endpoints with the same name are one registry.
    fn name(&self) -> &str;

    /// Checks that the endpoint answers, and that it accepts the login if there is one.
    async fn check(&self) -> Result<(), SourceError> {
        Ok(())
    }

    /// The number of lists that came with a warning that they may be incomplete, because a member did not answer.
    fn incomplete_lists(&self) -> u64 {
        0
    }

    /// All repositories that the endpoint lists. They are strings because some registries accept names that the
    /// specification does not.
    async fn repositories(&self) -> Result<Vec<String>, SourceError>;

    /// All tags of a repository; `None` if the repository does not exist.
    async fn tags(&self, repository: &RepositoryName) -> Result<Option<Vec<Tag>>, SourceError>;

    /// The digest of a manifest. If `is_stored` is set, only a manifest that the registry stores itself counts, and
    /// every refusal to answer is reported as [`SourceError::Denied`].
    async fn resolve(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
        is_stored: bool,
    ) -> Result<Option<Digest>, SourceError>;

    /// The manifest of a tag and when it was pushed, in milliseconds since 1970, if the registry tells.
    async fn pushed(
        &self,
        _repository: &RepositoryName,
        _tag: &Tag,
    ) -> Result<Option<(Digest, u64)>, SourceError> {
        Ok(None)
    }

    /// A manifest. The caller verifies its digest.
    async fn manifest(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError>;

    /// The referrers of a manifest; `None` if the registry has no referrers API.
    async fn referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Result<Option<Vec<Descriptor>>, SourceError>;

    /// The referrers that a mirror has cached; `None` unless the endpoint mirrors the repository.
    async fn cached_referrers(
        &self,
        _repository: &RepositoryName,
        _subject: &Digest,
    ) -> Result<Option<Vec<Descriptor>>, SourceError> {
        Ok(None)
    }

    /// The size of a blob; `None` if the repository lacks it.
    async fn blob_size(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<u64>, SourceError>;

    /// Reads the range `rest`, which extends to the end of the blob; `None` if the repository lacks the blob.
    async fn read_blob(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        rest: Range<u64>,
    ) -> Result<Option<BlobStream>, SourceError>;

    /// The layers from which a delta could rebuild the layer `digest`, the best first; `None` if the registry does not
    /// support deltas.
    async fn similar_layers(&self, _repository: &RepositoryName, _digest: &Digest) -> Option<Vec<Digest>> {
        None
    }

    /// Requests the next windows of a delta. Each window rebuilds one range of the layer.
    async fn delta(&self, _request: &DeltaRequest) -> Result<DeltaAnswer<BlobStream>, SourceError> {
        Ok(DeltaAnswer::Unsupported)
    }
}

/// The target of a copy. It is read to find out what it has already.
#[async_trait]
pub trait CopyTarget: CopyEndpoint {
    /// Tries to mount a blob from the repository `from`, or from any repository. Returns `None` if that worked, and
    /// otherwise begins and returns an upload.
    async fn mount_or_begin(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        from: Option<&RepositoryName>,
    ) -> Result<Option<BlobUpload>, SourceError>;

    /// Sends the `rest` of a blob and finishes the upload. The registry verifies the digest.
    async fn upload(
        &self,
        upload: &mut BlobUpload,
        rest: Range<u64>,
        bytes: BlobStream,
    ) -> Result<(), SourceError>;

    /// The offset at which an interrupted upload continues. Returns `None` if the upload cannot continue, and an error
    /// if its state is unknown.
    async fn upload_offset(&self, _upload: &mut BlobUpload) -> Result<Option<u64>, SourceError> {
        Ok(None)
    }

    /// Cancels an upload. If the request fails, the upload expires later.
    async fn cancel(&self, _upload: &BlobUpload) {}

    /// Sends `windows` of a delta. The registry rebuilds their bytes and appends them to the upload. Only for a
    /// registry that answers [`CopyEndpoint::similar_layers`].
    async fn append_delta(&self, upload: &mut BlobUpload, windows: Bytes) -> Result<(), SourceError>;

    /// Stores a manifest; `false` if the tag does not meet `only_if`. A new tag gets the time `pushed_ms`. Registries
    /// other than Dockless may ignore both arguments.
    async fn put_manifest(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
        manifest: &Manifest,
        only_if: Option<TagCondition>,
        pushed_ms: Option<u64>,
    ) -> Result<bool, SourceError>;
}

/// Either side of a replication rule.
#[async_trait]
pub trait ReplicationEndpoint: CopyTarget {
    /// Whether the registry has logins but is read without one, so that its lists show only public content.
    async fn lists_only_public(&self) -> Result<bool, SourceError>;

    /// The past of a tag, as far as the registry tells.
    async fn past(&self, repository: &RepositoryName, tag: &Tag) -> Result<TagPast, SourceError>;

    /// Whether the registry's retention rules would remove a tag that it lacks, had the tag been pushed at `pushed_ms`.
    async fn would_expire(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        pushed_ms: u64,
    ) -> Result<bool, SourceError>;

    /// Deletes `tag` if it points to `digest`, or to the [`deletion_placeholder`] for that digest. Other tags of the
    /// same image stay. Deleting a missing tag succeeds.
    async fn delete_tag(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        digest: &Digest,
    ) -> Result<(), SourceError>;
}

/// The other registry of a replication rule.
#[async_trait]
pub trait RemoteEndpoint: ReplicationEndpoint {
    /// Like [`CopyEndpoint::check`], but fails unless the answer is that of a registry which can be used.
    async fn test(&self) -> Result<(), SourceError>;

    /// Tries a request that needs a permission, and changes nothing.
    async fn test_permission(
        &self,
        repository: &RepositoryName,
        permission: Permission,
    ) -> Result<(), SourceError>;
}
