//! Pulls of manifests and blobs.

use bytes::{Bytes, BytesMut};
use dockless_meta::command::Command;
use dockless_meta::view::View;
use dockless_oci::manifest::{ParsedManifest, ReferenceKind};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_store::{Blob, ChainList, StoreError};

use crate::cache::ITEM_BYTES_MAX;
use crate::content::{BlobBody, BlobContent, Manifest, ManifestHead};
use crate::error::Error;
use crate::names::Freshness;
use crate::pulls::{ClientInfo, Delivery, Lookup, Origin, PulledContent};
use crate::registry::Registry;
use crate::source::RequestContext;
use crate::statistics::Content;
use crate::upstream::UpstreamName;

impl Registry {
    /// A manifest by tag or digest, from the repository or from a source.
    ///
    /// [`Error::Unavailable`] if it is not here and no source answers.
    pub async fn manifest(&self, context: &RequestContext, reference: &Reference) -> Result<Manifest, Error> {
        Ok(self.pull_manifest(context, reference, ClientInfo::default()).await?.0)
    }

    /// Like [`Registry::manifest`], and records the pull for [`Registry::pulls`].
    pub async fn pull_manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
        client: ClientInfo,
    ) -> Result<(Manifest, Delivery), Error> {
        let began = self.inner.runtime.clock.monotonic();
        let (manifest, origin) = self.find_manifest(context, reference).await?;
        self.inner.statistics.pull(Content::Manifest);
        self.note_use(&context.repository, reference, &manifest.digest).await;
        let tag = if let Reference::Tag(tag) = reference { Some(tag.clone()) } else { None };
        let size = manifest.bytes.len() as u64;
        let pulled = (PulledContent::Manifest(tag), &manifest.digest, size);
        let delivery =
            self.pulls.record(&self.inner.runtime, began, (origin, None), (context, client), pulled);
        Ok((manifest, delivery))
    }

    /// Like [`Registry::manifest`], with the name of its origin. Does not count as a pull.
    pub async fn look_up(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<(Manifest, &str), Error> {
        let (manifest, origin) = self.find_manifest(context, reference).await?;
        Ok((manifest, self.pulls.label(origin)))
    }

    async fn find_manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<(Manifest, Origin), Error> {
        let successor = self.successor(&context.repository, reference);
        let reference = successor.as_ref().unwrap_or(reference);
        let found = match self.manifest_here(&context.repository, reference).await {
            Err(Error::ManifestUnknown) if !self.mirror.is_empty() => {
                let found = self.manifest_elsewhere(context, reference).await;
                found.map(|(manifest, source)| (manifest, Origin::Source(source)))
            }
            here => here,
        };
        self.unless_unreachable(&context.repository, Some(reference), found).await
    }

    /// A manifest from a source, with the position of the source.
    pub(crate) async fn manifest_elsewhere(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<(Manifest, usize), Error> {
        // A tag that another node set can point to a manifest that only other nodes have.
        let known = match reference {
            Reference::Tag(tag) => self.inner.view()?.tag(&context.repository, tag)?.map(Reference::Digest),
            Reference::Digest(_) => None,
        };
        let won = self.mirror.manifest(context, known.as_ref().unwrap_or(reference)).await?;
        let from_member = self.mirror.is_member(won.source) && !self.settings().read_only;
        if from_member || self.mirror.is_mirrored(&context.repository) {
            self.check_visibility(&context.repository, Some(&won.content.digest)).await;
            self.keep_copy(&context.repository, &won.content).await?;
        }
        Ok((won.content, won.source))
    }

    /// Updates a tag from other nodes, or from the upstream registry that the repository mirrors.
    ///
    /// [`Error::ManifestUnknown`] or [`Error::Denied`] if that registry says so.
    pub async fn refresh(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
    ) -> Result<Freshness, Error> {
        // A digest cannot be outdated.
        let Reference::Tag(tag) = reference else { return Ok(Freshness::Current) };
        let freshness = match &self.names {
            Some(names) => names.refresh(repository, Some(std::slice::from_ref(reference))).await,
            None => Freshness::Current,
        };
        if self.mirror.is_mirrored(repository) {
            return self.refresh_mirrored(repository, tag).await;
        }
        Ok(freshness)
    }

    /// The repositories that a client may mean, the most likely first. There are two if the node mirrors a registry and
    /// has no repository of the requested name itself: `library/alpine` can be one of docker.io. `reference` is the
    /// requested tag or manifest.
    pub async fn meant(
        &self,
        context: &RequestContext,
        reference: Option<&Reference>,
    ) -> Result<Vec<RequestContext>, Error> {
        let Some(UpstreamName { repository, explicit }) = self.mirror.upstream_name(context) else {
            return Ok(vec![context.clone()]);
        };
        let upstream = RequestContext { repository, namespace: None, ..context.clone() };
        if explicit {
            return Ok(vec![upstream]);
        }
        if let (Some(names), None | Some(Reference::Tag(_))) = (&self.names, reference) {
            // Any tag that was pushed to another node hides the upstream repository, not only the requested one.
            let is_held = !self.inner.view()?.manifests(&context.repository, None, 1)?.is_empty();
            names.refresh(&context.repository, reference.filter(|_| is_held).map(std::slice::from_ref)).await;
        }
        let is_here = self.inner.view()?.repository_exists(&context.repository)?;
        Ok(if is_here { vec![context.clone()] } else { vec![upstream, context.clone()] })
    }

    /// Like [`Registry::meant`], for a client that may push: it skips the blobs that exist here. Only copies with a
    /// manifest count. [`Registry::mount_meant`] adds these blobs to the pushed repository.
    pub fn meant_by_pusher(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Vec<RequestContext>, Error> {
        let Some(UpstreamName { repository, explicit }) = self.mirror.upstream_name(context) else {
            return Ok(vec![context.clone()]);
        };
        let view = self.inner.view()?;
        let counts = explicit
            || (!view.repository_exists(&context.repository)?
                && view.referenced_by(&repository, digest)?.is_some());
        let upstream = RequestContext { repository, namespace: None, ..context.clone() };
        Ok(if counts { vec![upstream] } else { vec![context.clone()] })
    }

    /// Adds the blobs of a pushed manifest to its repository that [`Registry::meant_by_pusher`] reported as existing.
    /// `may_read` tells whether the client may pull from a repository.
    pub async fn mount_meant(
        &self,
        context: &RequestContext,
        manifest: (&[u8], Option<&str>),
        may_read: impl Fn(&RepositoryName) -> bool,
    ) -> Result<(), Error> {
        let name =
            self.mirror.upstream_name(context).filter(|name| !name.explicit && may_read(&name.repository));
        let Some(UpstreamName { repository: from, .. }) = name else { return Ok(()) };
        // An invalid manifest is refused later.
        let Ok(parsed) = ParsedManifest::parse(manifest.0, manifest.1) else { return Ok(()) };
        for (digest, kind) in self.missing_references(&context.repository, &parsed.facts).await? {
            let known = self.inner.view()?.referenced_by(&from, &digest)?.is_some();
            if kind != ReferenceKind::Blob || !known {
                continue;
            }
            if self.inner.view()?.blob(&from, &digest)?.is_none() {
                let there = RequestContext { repository: from.clone(), namespace: None, ..context.clone() };
                self.mirror.copy(&there, &digest).await?;
            }
            let (from, repository) = (from.clone(), context.repository.clone());
            self.inner.submit(Command::MountBlob { from, repository, digest }).await??;
        }
        Ok(())
    }

    /// Whether the repository mirrors an upstream registry, so that nothing can be pushed to it.
    pub fn is_mirrored(&self, repository: &RepositoryName) -> bool {
        self.mirror.is_mirrored(repository)
    }

    /// The digest, type and size of a manifest. Sources are asked for the bytes, which are needed for the digest. The
    /// errors are those of [`Registry::manifest`].
    pub async fn manifest_head(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<ManifestHead, Error> {
        let found = self.find_head(context, reference).await;
        let head = self.unless_unreachable(&context.repository, Some(reference), found).await?;
        // An engine that has the image already pulls it with one HEAD request.
        self.note_use(&context.repository, reference, &head.digest).await;
        if let Reference::Tag(tag) = reference {
            let (repository, tag, digest) = (context.repository.clone(), tag.clone(), head.digest.clone());
            self.pulls.looked_up(Lookup { repository, tag, digest });
        }
        Ok(head)
    }

    async fn find_head(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<ManifestHead, Error> {
        let successor = self.successor(&context.repository, reference);
        let reference = successor.as_ref().unwrap_or(reference);
        match find(&self.inner.view()?, &context.repository, reference) {
            Err(Error::ManifestUnknown) if !self.mirror.is_empty() => {}
            here => return here,
        }
        let (Manifest { digest, media_type, bytes }, _) = self.manifest_elsewhere(context, reference).await?;
        Ok(ManifestHead { digest, media_type, size: bytes.len() as u64 })
    }

    /// A blob from the repository or from a source. Its file is open, so that a delete does not interrupt the download.
    ///
    /// [`Error::Unavailable`] if it is not here and no source answers.
    pub async fn blob(&self, context: &RequestContext, digest: &Digest) -> Result<BlobContent, Error> {
        Ok(self.pull_blob(context, digest, ClientInfo::default()).await?.0)
    }

    /// Like [`Registry::blob`], and records the pull for [`Registry::pulls`].
    pub async fn pull_blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
        client: ClientInfo,
    ) -> Result<(BlobContent, Delivery), Error> {
        let began = self.inner.runtime.clock.monotonic();
        let (content, origin, from) = match self.blob_here(&context.repository, digest).await {
            Err(Error::BlobUnknown) => {
                let (name, found) =
                    (Reference::Digest(digest.clone()), self.mirror.blob(context, digest).await);
                let won = self.unless_unreachable(&context.repository, Some(&name), found).await?;
                (won.content, Origin::Source(won.source), won.from)
            }
            here => {
                let (content, origin) = here?;
                (content, origin, None)
            }
        };
        self.inner.statistics.pull(Content::Blob);
        let pulled = (PulledContent::Blob, digest, content.size);
        let delivery =
            self.pulls.record(&self.inner.runtime, began, (origin, from), (context, client), pulled);
        Ok((content, delivery))
    }

    /// The bytes of a blob of at most `bytes_max`, such as the configuration of an image, for a report about the image:
    /// nothing is pulled by it. `None` if the blob is larger.
    pub async fn read_blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
        bytes_max: usize,
    ) -> Result<Option<Bytes>, Error> {
        let content = match self.blob_here(&context.repository, digest).await {
            Err(Error::BlobUnknown) if !self.mirror.is_empty() => {
                self.mirror.blob(context, digest).await?.content
            }
            here => here?.0,
        };
        let size = usize::try_from(content.size).ok().filter(|size| *size <= bytes_max);
        match (content.body, size) {
            (_, None) => Ok(None),
            (BlobBody::Cached(bytes), _) => Ok(Some(bytes)),
            (BlobBody::File(blob), Some(size)) => self.load_blob(digest, &blob, size).await.map(Some),
        }
    }

    /// A blob that the repository has on this node, with its chain list, for the exchange of pieces with other nodes.
    pub async fn blob_in_pieces(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<(Blob, ChainList)>, Error> {
        if self.inner.view()?.blob(repository, digest)?.is_none() {
            return Ok(None);
        }
        let Some(list) = self.inner.blobs.chain_list(digest).await? else { return Ok(None) };
        Ok(self.inner.blobs.open(digest).await?.map(|blob| (blob, list)))
    }

    /// The size of a blob. Blobs whose files were found missing or damaged count as unknown, so that clients push them
    /// again; so do blobs while the sources that may have them do not answer.
    pub async fn blob_size(&self, context: &RequestContext, digest: &Digest) -> Result<u64, Error> {
        match self.size_here(&context.repository, digest) {
            Err(Error::BlobUnknown) if !self.mirror.is_empty() => {}
            here => return here,
        }
        match self.mirror.size(context, digest).await {
            Err(error @ (Error::Unavailable(_) | Error::Denied(_))) => {
                tracing::debug!(repository = %context.repository, %digest, %error, "a blob is told to be unknown");
                Err(Error::BlobUnknown)
            }
            size => size.inspect(|_| self.inner.promised.note(&context.repository, digest)),
        }
    }

    pub(crate) async fn manifest_here(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
    ) -> Result<(Manifest, Origin), Error> {
        let view = self.inner.view()?;
        let head = find(&view, repository, reference)?;
        let cached = self.inner.cache.get(&head.digest);
        self.inner.statistics.lookup(cached.is_some());
        let (bytes, origin) = match cached {
            Some(bytes) => (bytes, Origin::Memory),
            None => (self.load_manifest(&view, repository, &head.digest).await?, Origin::Store),
        };
        Ok((Manifest { digest: head.digest, media_type: head.media_type, bytes }, origin))
    }

    async fn blob_here(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<(BlobContent, Origin), Error> {
        let size = self.size_here(repository, digest)?;
        let small = usize::try_from(size).ok().filter(|size| *size <= ITEM_BYTES_MAX);
        if small.is_some() {
            let cached = self.inner.cache.get(digest);
            self.inner.statistics.lookup(cached.is_some());
            if let Some(bytes) = cached {
                return Ok((BlobContent { size, body: BlobBody::Cached(bytes) }, Origin::Memory));
            }
        }
        let blob = match self.inner.blobs.open(digest).await {
            Ok(Some(blob)) if blob.size == size => blob,
            // It is still on its way from the node that got it.
            Ok(None) if self.inner.ledger.is_replicated() => return Err(Error::BlobUnknown),
            Ok(_) | Err(StoreError::Damaged(_)) => {
                self.inner.note_missing(digest);
                return Err(Error::BlobUnknown);
            }
            Err(error) => return Err(error.into()),
        };
        let body = match small {
            Some(size) => BlobBody::Cached(self.load_blob(digest, &blob, size).await?),
            None => BlobBody::File(blob),
        };
        Ok((BlobContent { size, body }, Origin::Store))
    }

    fn size_here(&self, repository: &RepositoryName, digest: &Digest) -> Result<u64, Error> {
        match self.inner.view()?.blob(repository, digest)? {
            Some(size) if !self.inner.is_missing(digest) => Ok(size),
            _ => Err(Error::BlobUnknown),
        }
    }

    /// Copies the file of a linked blob from another node if it is missing here.
    ///
    /// [`Error::BlobUnknown`] or [`Error::Unavailable`] if no other node provides it.
    pub async fn hold_blob(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        let is_here = {
            // The garbage collector may be about to remove a file that was linked again a moment ago.
            let _staying = self.inner.file_lock(digest).read().await;
            !self.inner.is_missing(digest) && self.inner.blobs.open(digest).await?.is_some()
        };
        if is_here {
            return Ok(());
        }
        self.mirror.copy(&RequestContext::by_owner(repository), digest).await.map(drop)
    }

    /// Records that a [`BlobBody::File`] was damaged.
    pub fn report_damaged(&self, digest: &Digest) {
        self.inner.note_missing(digest);
    }

    /// The blobs whose files were found missing or damaged, and have not been replaced since.
    pub fn damaged_blobs(&self) -> Vec<Digest> {
        self.inner.all_missing()
    }

    /// Reads a manifest from the cache, or from the ledger with verification.
    async fn load_manifest(
        &self,
        view: &View,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Bytes, Error> {
        let record = view.manifest(repository, digest)?.ok_or(Error::ManifestUnknown)?;
        let bytes = record.bytes;
        let verified = if bytes.len() <= ITEM_BYTES_MAX {
            Digest::of(digest.algorithm(), &bytes) == *digest
        } else {
            let (digest, bytes) = (digest.clone(), bytes.clone());
            self.inner
                .runtime
                .blocking("manifest check", move || Digest::of(digest.algorithm(), &bytes) == digest)
                .await?
        };
        if !verified {
            tracing::error!(%digest, %repository, "a manifest in the ledger is damaged; pushing it again repairs it");
            return Err(Error::Unavailable(format!("the manifest {digest} is damaged: push it again")));
        }
        self.inner.cache.insert(digest, &bytes);
        Ok(bytes)
    }

    async fn load_blob(&self, digest: &Digest, blob: &Blob, size: usize) -> Result<Bytes, Error> {
        let mut bytes = BytesMut::with_capacity(size);
        while bytes.len() < size {
            let offset = bytes.len() as u64;
            let read = match blob.try_read(offset, size - bytes.len()) {
                Some(read) => read,
                None => blob.read(offset, size - bytes.len()).await,
            };
            match read {
                Ok(part) if !part.is_empty() => bytes.extend_from_slice(&part),
                Ok(_) | Err(StoreError::Damaged(_)) => {
                    self.inner.note_missing(digest);
                    return Err(Error::BlobUnknown);
                }
                Err(error) => return Err(error.into()),
            }
        }
        let bytes = bytes.freeze();
        self.inner.cache.insert(digest, &bytes);
        Ok(bytes)
    }
}

/// Finds a manifest. Uses one view, so that tag and manifest are consistent.
fn find(view: &View, repository: &RepositoryName, reference: &Reference) -> Result<ManifestHead, Error> {
    let digest = match reference {
        Reference::Digest(digest) => digest.clone(),
        Reference::Tag(tag) => view.tag(repository, tag)?.ok_or(Error::ManifestUnknown)?,
    };
    let head = view.manifest_head(repository, &digest)?.ok_or(Error::ManifestUnknown)?;
    Ok(ManifestHead { digest, media_type: head.media_type, size: head.size })
}
