//! The trait [`CopyEndpoint`]: a registry from or to which images are copied.

use std::ops::Range;

use bytes::Bytes;
use dockless_meta::command::TagCondition;
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, Tag};
use dockless_runtime::async_trait;

use crate::content::Manifest;
use crate::deltas::{DeltaAnswer, DeltaRequest};
use crate::source::{BlobStream, SourceError};

/// The header of a `HEAD` for a manifest with which a copier asks for what the registry stores itself. With the value
/// [`WITH_EARLIER`], the response has this header with the digests that the tag had before.
pub const STORED_HEADER: &str = "dockless-stored";

/// See [`STORED_HEADER`].
pub const WITH_EARLIER: &str = "earlier";

/// The `Via` of requests to a registry that is being moved in. A node that moves one in refuses them, because the old
/// address may lead to itself or to another member by now.
pub const MOVE_IN_VIA: &str = "1.1 dockless-move-in";

/// An upload that a copier has begun.
#[derive(Clone, Debug)]
pub struct BlobUpload {
    /// Its repository.
    pub repository: RepositoryName,
    /// The blob.
    pub digest: Digest,
    /// Where it continues. Only the endpoint reads it.
    pub location: String,
    /// The repository from which the blob could not be mounted.
    pub from: Option<RepositoryName>,
}

/// A registry as the source or target of a copy: this node, or any other. All requests have time limits.
///
/// Each error names the registry. [`SourceError::Unavailable`] means that the same request may work in a moment.
#[async_trait]
pub trait CopyEndpoint: Send + Sync {
    /// Its name in messages. Two endpoints with the same name are one registry.
    fn name(&self) -> &str;

    /// Checks that it answers, and accepts the login if there is one.
    async fn check(&self) -> Result<(), SourceError>;

    /// How many of its lists have come with the warning that a member which may have more does not answer.
    fn incomplete_lists(&self) -> u64;

    /// All repositories that it lists.
    async fn repositories(&self) -> Result<Vec<RepositoryName>, SourceError>;

    /// All tags of a repository; `None` if that does not exist.
    async fn tags(&self, repository: &RepositoryName) -> Result<Option<Vec<Tag>>, SourceError>;

    /// The digest of a manifest. With `is_stored`, one that the registry only passes on from elsewhere does not count.
    async fn resolve(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
        is_stored: bool,
    ) -> Result<Option<Digest>, SourceError>;

    /// The latest manifests that a tag has left, if the registry tells.
    async fn earlier(&self, repository: &RepositoryName, tag: &Tag) -> Result<Vec<Digest>, SourceError>;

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

    /// The size of a blob; `None` if the repository lacks it.
    async fn blob_size(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<u64>, SourceError>;

    /// The `rest` of a blob, which ends with it; `None` if the repository lacks the blob.
    async fn read_blob(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        rest: Range<u64>,
    ) -> Result<Option<BlobStream>, SourceError>;

    /// The layers from which the registry may make a delta to one, the best first; `None` if it knows no deltas.
    async fn similar_layers(&self, repository: &RepositoryName, digest: &Digest) -> Option<Vec<Digest>>;

    /// A part of a delta.
    async fn delta(&self, request: &DeltaRequest) -> Result<DeltaAnswer<BlobStream>, SourceError>;

    /// Appends to an upload what windows rebuild. Only for a registry that answers [`CopyEndpoint::similar_layers`].
    async fn append_delta(&self, upload: &mut BlobUpload, windows: Bytes) -> Result<(), SourceError>;

    /// Mounts a blob from the repository `from`, or from any; or else begins its upload.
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

    /// The offset at which an interrupted upload continues; `None` if it cannot.
    async fn upload_offset(&self, upload: &mut BlobUpload) -> Option<u64>;

    /// Cancels an upload. If that fails, it expires.
    async fn cancel(&self, upload: &BlobUpload);

    /// Stores a manifest; `false` if the tag does not meet `only_if`, which other registries may ignore.
    async fn put_manifest(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
        manifest: &Manifest,
        only_if: Option<TagCondition>,
    ) -> Result<bool, SourceError>;

    /// Deletes a tag that points to `digest`, and no other tag. Deleting a missing one succeeds.
    async fn delete_tag(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        digest: &Digest,
    ) -> Result<(), SourceError>;
}
