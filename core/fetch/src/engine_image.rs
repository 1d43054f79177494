//! The image that a container engine has under a tag, and when it was built.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use dockless_local::Manifest;
use dockless_oci::manifest::MANIFEST_BYTES_MAX;
use dockless_oci::{Digest, ImageManifest, Index, Reference, Tag, media_type};
use dockless_store::Blob;
use futures_util::TryStreamExt as _;
use serde_json::Value;

use crate::download::transfer::bytes_of;
use crate::source::{RequestContext, Source, SourceBlob, SourceError};

/// The maximum number of index entries that are tried. An engine may have stored only one platform of an index.
const PLATFORMS_MAX: usize = 64;

/// An image of a container engine.
#[derive(Clone)]
pub struct EngineImage {
    engine: Arc<dyn Source>,
    pub(crate) context: RequestContext,
    /// Its manifest or index.
    pub manifest: Manifest,
    /// The creation time from the image's config, in milliseconds since 1970; 0 if there is none.
    pub built_ms: u64,
}

impl EngineImage {
    /// The most recently built image that any of `engines` has under a tag.
    ///
    /// # Errors
    /// The error of an engine that did not answer, unless another engine has the tag.
    pub async fn latest(
        engines: &[Arc<dyn Source>],
        context: &RequestContext,
        tag: &Tag,
    ) -> Result<Option<Self>, SourceError> {
        let mut images = Vec::new();
        let mut failure = None;
        for engine in engines {
            match Self::find(engine, context, tag).await {
                Ok(image) => images.extend(image),
                Err(error) => failure = Some(error),
            }
        }
        match images.into_iter().max_by_key(|image| image.built_ms) {
            None => failure.map_or(Ok(None), Err),
            latest => Ok(latest),
        }
    }

    async fn find(
        engine: &Arc<dyn Source>,
        context: &RequestContext,
        tag: &Tag,
    ) -> Result<Option<Self>, SourceError> {
        let Some(manifest) = engine.manifest(context, &Reference::Tag(tag.clone())).await? else {
            return Ok(None);
        };
        let mut image = Self { engine: engine.clone(), context: context.clone(), manifest, built_ms: 0 };
        let platforms = image.platforms().await?;
        if let Some(platform) = platforms.first()
            && let Ok(parsed) = serde_json::from_slice::<ImageManifest>(&platform.bytes)
        {
            let config: Value =
                serde_json::from_slice(&image.config(&parsed.config.digest).await?).unwrap_or_default();
            let created = config["created"].as_str().and_then(|text| text.parse::<jiff::Timestamp>().ok());
            image.built_ms =
                created.and_then(|created| created.as_millisecond().try_into().ok()).unwrap_or(0);
        }
        Ok(Some(image))
    }

    /// The image's manifest, or for an index the platform manifests that the engine has.
    pub(crate) async fn platforms(&self) -> Result<Vec<Manifest>, SourceError> {
        if !media_type::is_index(&self.manifest.media_type) {
            return Ok(vec![self.manifest.clone()]);
        }
        let entries = serde_json::from_slice(&self.manifest.bytes).map(|index: Index| index.manifests);
        let mut platforms = Vec::new();
        for entry in entries.unwrap_or_default().into_iter().take(PLATFORMS_MAX) {
            platforms.extend(self.engine.manifest(&self.context, &Reference::Digest(entry.digest)).await?);
        }
        Ok(platforms)
    }

    /// A config or layer; `None` if the engine lacks it.
    pub(crate) async fn blob(&self, digest: &Digest) -> Result<Option<Blob>, SourceError> {
        Ok(match self.engine.blob(&self.context, digest).await? {
            Some(SourceBlob::InPlace(blob)) => Some(blob),
            _ => None,
        })
    }

    /// The bytes of a config; empty if it is missing or too large.
    async fn config(&self, digest: &Digest) -> Result<Bytes, SourceError> {
        let blob = self.blob(digest).await?.filter(|blob| blob.size <= MANIFEST_BYTES_MAX as u64);
        let Some(blob) = blob else { return Ok(Bytes::new()) };
        Ok(bytes_of(blob, digest.clone()).try_collect::<BytesMut>().await?.freeze())
    }
}
