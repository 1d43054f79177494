//! Keeps the layers that clients push through an agent (a cache in front of a cluster). The agent can then forward the
//! next push as a delta: the difference from such an earlier layer, its *base*. A delta consists of *windows*, each of
//! which rebuilds one range of the new layer.
//!
//! These layers are files in the delta cache, not blobs. They are never served, and a damaged file only produces delta
//! windows that the cluster refuses.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dockless_delta::{Encoder, Input, Wanted, window_buffer};
use dockless_local::similar::have_similar_sizes;
use dockless_oci::digest::Hasher;
use dockless_oci::{Algorithm, Digest, RepositoryName};
use dockless_runtime::DiskFile;
use dockless_runtime::disk::read_exact_at;
use dockless_runtime::entropy::hex_id;
use dockless_store::Blob;

use super::cache::{DeltaCache, DeltaWriter, Stage};
use super::{DeltaEvent, Deltas, Pair, read_ranges};

/// The maximum number of pushed layers that are kept for each repository.
const KEPT_MAX: usize = 16;

/// The maximum number of pulled blobs of a repository that are considered as bases.
const PULLED_MAX: usize = 1_000;

/// The earlier layers of one repository on an agent: those that were pushed through it, and its copies of pulled ones.
#[derive(Clone)]
pub struct PushedLayers {
    deltas: Arc<Deltas>,
    cache: Arc<DeltaCache>,
    repository: RepositoryName,
    /// Identifies the repository in file names: the SHA-256 of its name.
    owner: Digest,
}

/// A layer that is written to the disk while a client sends it. Its file is removed unless it is kept.
pub struct IncomingLayer {
    layers: PushedLayers,
    writer: DeltaWriter,
    hasher: Hasher,
    length: u64,
}

/// Encodes an [`IncomingLayer`] as a delta while the layer arrives.
pub struct LayerDelta {
    layers: PushedLayers,
    base: Base,
    /// `None` after a failure.
    encoder: Option<Encoder>,
}

enum Base {
    Pushed(Arc<dyn DiskFile>),
    Pulled(Blob),
}

impl Deltas {
    /// The earlier layers of the repository that is cached under the name `copy`; `None` without a data directory.
    pub fn pushed_layers(self: &Arc<Self>, copy: &RepositoryName) -> Option<PushedLayers> {
        let owner = Digest::sha256(copy.as_str().as_bytes());
        Some(PushedLayers {
            cache: self.cache.clone()?,
            deltas: self.clone(),
            repository: copy.clone(),
            owner,
        })
    }
}

impl PushedLayers {
    /// The cache key of a pushed layer. The `base` field holds the repository's id instead of a layer.
    fn pair(&self, target: Digest) -> Pair {
        Pair { base: self.owner.clone(), target }
    }

    /// The possible bases for a new layer of `size` bytes, with their sizes, the most promising first. The manifest is
    /// pushed later, so only the size suggests which layer was rebuilt.
    pub async fn bases(&self, size: Option<u64>) -> Vec<(Digest, u64)> {
        let mut bases = self.cache.pushed(&self.owner).await;
        let pulled =
            self.deltas.local.view().ok().and_then(|view| view.blobs_of(&self.repository, PULLED_MAX).ok());
        for digest in pulled.into_iter().flatten() {
            if let Ok(blob_size) = self.deltas.local.blob_size(&self.repository, &digest) {
                bases.push((digest, blob_size));
            }
        }
        if let Some(size) = size {
            bases.retain(|(_, base_size)| have_similar_sizes(*base_size, size));
            // Sort by the difference in size, in steps of 1%. Within a step the newest layer stays first, because it
            // probably differs least from the new one.
            bases.sort_by_key(|(_, base_size)| base_size.abs_diff(size) / (size / 100).max(1));
        }
        bases
    }

    /// Begins to write a layer; `None` if the disk has no room for it.
    pub async fn receive(&self) -> Option<IncomingLayer> {
        // Use a random file name, because the layer's digest is not known yet.
        let name = Digest::sha256(hex_id(&*self.deltas.local.runtime.entropy, 16).as_bytes());
        let writer = self.cache.create(&self.pair(name), Stage::Arriving).await.ok()?;
        Some(IncomingLayer {
            layers: self.clone(),
            writer,
            hasher: Hasher::new(Algorithm::Sha256),
            length: 0,
        })
    }

