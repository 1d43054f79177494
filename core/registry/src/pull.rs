//! The steps of a pull before and after the [`Gate`](crate::Gate): resolving names, and recording what was sent.

use std::sync::Arc;
use std::time::Duration;

use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::BoxFuture;
use dockless_store::Sharing;

use crate::content::{BlobContent, Manifest, Origin};
use crate::error::Error;
use crate::names::Freshness;
use crate::pulls::{ClientInfo, Delivery, NewPull, PulledContent};
use crate::registry::Registry;
use crate::source::{Principal, RequestContext, UpstreamName};
use crate::statistics::Content;

impl Registry {
    /// Notes that an image is in use: for garbage collection, read-ahead, indexing and the pull counts.
    pub(crate) async fn note_pull(
        &self,
        context: &RequestContext,
        reference: &Reference,
        manifest: &Manifest,
        origin: Origin,
        client: &ClientInfo,
    ) {
        let repository = &context.repository;
        if matches!(origin, Origin::Source(_)) && !self.is_mirrored(repository) {
            self.pulled_from_sources.insert((repository.clone(), manifest.digest.clone()), ());
        }
        self.note_use(repository, reference, &manifest.digest).await;
        self.mirror.begin_pull(repository, client.address, &manifest.digest);
        // The node's own reads have no client.
        if *client != ClientInfo::default() && context.principal != Principal::Owner {
            self.pull_counts.count(repository, manifest, self.local.runtime.clock.unix_ms());
        }
    }

