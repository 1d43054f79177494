//! Copies an image from a container engine into the store and compresses its layers, so that swarm members can exchange
//! it like a pushed image.

use std::io::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use dockless_local::{Error, LocalStorage, Manifest};
use dockless_oci::generated::{Part, image_manifest};
use dockless_oci::{Algorithm, Descriptor, Digest, ImageManifest, RepositoryName, media_type};
use dockless_runtime::{BoxFuture, Lru, Priority, SingleFlight};
use dockless_store::{Blob, NewUpload, StoreError, UploadId};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use serde_json::{Value, json};

use crate::download::transfer::bytes_of;
use crate::engine_image::EngineImage;
use crate::fetcher::Fetcher;
use crate::source::SourceError;

/// Below gzip's default, because the first pull waits for the compression.
const LEVEL: Compression = Compression::new(4);

/// The number of layers of an image that are compressed at the same time.
const AT_ONCE: usize = 3;

/// The annotation on a compressed layer that holds the digest of the plain (uncompressed) layer.
const UNCOMPRESSED: &str = "vnd.dockless.uncompressed";

/// Copies images of engines into the store. A copy is an untagged manifest, like an image that a member has pulled.
pub struct ImageCompressor {
    fetcher: Arc<Fetcher>,
    /// The compressed form of each plain layer.
    compressed: Lru<Digest, Descriptor>,
    running: SingleFlight<(RepositoryName, Digest), Result<Option<Descriptor>, Error>>,
}

impl ImageCompressor {
    /// Creates a compressor that writes to the store of `fetcher`.
    pub fn new(fetcher: Arc<Fetcher>) -> Self {
        Self { fetcher, compressed: Lru::default(), running: SingleFlight::default() }
    }

    /// Stores an image, and returns its digest in the store. Layers that are stored already are not read.
    ///
    /// `earlier` is the digest that the last call returned for the same image name. Its manifest shows which layers
    /// were compressed before a restart.
    pub fn store<'a>(
        self: &'a Arc<Self>,
        image: &'a EngineImage,
        earlier: Option<&'a Digest>,
    ) -> BoxFuture<'a, Result<Digest, Error>> {
        Box::pin(async move {
            let repository = &image.context.repository;
            self.fetcher.local.writable()?;
            if let Some(earlier) = earlier {
                self.learn_layers(image, earlier);
            }
            let mut replaced = Vec::new();
            for platform in image.platforms().await.map_err(unreadable)? {
                let stored = self.store_platform(image, &platform).await?;
                // The image is a single manifest, not an index.
                if platform.digest == image.manifest.digest {
                    return self.store_manifest(repository, stored).await;
                }
                self.store_manifest(repository, stored.clone()).await?;
                if stored.digest != platform.digest {
                    replaced.push((platform.digest, stored));
                }
            }
            self.store_manifest(repository, with_entries_replaced(&image.manifest, &replaced)).await
        })
    }

    /// Reads from the annotations of the `earlier` copy which compressed layer belongs to which plain layer.
    fn learn_layers(&self, image: &EngineImage, earlier: &Digest) -> Option<()> {
        let local = &self.fetcher.local;
        let repository = &image.context.repository;
        let record = local.view().ok()?.manifest_record(repository, earlier).ok()??;
        let manifest: ImageManifest = serde_json::from_slice(&record.bytes).ok()?;
        for layer in manifest.layers {
            let plain = layer.annotations.as_ref()?.get(UNCOMPRESSED)?;
            self.compressed.insert(Digest::parse(plain).ok()?, layer);
        }
        Some(())
    }

    /// Stores the blobs of a manifest, and returns the manifest that names them.
    async fn store_platform(
        self: &Arc<Self>,
        image: &EngineImage,
        manifest: &Manifest,
    ) -> Result<Manifest, Error> {
        let Ok(mut parsed) = serde_json::from_slice::<ImageManifest>(&manifest.bytes) else {
            return Ok(manifest.clone());
        };
        // Rewrite only a manifest that Dockless generated for the engine's image, which is recognised by generating it
        // again. An original manifest keeps its digest, and its layers are almost always compressed already.
        let part = |blob: &Descriptor| Part { digest: blob.digest.clone(), size: blob.size };
        let generated =
            image_manifest(&part(&parsed.config), &Vec::from_iter(parsed.layers.iter().map(part)));
        let is_generated = generated.as_bytes() == &manifest.bytes[..];
        self.store_blob(image, &parsed.config, false).await?;
        let storing: Vec<_> =
            parsed.layers.iter().map(|layer| self.store_blob(image, layer, is_generated)).collect();
        let layers: Vec<_> = stream::iter(storing).buffered(AT_ONCE).try_collect().await?;
        if !is_generated {
            return Ok(manifest.clone());
        }
        let layers = layers.into_iter().collect::<Option<_>>();
        parsed.layers =
            layers.ok_or_else(|| Error::Unavailable("the engine has removed the image".to_owned()))?;
        let bytes = serde_json::to_vec(&parsed).map_err(|error| Error::ManifestInvalid(error.to_string()))?;
        Ok(rewritten(manifest, bytes))
    }

    /// Stores a blob, as it is or compressed. `None` if the engine lacks the blob, such as a layer of another platform.
    fn store_blob(
        self: &Arc<Self>,
        image: &EngineImage,
        blob: &Descriptor,
        compress: bool,
    ) -> BoxFuture<'static, Result<Option<Descriptor>, Error>> {
        let key = (image.context.repository.clone(), blob.digest.clone());
        let this = self.clone();
        let image = image.clone();
        let blob = blob.clone();
        let store = async move {
            let local = &this.fetcher.local;
            let repository = &image.context.repository;
            let known = if compress { this.compressed.get(&blob.digest) } else { Some(blob.clone()) };
            if let Some(known) = known
                && local.confirmed_size(repository, &known.digest).await.is_ok()
            {
                return Ok(Some(known));
            }
            let Some(content) = image.blob(&blob.digest).await.map_err(unreadable)? else { return Ok(None) };
            let (digest, size) = copy(local, repository, content, &blob.digest, compress).await?;
            if !compress {
                return Ok(Some(blob));
            }
            let mut layer = Descriptor::new(media_type::OCI_LAYER_GZIP, digest, size);
            layer.annotations = Some([(UNCOMPRESSED.to_owned(), blob.digest.to_string())].into());
            this.compressed.insert(blob.digest, layer.clone());
            Ok(Some(layer))
        };
        Box::pin(self.running.join(key, || Box::pin(store)))
    }

    async fn store_manifest(&self, repository: &RepositoryName, manifest: Manifest) -> Result<Digest, Error> {
        let is_stored = || {
            Ok::<_, Error>(self.fetcher.local.view()?.manifest_head(repository, &manifest.digest)?.is_some())
        };
        if !is_stored()? {
            self.fetcher.keep_copy(repository, &manifest).await?;
        }
        // Check again, because `keep_copy` does not store a manifest that is known to be deleted.
        if is_stored()? { Ok(manifest.digest) } else { Err(Error::ManifestUnknown) }
    }
}