    /// Begins a delta from one of the [`PushedLayers::bases`] to a layer of `size` bytes; `None` if the base is gone.
    pub async fn delta(&self, (digest, base_size): &(Digest, u64), size: u64) -> Option<LayerDelta> {
        let base = match self.cache.open_pushed(&self.pair(digest.clone())).await {
            Ok(file) => Base::Pushed(file),
            Err(_) => {
                Base::Pulled(self.deltas.local.blob(&self.repository, digest).await.ok()?.0.into_blob())
            }
        };
        let encoder = Some(Encoder::new(digest.as_str(), *base_size, size));
        Some(LayerDelta { layers: self.clone(), base, encoder })
    }

    /// Updates the metrics for a sent delta that has saved `saved` bytes.
    pub fn note_sent(&self, saved: u64) {
        self.deltas.count(DeltaEvent::Made);
        self.deltas.saved_bytes.inc_by(saved);
    }

    /// Reads `ranges` of a file, and appends them to `bytes`.
    async fn read(
        &self,
        file: Arc<dyn DiskFile>,
        ranges: Vec<Range<u64>>,
        mut bytes: Vec<u8>,
    ) -> io::Result<Vec<u8>> {
        let read = move |_: &dyn dockless_runtime::Disk| {
            for range in ranges {
                let start = bytes.len();
                bytes.resize(start + (range.end - range.start) as usize, 0);
                read_exact_at(&*file, &mut bytes[start..], range.start)?;
            }
            Ok(bytes)
        };
        self.cache.on_disk(read).await
    }
}

impl IncomingLayer {
    /// The number of bytes that can be read.
    #[must_use]
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Appends bytes. After a failure, only the bytes of earlier calls can be read.
    ///
    /// # Errors
    /// If caches have no room, or the disk fails.
    pub async fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.writer.append(bytes.to_vec()).await?;
        self.hasher.update(bytes);
        self.length += bytes.len() as u64;
        Ok(())
    }

    /// Reads bytes that were appended.
    pub async fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        self.layers.read(self.writer.file(), vec![range], Vec::new()).await.map(Bytes::from)
    }

    /// Keeps a complete layer as a base, and removes the repository's oldest layers beyond the limit.
    pub async fn keep(self) {
        let Self { layers, writer, hasher, .. } = self;
        if let Err(error) = writer.finish_as(&layers.pair(hasher.finish()), Stage::Pushed).await {
            tracing::debug!(%error, "cannot keep a pushed layer; the next push sends more");
        }
        for (digest, _) in layers.cache.pushed(&layers.owner).await.into_iter().skip(KEPT_MAX) {
            layers.cache.remove_pushed(&layers.pair(digest)).await;
        }
    }
}

impl LayerDelta {
    /// The number of bytes of the layer that must have arrived before the next step; `None` after the last window or
    /// after a failure.
    #[must_use]
    pub fn needs(&self) -> Option<u64> {
        let Wanted { input, ranges } = self.encoder.as_ref()?.wanted()?;
        match ranges.last() {
            Some(range) if input == Input::Target => Some(range.end),
            _ => Some(0),
        }
    }

    /// Runs the next step of the encoder. If a window is ready, returns it with the layer offset at which it ends.
    pub async fn advance(&mut self, layer: &IncomingLayer) -> Option<(Vec<u8>, u64)> {
        let mut encoder = self.encoder.take()?;
        let layers = &self.layers;
        let Wanted { input, ranges } = encoder.wanted()?;
        let bytes = match (input, &self.base) {
            (Input::Target, _) => layers.read(layer.writer.file(), ranges, window_buffer()).await.ok()?,
            (Input::Base, Base::Pushed(file)) => {
                layers.read(file.clone(), ranges, window_buffer()).await.ok()?
            }
            (Input::Base, Base::Pulled(blob)) => read_ranges(blob, &ranges).await.ok()?,
        };
        let _permit = layers.deltas.rebuilds.acquire().await;
        let work = move || (encoder.advance(&bytes), encoder);
        let (window, encoder) = layers.deltas.local.runtime.blocking("make a delta", work).await.ok()?;
        let window = window.ok()?;
        self.encoder = Some(encoder);
        window.map(|window| (window.to_bytes(), window.target.end))
    }
}