    /// Records a manifest for the metrics and [`Registry::pulls`]. Its request arrived at `began`.
    pub(crate) fn record_manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
        manifest: &Manifest,
        origin: Origin,
        client: ClientInfo,
        began: Duration,
    ) -> Delivery {
        self.local.statistics.pull(Content::Manifest);
        let tag = if let Reference::Tag(tag) = reference { Some(tag.clone()) } else { None };
        let (content, digest, bytes) =
            (PulledContent::Manifest(tag), &manifest.digest, manifest.bytes.len() as u64);
        let pull = NewPull { context, client, began, origin, sender: None, content, digest, bytes };
        self.pulls.record(&self.local.runtime, pull)
    }

    /// Opens a blob that the gate has admitted, and records it like [`Registry::record_manifest`].
    pub(crate) async fn deliver_blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
        client: ClientInfo,
        began: Duration,
    ) -> Result<(BlobContent, Delivery), Error> {
        let (blob, origin, sender) = self.find_blob(context, digest).await?;
        let is_from_member = matches!(origin, Origin::Source(source) if self.mirror.is_member(source));
        self.mirror.continue_pull(context, client.address, digest, is_from_member);
        self.local.statistics.pull(Content::Blob);
        let (content, bytes) = (PulledContent::Blob, blob.size);
        let pull = NewPull { context, client, began, origin, sender, content, digest, bytes };
        Ok((blob, self.pulls.record(&self.local.runtime, pull)))
    }

    /// A blob from the store or a source, with the name of the node that sends it if the source has several.
    pub(crate) async fn find_blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<(BlobContent, Origin, Option<Arc<str>>), Error> {
        match self.local.blob(&context.repository, digest).await {
            Err(Error::BlobUnknown) => {
                let (name, found) =
                    (Reference::Digest(digest.clone()), self.mirror.blob(context, digest).await);
                let won = self.mirror.unless_unreachable(&context.repository, Some(&name), found).await?;
                Ok((won.content, Origin::Source(won.source), won.from))
            }
            here => here.map(|(content, origin)| (content, origin, None)),
        }
    }

    /// Updates a tag from other nodes, or from the upstream registry that the repository mirrors.
    ///
    /// [`Error::ManifestUnknown`] or [`Error::Denied`] if that registry says so.
    pub fn refresh<'a>(
        &'a self,
        repository: &'a RepositoryName,
        reference: &'a Reference,
    ) -> BoxFuture<'a, Result<Freshness, Error>> {
        Box::pin(async move {
            // A digest cannot be outdated.
            let Reference::Tag(tag) = reference else { return Ok(Freshness::Current) };
            let freshness =
                self.mirror.names.refresh(repository, Some(std::slice::from_ref(reference))).await;
            if self.mirror.is_mirrored(repository) {
                return self.mirror.refresh_tag(repository, tag).await;
            }
            Ok(freshness)
        })
    }

    /// The repositories that a client may mean, the most likely first. There are two if the node mirrors a registry and
    /// has no repository of the requested name itself: `library/alpine` can be one of docker.io. `reference` is the
    /// requested tag or manifest.
    pub fn meant<'a>(
        &'a self,
        context: &'a RequestContext,
        reference: Option<&'a Reference>,
    ) -> BoxFuture<'a, Result<Vec<RequestContext>, Error>> {
        Box::pin(async move {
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
                names
                    .refresh(&context.repository, reference.filter(|_| is_held).map(std::slice::from_ref))
                    .await;
            }
            let is_here = self.local.view()?.repository_exists(&context.repository)?;
            Ok(if is_here { vec![context.clone()] } else { vec![upstream, context.clone()] })
        })
    }

    /// The repository of an upstream registry that a client may mean, whether or not the node has one of that name.
    pub fn upstream_name(&self, context: &RequestContext) -> Option<UpstreamName> {
        self.mirror.upstream_name(context)
    }

    /// Whether this node stores anything in the repository.
    pub fn has_repository(&self, repository: &RepositoryName) -> Result<bool, Error> {
        Ok(self.local.view()?.repository_exists(repository)?)
    }

    /// Whether the repository mirrors an upstream registry, so that nothing can be pushed to it.
    pub fn is_mirrored(&self, repository: &RepositoryName) -> bool {
        self.mirror.is_mirrored(repository)
    }

    /// Whether an upstream registry can probably send the content of the repository, so that waiting for others is
    /// needless.
    pub fn has_working_upstream(&self, repository: &RepositoryName) -> bool {
        self.mirror.has_working_upstream(repository)
    }

    /// The size of a blob. Blobs whose files were found missing or damaged count as unknown, so that clients push them
    /// again; so do blobs while the sources that may have them do not answer.
    pub fn blob_size<'a>(
        &'a self,
        context: &'a RequestContext,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move {
            match self.local.confirmed_size(&context.repository, digest).await {
                Err(Error::BlobUnknown) if !self.mirror.is_empty() => {}
                here => return here,
            }
            match self.mirror.size(context, digest).await {
                Err(error @ (Error::Unavailable(_) | Error::Denied(_))) => {
                    tracing::debug!(repository = %context.repository, %digest, %error, "asking the sources for a blob failed; reporting it as unknown, so that a pusher uploads it");
                    Err(Error::BlobUnknown)
                }
                size => {
                    size.inspect(|_| self.promised.insert((context.repository.clone(), digest.clone()), ()))
                }
            }
        })
    }

    /// Copies the file of a linked blob from another node if it is missing here.
    ///
    /// [`Error::BlobUnknown`] or [`Error::Unavailable`] if no other node provides it.
    pub fn hold_blob<'a>(
        &'a self,
        repository: &'a RepositoryName,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if self.holds_blob(digest).await? {
                return Ok(());
            }
            self.mirror.copy(&RequestContext::by_owner(repository), digest).await.map(drop)
        })
    }

    /// Whether [`Registry::hold_blob`] would have nothing to copy.
    pub fn holds_blob<'a>(&'a self, digest: &'a Digest) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            // The garbage collector may be about to remove a file that was linked again a moment ago.
            let _staying = self.local.file_lock(digest).read().await;
            let is_held = !self.local.is_missing(digest) && self.local.blobs.open(digest).await?.is_some();
            if is_held && self.local.blobs.sharing(digest) == Sharing::Stored {
                // Another member may have repaired it.
                self.local.note_present(digest);
            }
            Ok(is_held)
        })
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
        self.gc.uses.note(repository, reference, digest, || self.is_mirrored(repository)).await;
    }
}
