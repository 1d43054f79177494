//! Reads parts of images (files, ranges and layer indexes) without downloading whole layers.
//!
//! A *layer index* allows a layer to be read in *spans*: ranges that can be decompressed separately. It is unrelated to
//! an image index, which lists platforms. A `Gate` checks the caller's permissions and the trust policy before it reads
//! content.

use std::path::PathBuf;

use bytes::Bytes;
use dockless_access::Principal;
use dockless_contents::{ClientInfo, TagUse, UnconfirmedAnswer};
use dockless_fetch::RequestContext;
use dockless_local::{BlobBody, BlobContent, Error};
use dockless_oci::{Digest, Index, Platform, Reference, media_type};
use dockless_runtime::BoxFuture;
use dockless_spans::{IfUnindexed, ImageRecord, LayerPart, LazyImage};
use dockless_trust::encryption::{self, CONFIG_BYTES_MAX};

use super::Gate;
use crate::layers::is_image_config;

/// The maximum number of layers in an image. Container engines allow 128.
const LAYERS_MAX: usize = 256;

impl<'a> Gate<'a> {
    /// Finds an image; from an image index, picks the entry for `architecture` (by default, this machine's). Counts as
    /// a pull. The name `decrypted/NAME` resolves to the encrypted image in `NAME`.
    pub fn resolve_image(
        self,
        context: &'a RequestContext,
        reference: &'a Reference,
        architecture: Option<&'a str>,
    ) -> BoxFuture<'a, Result<ImageRecord, Error>> {
        Box::pin(async move {
            let decrypted = self.decrypted(context);
            let (context, reference) = match &decrypted {
                Some(decrypted) => (decrypted.context(), decrypted.encrypted_reference(reference).await?),
                None => (context, reference.clone()),
            };
            // `TagUse::Write` rules out the fallback to an earlier image.
            let pulled = self.pull(context, &reference, TagUse::Write, ClientInfo::default()).await?;
            let ((mut manifest, _), doubt) = pulled.found()?;
            // A container starts during an outage as it does after a pull, and is listed like one.
            if let (Some(doubt), Reference::Tag(tag)) = (doubt, &reference) {
                self.registry.unconfirmed_answers().record(UnconfirmedAnswer {
                    doubt,
                    repository: context.repository.clone(),
                    tag: Some(tag.clone()),
                    digest: manifest.digest.clone(),
                    principal: context.principal.clone(),
                    client: ClientInfo::default(),
                });
            }
            if media_type::is_index(&manifest.media_type) {
                let architecture = architecture.unwrap_or(Platform::own_architecture());
                let index: Index = serde_json::from_slice(&manifest.bytes)
                    .map_err(|error| Error::ManifestInvalid(error.to_string()))?;
                let entry = index.find("linux", architecture).cloned();
                let entry = entry.ok_or_else(|| {
                    Error::ManifestInvalid(format!("the index has no image for linux/{architecture}"))
                })?;
                manifest = self.manifest(context, &Reference::Digest(entry), ClientInfo::default()).await?.0;
            }
            let no_image = || {
                Error::ManifestInvalid(format!(
                    "{} is not a container image, so it has no files",
                    manifest.digest
                ))
            };
            let parsed = encryption::ManifestEditor::parse(&manifest.bytes, &manifest.media_type)
                .map_err(|_| no_image())?;
            let config = parsed.config.filter(is_image_config).ok_or_else(no_image)?;
            let config =
                self.blob_bytes(context, &config.digest, CONFIG_BYTES_MAX).await?.unwrap_or_default();
            let layers = parsed.children;
            let diff_ids = encryption::diff_ids(&config);
            if layers.len() != diff_ids.len() {
                return Err(Error::ManifestInvalid(
                    "the configuration of the image does not list its layers".to_owned(),
                ));
            }
            if layers.len() > LAYERS_MAX {
                return Err(Error::ManifestInvalid(format!("the image has more than {LAYERS_MAX} layers")));
            }
            Ok(ImageRecord {
                repository: context.repository.clone(),
                digest: manifest.digest,
                layers,
                diff_ids,
            })
        })
    }

    /// Opens the layers of an image from [`Gate::resolve_image`]. For an encrypted image, the calling code must check
    /// that the user may see the plaintext.
    pub fn open_image(
        self,
        context: &'a RequestContext,
        image: &'a ImageRecord,
        otherwise: IfUnindexed,
    ) -> BoxFuture<'a, Result<LazyImage, Error>> {
        Box::pin(async move {
            let context = &RequestContext { repository: image.repository.clone(), ..context.clone() };
            for layer in &image.layers {
                self.admit_blob(context, &layer.digest).await?;
            }
            Ok(self
                .registry
                .upkeep
                .layers
                .open_image(&self.registry.layer_sources.of(context), image, otherwise)
                .await?)
        })
    }

    /// Reopens the image of an existing mount, for the node's owner. The trust policy is not applied again: the image
    /// was admitted when it was mounted, and its containers must survive a restart of the node.
    pub fn reopen_image(
        self,
        image: &'a ImageRecord,
        directories: &'a [PathBuf],
    ) -> BoxFuture<'a, Result<LazyImage, Error>> {
        Box::pin(async move {
            if self.caller.principal() != Principal::Owner {
                return Err(Error::Denied("only the owner of the node may resume a mount".to_owned()));
            }
            let source = self.registry.layer_sources.of(&RequestContext::by_owner(&image.repository));
            Ok(self.registry.upkeep.layers.reopen_image(&source, image, directories).await?)
        })
    }

    /// Opens a remote layer so that it is fetched span by span. `None` if this node stores the layer or is downloading
    /// it, or if the layer has no index.
    pub fn blob_in_spans(
        self,
        context: &'a RequestContext,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<Option<BlobContent>, Error>> {
        Box::pin(async move {
            let registry = self.registry;
            let is_remote = !self.is_for_member()
                && !registry.fetcher.sources.is_empty()
                && registry.local.blob_size(&context.repository, digest).is_err();
            if !is_remote || registry.fetcher.downloads.find(&context.repository, digest).is_some() {
                return Ok(None);
            }
            self.admit_blob(context, digest).await?;
            let blob =
                registry.upkeep.layers.blob_in_spans(&registry.layer_sources.of(context), digest).await;
            Ok(blob.map(|blob| BlobContent { size: blob.size, body: BlobBody::File(blob) }))
        })
    }

    /// Returns the index of a layer, or the order in which containers have read its spans, to a node that mirrors this
    /// one.
    pub fn layer_part(
        self,
        context: &'a RequestContext,
        digest: &'a Digest,
        part: LayerPart,
    ) -> BoxFuture<'a, Result<Bytes, Error>> {
        Box::pin(async move {
            self.admit_blob(context, digest).await?;
            // Record that layer indexes are in demand: other nodes send this request only if they read layers lazily.
            self.registry.local.index_demand.note();
            let source = self.registry.layer_sources.of(context);
            self.registry.upkeep.layers.find_part(&source, digest, part).await?.ok_or(Error::BlobUnknown)
        })
    }
}
