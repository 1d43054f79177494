//! Finds the manifests and blobs of a pull, and records what was sent. The `Gate` of `core/registry` checks permissions
//! and the trust policy around these steps.
//!
//! A *source* is a place outside this node that has images: another member node, an upstream registry or a container
//! engine. The *ledger* is the node's metadata database.

mod names;
pub(crate) mod parts;
pub(crate) mod referrers;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_access::Principal;
use dockless_fetch::{ReadAhead, RequestContext};
use dockless_local::gc::GarbageCollector;
use dockless_local::{BlobContent, Content, Error, Manifest, Missing, Origin};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::Lru;
use dockless_trust::signatures::{self, Format, SIGNATURE_BYTES_MAX, SIGNATURES_MAX};

use crate::pull_counts::PullCounts;
use crate::pulls::{ClientInfo, Delivery, NewPull, PulledContent, Pulls};
use crate::resolver::Resolver;

/// The digest of a manifest that contains signatures, and its tag if cosign stores the manifest under a tag.
pub type Holder = (Digest, Option<Tag>);

/// Finds manifests and blobs on this node or at its sources, and records their use. Content reaches clients only
/// through a `Gate`.
pub struct Reader {
    pub(crate) resolver: Resolver,
    pub(crate) read_ahead: Arc<ReadAhead>,
    pub(crate) gc: Arc<GarbageCollector>,
    pub(crate) pulls: Arc<Pulls>,
    pub(crate) pull_counts: Arc<PullCounts>,
    /// Images that this node pulled from an engine or another member. Background indexing skips these images.
    pub(crate) pulled_from_sources: Arc<Lru<(RepositoryName, Digest), ()>>,
}

impl Deref for Reader {
    type Target = Resolver;

    fn deref(&self) -> &Resolver {
        &self.resolver
    }
}

impl Reader {
    /// Whether this node pulled an image from an engine or another member.
    pub fn was_pulled_from_source(&self, repository: &RepositoryName, image: &Digest) -> bool {
        self.pulled_from_sources.get(&(repository.clone(), image.clone())).is_some()
    }

    /// Notes that an image is in use: for garbage collection, read-ahead, indexing and the pull counts.
    pub async fn note_pull(
        &self,
        context: &RequestContext,
        reference: &Reference,
        manifest: &Manifest,
        origin: Origin,
        client: &ClientInfo,
    ) {
        let repository = &context.repository;
        if matches!(origin, Origin::Source(_)) && !self.fetcher.sources.is_mirrored(repository) {
            self.pulled_from_sources.insert((repository.clone(), manifest.digest.clone()), ());
        }
        self.note_use(repository, reference, &manifest.digest).await;
        self.read_ahead.begin_pull(repository, client.address, &manifest.digest);
        // Count only the pulls of clients. The node's own reads have no client information, or are made as the node's
        // owner.
        if *client != ClientInfo::default() && context.principal != Principal::Owner {
            self.pull_counts.count(repository, manifest, self.local.runtime.clock.unix_ms());
        }
    }

    /// Records the pull of a manifest in the metrics and in `Registry::pulls`. `began` is the time at which the request
    /// arrived.
    pub fn record_manifest(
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
        let content = PulledContent::Manifest(tag);
        let digest = &manifest.digest;
        let bytes = manifest.bytes.len() as u64;
        let pull = NewPull { context, client, began, origin, sender: None, content, digest, bytes };
        self.pulls.record(&self.local.runtime, pull)
    }

