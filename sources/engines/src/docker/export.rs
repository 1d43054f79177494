//! Exports of images with unpacked layers, and layers that are read from disk but switch to an export if a file is
//! unreadable.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use dockless_fetch::SourceError;
use dockless_oci::Digest;
use dockless_runtime::async_trait;
use dockless_store::{Blob, BlobRead, StoreError};
use tokio::sync::OnceCell;

use super::super::driver::Image;
use super::super::exports::{ExportRequest, ExportedBlobs};
use super::super::resources::Resources;
use super::super::socket::Socket;

/// The blobs of an image.
#[derive(Clone, Debug)]
pub(crate) struct Parts {
    pub(crate) config: Digest,
    /// The diffIDs of its layers, lowest first.
    pub(crate) layers: Arc<[Digest]>,
}

/// Requests exports from one engine.
#[derive(Clone)]
pub(crate) struct Exporter {
    pub(crate) resources: Arc<Resources>,
    /// For requests in the newest common API version.
    pub(crate) socket: Socket,
    /// Whether an image's id may differ from the digest of its config, as in podman.
    pub(crate) ids_differ: bool,
}

/// A layer that is read from disk, and from an export after the first file that may not be read. Both give the same
/// bytes.
struct Layer {
    in_place: Blob,
    exported: OnceCell<Blob>,
    exporter: Exporter,
    image: Image,
    parts: Parts,
    digest: Digest,
}

impl Parts {
    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.config == *digest || self.layers.contains(digest)
    }

    /// All digests.
    pub(crate) fn all(&self) -> BTreeSet<Digest> {
        self.layers.iter().chain([&self.config]).cloned().collect()
    }
}

impl Exporter {
    /// The image's blobs in the spool, exported first if necessary.
    ///
    /// # Errors
    /// [`SourceError`], as [`Exports::save`](super::super::exports::Exports::save).
    pub(crate) async fn save(
        &self,
        image: &Image,
        parts: &Parts,
        reason: String,
    ) -> Result<Option<ExportedBlobs>, SourceError> {
        let path = format!("/images/{}/get", image.id);
        let config_of = self.ids_differ.then(|| parts.layers.clone());
        let order =
            ExportRequest { image: image.id.clone(), path, wanted: Some(parts.all()), config_of, reason };
        self.resources.exports.save(&self.socket, order).await
    }

    /// A blob of the image, exported first if necessary.
    pub(crate) async fn blob(
        &self,
        image: &Image,
        parts: &Parts,
        digest: &Digest,
        reason: String,
    ) -> Result<Option<Blob>, SourceError> {
        let spool = self.resources.exports.spool();
        if let Some(blob) = spool.open(digest).await? {
            return Ok(Some(blob));
        }
        // Pins the blobs until this one is open.
        let Some(_saved) = self.save(image, parts, reason).await? else { return Ok(None) };
        spool.open(digest).await
    }

    /// A layer on disk, as a blob that switches to an export if a file is unreadable.
    pub(crate) fn layer(&self, in_place: Blob, image: &Image, parts: &Parts, digest: &Digest) -> Blob {
        let layer = Layer {
            in_place,
            exported: OnceCell::new(),
            exporter: self.clone(),
            image: image.clone(),
            parts: parts.clone(),
            digest: digest.clone(),
        };
        Blob::new(layer.in_place.size, Arc::new(layer))
    }
}

impl Layer {
    async fn export(&self, reason: String) -> Result<Blob, StoreError> {
        let failed = |why: String| StoreError::Io(format!("{reason}; its engine does not export it: {why}"));
        let exported = self.exporter.blob(&self.image, &self.parts, &self.digest, reason.clone()).await;
        let exported = exported.map_err(|error| failed(error.to_string()))?;
        exported
            .filter(|blob| blob.size == self.in_place.size)
            .ok_or_else(|| failed("it no longer has this layer".to_owned()))
    }
}

#[async_trait]
impl BlobRead for Layer {
    fn try_read(&self, offset: u64, max: usize) -> Option<Result<Bytes, StoreError>> {
        self.exported.get().unwrap_or(&self.in_place).try_read(offset, max)
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        if let Some(exported) = self.exported.get() {
            return exported.read(offset, max).await;
        }
        match self.in_place.read(offset, max).await {
            Err(StoreError::Io(why)) if self.exporter.resources.layers.was_refused(&self.digest) => {
                let exported = self.exported.get_or_try_init(|| self.export(why)).await?;
                exported.read(offset, max).await
            }
            read => read,
        }
    }
}
