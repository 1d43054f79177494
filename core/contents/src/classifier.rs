//! Distinguishes images from attachments, such as signatures, attestations and SBOMs.
//!
//! Attachments need no signature of their own, so an image must not pass as an attachment. Whoever pushes a manifest
//! can choose its media types and annotations freely, so the decision rests on the content.

use std::collections::BTreeMap;
use std::sync::Arc;

use dockless_fetch::RequestContext;
use dockless_local::{Error, Manifest, signature_subject};
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, media_type};
use dockless_runtime::{BoxFuture, Lru};
use serde::de::IgnoredAny;

use crate::manifest_parts::{ManifestParts, STATEMENTS, is_empty_config};
use crate::reader::Reader;

/// The capacity of each cache. It is enough for the manifests and layers of a few thousand images.
const REMEMBERED_MAX: usize = 20_000;

/// The maximum number of bytes that are read to check that an attachment is text. Large SBOMs have about 50 MB.
const TEXT_BYTES_MAX: u64 = 256 << 20;

/// The maximum number of tags that are read for one manifest. An attachment has only one tag, so a manifest that
/// reaches this limit counts as an image.
const TAGS_MAX: usize = 8;

/// The largest config that is read. A manifest with a larger config counts as runnable.
const CONFIG_BYTES_MAX: usize = 4 << 20;

/// How a manifest is requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Wanted {
    /// The client asks for an ordinary tag. The manifest cannot be an attachment.
    Image,
    /// The client asks for a digest.
    Digest,
    /// The client asks for a signature tag, such as `sha256-HEX.sig`.
    SignatureTag,
    /// The client asks for a blob that the manifest references. If the manifest is an index that lists blobs, the
    /// signature of one of its entries does not cover it.
    ForBlob,
}

impl Wanted {
    /// Classifies a request for a manifest by its tag or digest.
    pub fn of(reference: &Reference) -> Self {
        match reference {
            Reference::Digest(_) => Self::Digest,
            Reference::Tag(tag) if signature_subject(tag).is_some() => Self::SignatureTag,
            Reference::Tag(_) => Self::Image,
        }
    }
}

/// Distinguishes runnable images from signatures, attestations and other artifacts.
pub struct Classifier {
    reader: Arc<Reader>,
    /// Whether a blob is text.
    texts: Lru<Digest, bool>,
    /// Whether a manifest can run.
    runnable: Lru<(RepositoryName, Digest), bool>,
}

impl Classifier {
    pub(crate) fn new(reader: Arc<Reader>) -> Self {
        Self { reader, texts: Lru::new(REMEMBERED_MAX), runnable: Lru::new(REMEMBERED_MAX) }
    }