    /// Opens a blob that the gate has admitted, and records it like [`Reader::record_manifest`].
    pub async fn deliver_blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
        client: ClientInfo,
        began: Duration,
    ) -> Result<(BlobContent, Delivery), Error> {
        let (blob, origin, sender) = self.find_blob(context, digest).await?;
        let is_from_member =
            matches!(origin, Origin::Source(source) if self.fetcher.sources.is_member(source));
        self.read_ahead.continue_pull(context, client.address, digest, is_from_member);
        self.local.statistics.pull(Content::Blob);
        let content = PulledContent::Blob;
        let bytes = blob.size;
        let pull = NewPull { context, client, began, origin, sender, content, digest, bytes };
        Ok((blob, self.pulls.record(&self.local.runtime, pull)))
    }

    /// Finds a blob on this node or at a source. If the source consists of several nodes, also returns the name of the
    /// node that sends the blob.
    pub async fn find_blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<(BlobContent, Origin, Option<Arc<str>>), Error> {
        match self.local.blob(&context.repository, digest).await {
            Err(Error::BlobUnknown) => {
                let found = self.fetcher.blob(context, digest).await;
                let fetched = self
                    .fetcher
                    .unless_unreachable(&context.repository, Missing::Blob(digest), found)
                    .await?;
                Ok((fetched.content, self.fetcher.sources.origin_of_blob(fetched.source), fetched.from))
            }
            here => here.map(|(content, origin)| (content, origin, None)),
        }
    }

    /// Copies a manifest that was pushed to another member, so that this node can change it. Does nothing if there is
    /// no such manifest.
    pub async fn copy_manifest_of_members(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<(), Error> {
        let repository = &context.repository;
        let name = Reference::Digest(digest.clone());
        if self.fetcher.names.0.is_none() || self.local.view()?.manifest_head(repository, digest)?.is_some() {
            return Ok(());
        }
        let found = self.fetcher.manifest_elsewhere(context, &name).await;
        match self.fetcher.unless_unreachable(repository, Missing::Manifest(&name), found).await {
            // Keep a copy if the manifest came from a member. Also keep it if it is known to have been pushed, because
            // a local engine may have answered before the members.
            Ok((manifest, source))
                if self.fetcher.sources.is_member(source)
                    || self.is_known_as_pushed(repository, digest)? =>
            {
                let is_copied = self.local.view()?.manifest_head(repository, digest)?.is_some();
                if is_copied { Ok(()) } else { self.fetcher.keep_copy(repository, &manifest).await }
            }
            Ok(_) | Err(Error::ManifestUnknown) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Whether the ledger knows that a manifest was pushed to any member, or has a tag that points to the manifest.
    pub fn is_known_as_pushed(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        let view = self.local.view()?;
        let change = view.change(repository, &Reference::Digest(digest.clone()))?;
        Ok(change.is_some_and(|change| change.target.is_some())
            || !view.tags_of(repository, digest, 1)?.is_empty())
    }

    /// Records a use for garbage collection, without counting a pull.
    pub async fn note_use(&self, repository: &RepositoryName, reference: &Reference, digest: &Digest) {
        self.gc
            .uses
            .note(repository, reference, digest, || self.fetcher.sources.is_mirrored(repository))
            .await;
    }

    /// The manifests in the ledger that may hold signatures of `image`.
    pub fn signature_holders(
        &self,
        repository: &RepositoryName,
        image: &Digest,
    ) -> Result<Vec<Holder>, Error> {
        let mut holders: Vec<Holder> = Vec::new();
        if let Some(tag) = signatures::cosign_tag(image) {
            let tagged = self.local.unrecorded.latest_target(&self.local.view()?, repository, &tag)?;
            if let Some(digest) = tagged {
                holders.push((digest, Some(tag)));
            }
        }
        let referrers = self.referrers(repository, image, &[], None)?.descriptors;
        let signatures = referrers.into_iter().filter(signatures::may_be_signature).take(SIGNATURES_MAX);
        holders.extend(signatures.map(|referrer| (referrer.digest, None)));
        Ok(holders)
    }

    /// The GPG signatures of a manifest.
    ///
    /// Fails with [`Error::Unavailable`] if this node has no signature, and cannot copy a signature that another node
    /// lists.
    pub async fn read_gpg_signatures(
        &self,
        context: &RequestContext,
        image: &Digest,
    ) -> Result<Vec<Bytes>, Error> {
        let gathered = self.gather_referrers(&context.repository, image).await;
        let mut found = Vec::new();
        for (holder, _) in self.signature_holders(&context.repository, image)? {
            let layers = match self.find_manifest(context, &Reference::Digest(holder)).await {
                Err(Error::ManifestUnknown) => continue,
                manifest => signatures::layers(&manifest?.bytes),
            };
            if let Some(layer) = layers.first().filter(|layer| layer.format == Format::Gpg) {
                found.extend(
                    self.fetcher.read_blob(context, &layer.descriptor.digest, SIGNATURE_BYTES_MAX).await?,
                );
            }
        }
        // Ignore the error for a mirror: podman asks for signatures on every pull, and must get cached images during an
        // upstream outage.
        if found.is_empty() && !self.fetcher.sources.is_mirrored(&context.repository) {
            gathered?;
        }
        Ok(found)
    }

    /// A manifest from the repository or from a source. Does not count as a use.
    pub async fn find_manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<Manifest, Error> {
        Ok(self.fetcher.find_manifest(context, reference).await?.0)
    }

    /// Like `find_manifest`, but counts as a use, which protects the manifest from garbage collection.
    pub async fn use_manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<Manifest, Error> {
        let began = self.local.runtime.clock.monotonic();
        let client = ClientInfo::default();
        let (manifest, origin) = self.fetcher.find_manifest(context, reference).await?;
        self.note_pull(context, reference, &manifest, origin, &client).await;
        self.record_manifest(context, reference, &manifest, origin, client, began);
        Ok(manifest)
    }
}
