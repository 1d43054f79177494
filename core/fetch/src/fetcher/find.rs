//! Finds content on this node, or otherwise at its sources (engines, other nodes, upstream registries). Also decides
//! when content that was not found may be reported as absent.

use std::sync::Arc;

use bytes::Bytes;
use dockless_local::{
    BlobBody, BlobContent, Error, Fetch, Manifest, ManifestHead, Missing, NameSync, Origin,
};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::async_trait;

use super::Fetcher;
use crate::public_name;
use crate::source::{RequestContext, UpstreamName};

impl Fetcher {
    /// Finds a manifest on this node or at a source, without recording a pull.
    ///
    /// A tag that is unknown here may resolve to the latest build that a container engine has under that tag. Tags are
    /// read as the ledger has them: whether they are current, or absent, is for the lookup of `core/contents` to say.
    pub async fn find_manifest(
        self: &Arc<Self>,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<(Manifest, Origin), Error> {
        let successor = self.successor(&context.repository, reference);
        let reference = successor.as_ref().unwrap_or(reference);
        let here = self.local.unless_behind(|| self.local.manifest(&context.repository, reference));
        let mut here = here.await;
        let is_unknown = matches!(here, Err(Error::ManifestUnknown));
        let build = if is_unknown { self.latest_build(context, reference).await? } else { None };
        let reference = build.as_ref().unwrap_or(reference);
        if build.is_some() {
            here = Box::pin(self.local.manifest(&context.repository, reference)).await;
        }
        let found = match here {
            Err(Error::ManifestUnknown) if !self.sources.is_empty() => {
                self.missing_manifest(context, reference).await
            }
            here => here,
        };
        self.unless_manifest_is_away(&context.repository, reference, found).await
    }

    /// Like [`Fetcher::find_manifest`], without the bytes.
    pub async fn find_head(
        self: &Arc<Self>,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<ManifestHead, Error> {
        let successor = self.successor(&context.repository, reference);
        let reference = successor.as_ref().unwrap_or(reference);
        let here = || std::future::ready(self.local.manifest_head(&context.repository, reference));
        let mut here = self.local.unless_behind(here).await;
        let is_unknown = matches!(here, Err(Error::ManifestUnknown));
        let build = if is_unknown { self.latest_build(context, reference).await? } else { None };
        let reference = build.as_ref().unwrap_or(reference);
        if build.is_some() {
            here = self.local.manifest_head(&context.repository, reference);
        }
        if matches!(here, Err(Error::ManifestUnknown)) && !self.sources.is_empty() {
            let head = |(Manifest { digest, media_type, bytes }, _)| ManifestHead {
                digest,
                media_type,
                size: bytes.len() as u64,
            };
            here = self.missing_manifest(context, reference).await.map(head);
        }
        self.unless_manifest_is_away(&context.repository, reference, here).await
    }

    /// Like [`Fetcher::unless_unreachable`], for a digest or a tag that the ledger has.
    async fn unless_manifest_is_away<T>(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
        found: Result<T, Error>,
    ) -> Result<T, Error> {
        if found.is_err()
            && let Reference::Tag(tag) = reference
            && self.local.unrecorded.latest_target(&self.local.view()?, repository, tag)?.is_none()
        {
            return found;
        }
        self.unless_unreachable(repository, Missing::Manifest(reference), found).await
    }

    /// The new image to serve for a mirrored tag that has moved upstream, while the stored tag still names the old one.
    fn successor(&self, repository: &RepositoryName, reference: &Reference) -> Option<Reference> {
        let Reference::Tag(tag) = reference else { return None };
        self.sources.upstream_of(repository)?;
        let handover = self.successors.find(repository, tag)?;
        handover.is_offered().then(|| Reference::Digest(handover.successor.clone()))
    }

    /// Gets a manifest from a source. Also returns the position of that source in the list of sources.
    pub async fn manifest_elsewhere(
        self: &Arc<Self>,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<(Manifest, usize), Error> {
        // If the tag is known here, ask for its digest. A tag that another node set can point to a manifest that only
        // other nodes have.
        let known = match reference {
            Reference::Tag(tag) => {
                let target =
                    self.local.unrecorded.latest_target(&self.local.view()?, &context.repository, tag)?;
                target.map(Reference::Digest)
            }
            Reference::Digest(_) => None,
        };
        let won = self.manifest(context, known.as_ref().unwrap_or(reference)).await?;
        let keeps_copy_of_member = self.sources.is_member(won.source) && !self.local.settings.read_only;
        if keeps_copy_of_member || self.sources.is_mirrored(&context.repository) {
            self.cache_manifest(&context.repository, &won.content).await?;
        }
        Ok((won.content, won.source))
    }

    pub(super) async fn cache_manifest(
        &self,
        repository: &RepositoryName,
        manifest: &Manifest,
    ) -> Result<(), Error> {
        let stored = match self.visibilities.record_before(repository, &manifest.digest).await {
            Ok(()) => self.keep_copy(repository, manifest).await,
            unrecorded => unrecorded,
        };
        match stored {
            // On a full disk, the manifest is served without being stored.
            Err(Error::DiskFull) => Ok(()),
            result => result,
        }
    }

    /// A blob of this node or of a source, without recording a pull.
    pub async fn open_blob(&self, context: &RequestContext, digest: &Digest) -> Result<BlobContent, Error> {
        match self.local.blob(&context.repository, digest).await {
            Err(Error::BlobUnknown) if !self.sources.is_empty() => {
                Ok(self.blob(context, digest).await?.content)
            }
            here => Ok(here?.0),
        }
    }

    /// The bytes of a small blob; `None` if it has more than `bytes_max`.
    pub async fn read_blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
        bytes_max: usize,
    ) -> Result<Option<Bytes>, Error> {
        let content = self.open_blob(context, digest).await?;
        let size = usize::try_from(content.size).ok().filter(|size| *size <= bytes_max);
        match (content.body, size) {
            (_, None) => Ok(None),
            (BlobBody::Cached(bytes), _) => Ok(Some(bytes)),
            (BlobBody::File(blob), Some(size)) => self.local.load_blob(digest, &blob, size).await.map(Some),
        }
    }

    /// Confirms that what was not found really does not exist, and fails if that is uncertain.
    pub async fn confirm_absent(
        &self,
        repository: &RepositoryName,
        missing: Missing<'_>,
    ) -> Result<(), Error> {
        // No other node needs to confirm, because the upstream registry decides what exists in a mirrored repository.
        if self.sources.is_mirrored(repository) {
            return Ok(());
        }
        self.local.follows_cluster()?;
        match &self.names.0 {
            Some(others) => others.confirm_absent(repository, missing).await.map_err(Error::from),
            None => Ok(()),
        }
    }

    /// Returns the result of a lookup. An "unknown" error is returned only if [`Fetcher::confirm_absent`] succeeds;
    /// otherwise the error of that check is returned.
    pub async fn unless_unreachable<T>(
        &self,
        repository: &RepositoryName,
        missing: Missing<'_>,
        found: Result<T, Error>,
    ) -> Result<T, Error> {
        if matches!(found, Err(Error::ManifestUnknown | Error::BlobUnknown | Error::NameUnknown)) {
            self.confirm_absent(repository, missing).await?;
        }
        found
    }
}

#[async_trait]
impl Fetch for Fetcher {
    fn names(&self) -> &NameSync {
        &self.names
    }

    fn is_mirrored(&self, repository: &RepositoryName) -> bool {
        self.sources.is_mirrored(repository)
    }

    fn may_mean_docker_hub(&self, repository: &RepositoryName) -> bool {
        let name = public_name::named(public_name::DOCKER, &RequestContext::by_owner(repository));
        name.is_some_and(|UpstreamName { repository, explicit }| {
            !explicit
                && (self.sources.is_mirrored(&repository) || !self.other_mirrors(&repository).is_empty())
        })
    }

    fn running_downloads(&self) -> Vec<(RepositoryName, Digest)> {
        self.downloads.running()
    }

    async fn lacks_manifest(&self, repository: &RepositoryName, digest: &Digest) -> bool {
        let context = RequestContext::by_owner(repository);
        let name = Reference::Digest(digest.clone());
        matches!(self.manifest(&context, &name).await, Err(Error::ManifestUnknown))
    }

    async fn fetch_manifest(
        self: Arc<Self>,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<(), Error> {
        self.find_manifest(&RequestContext::by_owner(repository), &Reference::Digest(digest.clone()))
            .await
            .map(drop)
    }

    async fn fetch_blob(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        self.copy(&RequestContext::by_owner(repository), digest).await.map(drop)
    }
}