    /// Whether a manifest is an attachment: it belongs to another manifest, has only signature tags or none, and cannot
    /// run.
    pub async fn is_attachment(
        &self,
        context: &RequestContext,
        manifest: &Manifest,
        wanted: Wanted,
    ) -> Result<bool, Error> {
        let parts = ManifestParts::of(manifest);
        let tags = self.reader.local.view()?.tags_of(&context.repository, &manifest.digest, TAGS_MAX)?;
        let has_image_tag = tags.len() == TAGS_MAX || tags.iter().any(|tag| signature_subject(tag).is_none());
        // A statement is a layer with an attestation or a cosign signature.
        let is_statement = |layer: &Descriptor| STATEMENTS.contains(&layer.media_type.as_str());
        let is_attached = parts.subject.is_some()
            || wanted == Wanted::SignatureTag
            || !tags.is_empty()
            || (!parts.layers().is_empty() && parts.layers().iter().all(is_statement));
        if wanted == Wanted::Image || has_image_tag || !is_attached || parts.is_unreadable {
            return Ok(false);
        }
        // A manifest with an empty config cannot run, because no container engine unpacks layers that the config does
        // not list. Check the digest of the config, because some engines ignore its media type.
        if parts.config.as_ref().is_some_and(|config| is_empty_config(&config.digest)) {
            return Ok(true);
        }
        // Otherwise all layers must be text, which can hold neither a program nor a compressed archive. This admits
        // cosign's signatures, which have the config of an image. An index passes because it has no layers; its entries
        // are checked when they are pulled.
        let mut bytes_left = TEXT_BYTES_MAX;
        for layer in parts.layers() {
            let is_archive = layer.media_type.contains(".tar");
            if is_archive || !self.is_text(context, &layer.digest, &mut bytes_left).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether a blob is text. Deducts its size from `bytes_left` unless the result is cached. A blob that is missing,
    /// or larger than `bytes_left`, does not count as text.
    async fn is_text(
        &self,
        context: &RequestContext,
        digest: &Digest,
        bytes_left: &mut u64,
    ) -> Result<bool, Error> {
        if let Some(known) = self.texts.get(digest) {
            return Ok(known);
        }
        let content = match self.reader.fetcher.open_blob(context, digest).await {
            Err(Error::BlobUnknown) => return Ok(false),
            found => found?,
        };
        let Some(rest) = bytes_left.checked_sub(content.size) else { return Ok(false) };
        *bytes_left = rest;
        let mut offset = 0;
        let mut is_text = true;
        while is_text && offset < content.size {
            let bytes = content.read(offset).await?;
            is_text = bytes.iter().all(|byte| *byte >= b' ' || byte.is_ascii_whitespace());
            offset += bytes.len() as u64;
        }
        self.texts.insert(digest.clone(), is_text);
        Ok(is_text)
    }

    /// Whether an engine could run a manifest. True if that cannot be determined; false for an index.
    pub fn is_runnable<'a>(
        &'a self,
        context: &'a RequestContext,
        manifest: &'a Manifest,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            if media_type::is_index(&manifest.media_type) {
                return false;
            }
            let key = (context.repository.clone(), manifest.digest.clone());
            if let Some(known) = self.runnable.get(&key) {
                return known;
            }
            // On an error, assume that it is runnable and cache nothing: a missing blob may arrive later.
            let Ok(is_runnable) = Box::pin(self.has_runnable_content(context, manifest)).await else {
                return true;
            };
            self.runnable.insert(key, is_runnable);
            is_runnable
        })
    }

    async fn has_runnable_content(
        &self,
        context: &RequestContext,
        manifest: &Manifest,
    ) -> Result<bool, Error> {
        let parts = ManifestParts::of(manifest);
        let Some(config) = &parts.config else { return Ok(parts.is_unreadable) };
        // Check both the media type and the content of the config, because podman decides by the type and docker by the
        // content.
        let image_types = [media_type::OCI_CONFIG, media_type::DOCKER_CONFIG];
        if !config.media_type.as_deref().is_some_and(|kind| image_types.contains(&kind)) {
            let content = self.reader.fetcher.read_blob(context, &config.digest, CONFIG_BYTES_MAX).await?;
            if content.is_some_and(|content| !may_list_layers(&content)) {
                return Ok(false);
            }
        }
        // Check the layers too, because cosign and BuildKit give signatures and attestations the config of an image.
        // Unlike an image, those artifacts have only text layers.
        let mut bytes_left = TEXT_BYTES_MAX;
        for layer in parts.layers() {
            if layer.media_type.contains(".tar") {
                return Ok(true);
            }
            if !self.is_text(context, &layer.digest, &mut bytes_left).await? {
                // `is_text` is also false for a missing blob. Fail in that case, so that the result is not cached.
                self.reader.blob_size(context, &layer.digest).await?;
                return Ok(true);
            }
        }
        Ok(parts.layers().is_empty())
    }
}

/// Whether an engine might find `rootfs`, the list of layers, in a config. Engines are written in Go, which ignores the
/// case of field names and accepts more than strict JSON.
fn may_list_layers(config: &[u8]) -> bool {
    match serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(config) {
        Ok(members) => members.keys().any(|name| name.to_uppercase() == "ROOTFS"),
        Err(_) => config.trim_ascii_start().starts_with(b"{"),
    }
}