/// Copies a blob into a repository; returns its digest and size there.
async fn copy(
    local: &Arc<LocalStorage>,
    repository: &RepositoryName,
    blob: Blob,
    digest: &Digest,
    compress: bool,
) -> Result<(Digest, u64), Error> {
    // Check that the blob fits with the low priority of cached content. The writes below do not check this, because the
    // store allocates their space with the priority of a push.
    local.runtime.budget.allocate(Priority::Cache, blob.size).await.map(drop).map_err(|_| Error::DiskFull)?;
    let algorithm = if compress { Algorithm::Sha256 } else { digest.algorithm() };
    let hint = Some(algorithm).filter(|algorithm| *algorithm != Algorithm::Sha256);
    let subject = "image of an engine".to_owned();
    let id = local
        .blobs
        .begin(NewUpload { repository: repository.clone(), subject, hint, resumable: false })
        .await?;
    let stored = async {
        write(local, &id, blob, digest, compress).await?;
        let written = local.blobs.upload_digest(&id, algorithm).await?.ok_or(StoreError::UploadUnknown)?;
        let digest = if compress { written } else { digest.clone() };
        let size = local.store_upload(&id, &digest, Some(repository)).await?;
        Ok::<_, Error>((digest, size))
    };
    let stored = stored.await;
    if stored.is_err() {
        // If this fails too, the upload expires.
        let _ = local.blobs.cancel(&id).await;
    }
    stored
}

/// Writes a blob to the upload `id`, through gzip if `compress` is set.
async fn write(
    local: &LocalStorage,
    id: &UploadId,
    blob: Blob,
    digest: &Digest,
    compress: bool,
) -> Result<(), Error> {
    let mut writer = local.blobs.append(id, Some(0)).await?;
    let mut parts = bytes_of(blob, digest.clone());
    let mut encoder = compress.then(|| GzEncoder::new(Vec::new(), LEVEL));
    let failed = |error: std::io::Error| StoreError::Io(error.to_string());
    while let Some(mut part) = parts.try_next().await.map_err(unreadable)? {
        if let Some(mut gzip) = encoder.take() {
            let step = move || gzip.write_all(&part).map(|()| gzip);
            let mut gzip = local.runtime.blocking("compress a layer", step).await?.map_err(failed)?;
            part = std::mem::take(gzip.get_mut()).into();
            encoder = Some(gzip);
        }
        writer.write(part).await?;
    }
    if let Some(encoder) = encoder {
        writer.write(encoder.finish().map_err(failed)?.into()).await?;
    }
    Ok(writer.close().await.map(drop)?)
}

/// A copy of `index` whose entries point to the new manifests in `replaced`.
fn with_entries_replaced(index: &Manifest, replaced: &[(Digest, Manifest)]) -> Manifest {
    if replaced.is_empty() {
        return index.clone();
    }
    let mut document: Value = serde_json::from_slice(&index.bytes).unwrap_or_default();
    for entry in document["manifests"].as_array_mut().into_iter().flatten() {
        if let Some((_, new)) = replaced.iter().find(|(old, _)| entry["digest"] == old.as_str()) {
            entry["digest"] = json!(new.digest);
            entry["size"] = json!(new.bytes.len());
        }
    }
    rewritten(index, document.to_string().into_bytes())
}

fn rewritten(manifest: &Manifest, bytes: Vec<u8>) -> Manifest {
    Manifest {
        digest: Digest::sha256(&bytes),
        media_type: manifest.media_type.clone(),
        bytes: Bytes::from(bytes),
    }
}

fn unreadable(error: SourceError) -> Error {
    Error::Unavailable(error.to_string())
}
