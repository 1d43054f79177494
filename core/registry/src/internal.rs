//! The type [`InternalRegistry`]: content without permissions and trust policy, for the node's own work.
//!
//! A *source* is another place that has content: an upstream registry, a container engine or another node. *Members*
//! are the nodes of a swarm or cluster.

mod import;
pub(crate) mod joining;
mod replicas;
pub(crate) mod withdrawal;

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use dockless_contents::TagUse;
use dockless_fetch::{ImageCompressor, RequestContext, Source};
use dockless_local::{BlobContent, Error, Manifest};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::BoxFuture;
use dockless_spans::{IndexesFor, LayerPart, PartRequest};
use dockless_store::{Blob, ChainList, PIECE_BYTES_MIN};

use crate::gate::MemberRegistry;
use crate::push::{PutDone, PutRequest};
use crate::registry::{Parts, Registry};

/// The registry for replication, scans and volumes, which handle images before they are signed. Content that is read
/// through it must never be sent to a client.
///
/// Only the code that creates the registry has an `InternalRegistry`; a [`Registry`] cannot be converted back into one.
#[derive(Clone, Debug)]
pub struct InternalRegistry(Registry);

impl Deref for InternalRegistry {
    type Target = Registry;

    fn deref(&self) -> &Registry {
        &self.0
    }
}

impl InternalRegistry {
    /// Creates a registry, as [`Registry::new`] does.
    pub fn new(parts: Parts<'_>) -> Self {
        Self(Registry::new(parts))
    }

    /// The handle for code that serves clients.
    #[must_use]
    pub fn for_clients(&self) -> Registry {
        self.0.clone()
    }

    /// The handle for serving other members. It fetches only from the given `sources`, so that two nodes do not ask
    /// each other in a loop.
    #[must_use]
    pub fn for_members(&self, sources: Vec<Arc<dyn Source>>) -> MemberRegistry {
        MemberRegistry(self.0.with_sources(sources))
    }

    /// A compressor that copies images from container engines into the store of this node.
    #[must_use]
    pub fn image_compressor(&self) -> ImageCompressor {
        ImageCompressor::new(self.fetcher.clone())
    }

    /// A manifest from the repository or from a source. Counts as a use, which protects the manifest from garbage
    /// collection.
    pub fn manifest<'a>(
        &'a self,
        context: &'a RequestContext,
        reference: &'a Reference,
    ) -> BoxFuture<'a, Result<Manifest, Error>> {
        Box::pin(async move { self.views.reader.use_manifest(context, reference).await })
    }

    /// Like [`InternalRegistry::manifest`], but does not count as a use, and fails unless a tag is confirmed.
    pub fn read_manifest<'a>(
        &'a self,
        context: &'a RequestContext,
        reference: &'a Reference,
    ) -> BoxFuture<'a, Result<Manifest, Error>> {
        Box::pin(async move {
            let read = |_| self.views.reader.find_manifest(context, reference);
            Ok(self
                .contents()
                .lookup(&context.repository, reference, TagUse::Unmarked, read)
                .await?
                .found()?
                .0)
        })
    }

    /// A blob from the repository or from a source.
    pub fn blob<'a>(
        &'a self,
        context: &'a RequestContext,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<BlobContent, Error>> {
        Box::pin(async move { Ok(self.views.reader.find_blob(context, digest).await?.0) })
    }

    /// The bytes of a small blob; `None` if it has more than `bytes_max`.
    pub fn blob_bytes<'a>(
        &'a self,
        context: &'a RequestContext,
        digest: &'a Digest,
        bytes_max: usize,
    ) -> BoxFuture<'a, Result<Option<Bytes>, Error>> {
        Box::pin(async move { self.fetcher.read_blob(context, digest, bytes_max).await })
    }

    /// Opens a stored blob so that other nodes can fetch it in pieces. Also returns the blob's *chain list*: the hash
    /// states with which each piece is verified.
    pub fn blob_in_pieces<'a>(
        &'a self,
        repository: &'a RepositoryName,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<Option<(Blob, ChainList)>, Error>> {
        Box::pin(async move {
            let list = match self.local.view()?.blob(repository, digest)? {
                None => None,
                // A blob of only one piece needs no hash states, because its digest verifies that piece.
                Some(size @ ..=PIECE_BYTES_MIN) => Some(ChainList::partial(size, Vec::new())),
                Some(_) => self.local.blobs.chain_list(digest).await?,
            };
            let Some(list) = list else { return Ok(None) };
            Ok(self.local.blobs.open(digest).await?.map(|blob| (blob, list)))
        })
    }

    /// The layers that this node has left to a container engine instead of storing them.
    #[must_use]
    pub fn kept_layers(&self) -> &dockless_fetch::KeptLayers {
        &self.fetcher.downloads.kept
    }

    /// Opens a blob that is still being downloaded. Its last 64 KiB can be read only after the blob was verified.
    #[must_use]
    pub fn arriving_blob(&self, repository: &RepositoryName, digest: &Digest) -> Option<Blob> {
        self.fetcher.downloads.find(repository, digest).map(|download| download.read())
    }

    /// Returns a layer's index, read order or byte range to another node, from the blob store or from the cache of
    /// partially read layers. `None` if this node does not have the part.
    pub fn layer_part<'a>(
        &'a self,
        request: &'a PartRequest,
        asker: IndexesFor,
    ) -> BoxFuture<'a, Result<Option<Bytes>, Error>> {
        Box::pin(async move {
            // Record that layer indexes are in demand. Members without user accounts share no metadata rows, so they
            // learn that another node mounts images only from the mount's first request. That request asks for the
            // order in which containers read the layer.
            if request.part == LayerPart::Order
                && self.local.view()?.member()?.is_some_and(|member| !member.accounts)
            {
                self.local.index_demand.note();
            }
            let source = self.layer_sources.of(&RequestContext::by_owner(&request.repository));
            Ok(self.upkeep.layers.own_part(&source, &request.digest, &request.part, asker).await?)
        })
    }

    /// Stores a manifest that the node wrote itself, even where the trust policy requires encryption.
    pub fn put_own_manifest<'a>(
        &'a self,
        context: &'a RequestContext,
        request: PutRequest,
    ) -> BoxFuture<'a, Result<PutDone, Error>> {
        Box::pin(async move { self.pusher.store_manifest(context, request, None, &[]).await })
    }
}
