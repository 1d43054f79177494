//! Pulls of manifests and blobs.

use bytes::Bytes;
use dockless_meta::command::Command;
use dockless_oci::manifest::{ParsedManifest, ReferenceKind};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_store::{Blob, ChainList, PIECE_BYTES_MIN};

use crate::content::{BlobContent, Manifest, ManifestHead, Origin};
use crate::error::Error;
use crate::names::Freshness;
use crate::pulls::{ClientInfo, Delivery, PulledContent};
use crate::registry::Registry;
use crate::source::{Principal, RequestContext, UpstreamName};
use crate::statistics::Content;

impl Registry {
    /// A manifest by tag or digest, from the repository or from a source.
    ///
    /// [`Error::Unavailable`] if it is not here and no source answers, [`Error::Denied`] if the trust policy refuses it.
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
        let began = self.local.runtime.clock.monotonic();
        let (manifest, origin) = self.mirror.find_manifest(context, reference).await?;
        let warning = self.admit_manifest(context, reference, &manifest.digest).await?;
        self.local.statistics.pull(Content::Manifest);
        if matches!(origin, Origin::Source(_))
            && self.serves_clients
            && !self.is_mirrored(&context.repository)
        {
            self.layers.pulled.insert((context.repository.clone(), manifest.digest.clone()), ());
        }
        self.note_use(&context.repository, reference, &manifest.digest).await;
        if self.serves_clients {
            self.mirror.begin_pull(&context.repository, client.address, &manifest.digest);
        }
        // The node's own reads have no client.
        if self.serves_clients && client != ClientInfo::default() && context.principal != Principal::Owner {
            self.pull_counts.count(&context.repository, &manifest, self.local.runtime.clock.unix_ms());
        }
        let tag = if let Reference::Tag(tag) = reference { Some(tag.clone()) } else { None };
        let size = manifest.bytes.len() as u64;
        let pulled = (PulledContent::Manifest(tag), &manifest.digest, size);
        let mut delivery =
            self.pulls.record(&self.local.runtime, began, (origin, None), (context, client), pulled);
        delivery.warning = warning;
        Ok((manifest, delivery))
    }

    /// Like [`Registry::manifest`], with the name of its origin. Does not count as a pull, so the trust policy does not apply.
    pub async fn look_up(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<(Manifest, &str), Error> {
        let (manifest, origin) = self.mirror.find_manifest(context, reference).await?;
        Ok((manifest, self.pulls.label(origin)))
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
        let freshness = self.mirror.names.refresh(repository, Some(std::slice::from_ref(reference))).await;
        if self.mirror.is_mirrored(repository) {
            return self.mirror.refresh_tag(repository, tag).await;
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
        if let (Some(names), None | Some(Reference::Tag(_))) = (&self.mirror.names.0, reference) {
            // Any tag that was pushed to another node hides the upstream repository, not only the requested one.
            let is_held = !self.local.view()?.manifests(&context.repository, None, 1)?.is_empty();
            names.refresh(&context.repository, reference.filter(|_| is_held).map(std::slice::from_ref)).await;
        }
        let is_here = self.local.view()?.repository_exists(&context.repository)?;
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
        let view = self.local.view()?;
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
        for (digest, kind) in self.local.missing_references(&context.repository, &parsed.facts).await? {
            let known = self.local.view()?.referenced_by(&from, &digest)?.is_some();
            if kind != ReferenceKind::Blob || !known {
                continue;
            }
            if self.local.view()?.blob(&from, &digest)?.is_none() {
                let there = RequestContext { repository: from.clone(), namespace: None, ..context.clone() };
                self.mirror.copy(&there, &digest).await?;
            }
            let (from, repository) = (from.clone(), context.repository.clone());
            self.local.submit(Command::MountBlob { from, repository, digest }).await??;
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
        let found = self.mirror.find_head(context, reference).await;
        let head = self.mirror.unless_unreachable(&context.repository, Some(reference), found).await?;
        self.admit_manifest(context, reference, &head.digest).await?;
        // An engine that has the image already pulls it with one HEAD request.
        self.note_use(&context.repository, reference, &head.digest).await;
        if let Reference::Tag(tag) = reference {
            self.pulls.lookups.insert((context.repository.clone(), head.digest.clone()), tag.clone());
        }
        Ok(head)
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
        let began = self.local.runtime.clock.monotonic();
        self.admit_blob(context, digest).await?;
        let (content, origin, from) = match self.local.blob(&context.repository, digest).await {
            Err(Error::BlobUnknown) => {
                let (name, found) =
                    (Reference::Digest(digest.clone()), self.mirror.blob(context, digest).await);
                let won = self.mirror.unless_unreachable(&context.repository, Some(&name), found).await?;
                (won.content, Origin::Source(won.source), won.from)
            }
            here => {
                let (content, origin) = here?;
                (content, origin, None)
            }
        };
        let is_from_member = matches!(origin, Origin::Source(source) if self.mirror.is_member(source));
        self.mirror.continue_pull(context, client.address, digest, is_from_member);
        self.local.statistics.pull(Content::Blob);
        let pulled = (PulledContent::Blob, digest, content.size);
        let delivery =
            self.pulls.record(&self.local.runtime, began, (origin, from), (context, client), pulled);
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
        self.mirror.read_blob(context, digest, bytes_max).await
    }

    /// Like [`Registry::blob`], for work of the node itself: it is no pull, so the trust policy does not apply.
    pub async fn open_blob(&self, context: &RequestContext, digest: &Digest) -> Result<BlobContent, Error> {
        self.mirror.open_blob(context, digest).await
    }

    /// A blob that the repository has on this node, with its chain list, for the exchange of pieces with other nodes.
    pub async fn blob_in_pieces(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<(Blob, ChainList)>, Error> {
        let list = match self.local.view()?.blob(repository, digest)? {
            None => None,
            // The digest alone verifies a single piece.
            Some(size @ ..=PIECE_BYTES_MIN) => Some(ChainList::partial(size, Vec::new())),
            Some(_) => self.local.blobs.chain_list(digest).await?,
        };
        let Some(list) = list else { return Ok(None) };
        Ok(self.local.blobs.open(digest).await?.map(|blob| (blob, list)))
    }

    /// The size of a blob. Blobs whose files were found missing or damaged count as unknown, so that clients push them
    /// again; so do blobs while the sources that may have them do not answer.
    pub async fn blob_size(&self, context: &RequestContext, digest: &Digest) -> Result<u64, Error> {
        match self.local.blob_size(&context.repository, digest) {
            Err(Error::BlobUnknown) if !self.mirror.is_empty() => {}
            here => return here,
        }
        match self.mirror.size(context, digest).await {
            Err(error @ (Error::Unavailable(_) | Error::Denied(_))) => {
                tracing::debug!(repository = %context.repository, %digest, %error, "a blob is told to be unknown");
                Err(Error::BlobUnknown)
            }
            size => size.inspect(|_| self.promised.insert((context.repository.clone(), digest.clone()), ())),
        }
    }

    /// Copies the file of a linked blob from another node if it is missing here.
    ///
    /// [`Error::BlobUnknown`] or [`Error::Unavailable`] if no other node provides it.
    pub async fn hold_blob(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        let is_here = {
            // The garbage collector may be about to remove a file that was linked again a moment ago.
            let _staying = self.local.file_lock(digest).read().await;
            !self.local.is_missing(digest) && self.local.blobs.open(digest).await?.is_some()
        };
        if is_here {
            return Ok(());
        }
        self.mirror.copy(&RequestContext::by_owner(repository), digest).await.map(drop)
    }

    /// Records that a [`BlobBody::File`](crate::BlobBody::File) was damaged.
    pub fn report_damaged(&self, digest: &Digest) {
        self.local.note_missing(digest);
    }

    /// The blobs whose files were found missing or damaged, and have not been replaced since.
    pub fn damaged_blobs(&self) -> Vec<Digest> {
        self.local.all_missing()
    }

    pub(crate) async fn note_use(&self, repository: &RepositoryName, reference: &Reference, digest: &Digest) {
        if self.serves_clients {
            self.gc.uses.note(repository, reference, digest, || self.is_mirrored(repository)).await;
        }
    }
}
