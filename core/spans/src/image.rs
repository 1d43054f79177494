//! An image whose files can be read before its layers have arrived.
//!
//! The *index* of a layer divides it into *spans*, which are fetched on demand and kept in the *span cache* on disk.
//! The spans of a *seekable* layer can be downloaded one by one. Any other layer must be unpacked from its beginning.
//! While an image is mounted, a background download fetches its remaining spans. That download pauses while readers
//! wait for other spans. Each such wait counts as a *miss*.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dockless_index::{Layout, OverlayLayer, Tree, TreeBuilder};
use dockless_oci::{Descriptor, Digest, RepositoryName};
use dockless_runtime::{Backoff, BoxFuture, Disk, Runtime};
use dockless_trust::encryption::is_encrypted;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tokio::sync::SemaphorePermit;

use crate::error::{SpanError, index_error};
use crate::layer::Layer;
use crate::open::IfUnindexed;
use crate::origin::Origin;
use crate::repository::Repository;
use crate::secret::Cipher;
use crate::{DOWNLOADS_MAX, IndexSettings, Layers, order};

/// The maximum number of layers that are opened concurrently.
const OPENED_AT_ONCE: usize = 16;
/// The background download stops pausing once the misses reach `1 / MISSED_SHARE` of the image's spans, because the
/// readers then probably want the whole image.
const MISSED_SHARE: u64 = 4;
/// The minimum number of misses before the download stops pausing. The share alone is not enough, because the start of
/// a container reads most of a small layer.
const MISSES_MIN: u64 = 64;
/// The delays between attempts to complete an image.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// The layers of an image. A mount stores this record, so that it no longer needs the manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageRecord {
    /// The repository that has its layers.
    pub repository: RepositoryName,
    /// Its manifest.
    pub digest: Digest,
    /// Its layers, the lowest first.
    pub layers: Vec<Descriptor>,
    /// The digests of their tar archives.
    pub diff_ids: Vec<Digest>,
}

impl ImageRecord {
    /// Whether reading the image needs a key.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.layers.iter().any(|layer| is_encrypted(&layer.media_type))
    }
}

/// How much of an image the span cache has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageProgress {
    /// The bytes of the cached spans.
    pub present_bytes: u64,
    /// The bytes of all spans.
    pub bytes: u64,
}

/// The open layers of an image. They stay in the span cache until this is dropped.
#[derive(Clone)]
pub struct LazyImage {
    /// The indexes and the span cache of the node.
    node: Arc<Layers>,
    /// Each layer, with the origin from which its spans are fetched. The origin is `None` for an image opened offline.
    layers: Arc<[(Arc<Layer>, Option<Origin>)]>,
}

impl Layers {
    /// Opens the layers of an image of `repository`. `otherwise` says what to do with a layer that has no index.
    pub async fn open_image(
        self: &Arc<Self>,
        repository: &Arc<dyn Repository>,
        image: &ImageRecord,
        otherwise: IfUnindexed,
    ) -> Result<LazyImage, SpanError> {
        let open = |position: usize| async move {
            let descriptor = &image.layers[position];
            let diff_id = &image.diff_ids[position];
            let cipher = Cipher(repository.key_of(descriptor).await?);
            let digest = &descriptor.digest;
            let layer = self.open_layer(repository, digest, &cipher, otherwise).await?;
            if layer.index().diff_id != *diff_id {
                let actual = Box::new(layer.index().diff_id.clone());
                let listed = Box::new(diff_id.clone());
                return Err(SpanError::WrongDiffId { layer: digest.clone(), actual, listed });
            }
            Ok((layer, Some(self.origin(repository, digest).await)))
        };
        let count = image.layers.len().min(image.diff_ids.len());
        let layers: Vec<_> = stream::iter(0..count).map(open).buffered(OPENED_AT_ONCE).try_collect().await?;
        Ok(LazyImage { node: self.clone(), layers: layers.into() })
    }

    /// Opens the image of a mount again after a restart, from the cache directories that [`LazyImage::directories`]
    /// returned. If one of them is missing or damaged, the image is opened afresh.
    pub async fn reopen_image(
        self: &Arc<Self>,
        repository: &Arc<dyn Repository>,
        image: &ImageRecord,
        directories: &[PathBuf],
    ) -> Result<LazyImage, SpanError> {
        let mut layers = Vec::new();
        for (descriptor, directory) in image.layers.iter().zip(directories) {
            let cipher = Cipher(repository.key_of(descriptor).await?);
            let directory = self.directory("spans")?.join(directory);
            match self.open_cached(&directory, &cipher).await? {
                Some(layer) => layers.push((layer, Some(self.origin(repository, &descriptor.digest).await))),
                None => return self.open_image(repository, image, IfUnindexed::Download).await,
            }
        }
        Ok(LazyImage { node: self.clone(), layers: layers.into() })
    }

    /// Protects directories of the span cache from eviction until the result is dropped. A mount needs this while its
    /// image is not open yet.
    pub fn keep_directories(&self, directories: &[PathBuf]) -> impl Send + use<> {
        let kept: Arc<[PathBuf]> = directories.into();
        self.kept.lock().push(Arc::downgrade(&kept));
        kept
    }
}

impl LazyImage {
    /// Opens layers from the span cache while the node is not running. A read of a missing span fails after
    /// `read_timeout`. Returns `None` if a layer is encrypted or damaged.
    pub fn offline<'a>(
        runtime: &'a Runtime,
        data: &'a Path,
        directories: &'a [PathBuf],
        read_timeout: Duration,
    ) -> BoxFuture<'a, Option<Self>> {
        Box::pin(async move {
            let settings = IndexSettings { read_timeout, ..IndexSettings::default() };
            let node = Arc::new(Layers::new(runtime.clone(), None, settings));
            let mut layers = Vec::new();
            for directory in directories {
                let Ok(Some(layer)) =
                    node.open_cached(&data.join("spans").join(directory), &Cipher(None)).await
                else {
                    return None;
                };
                layers.push((layer, None));
            }
            Some(Self { node, layers: layers.into() })
        })
    }

    /// This image with the layers of `upper` on top.
    #[must_use]
    pub fn with(&self, upper: &Self) -> Self {
        Self {
            node: self.node.clone(),
            layers: self.layers.iter().chain(upper.layers.iter()).cloned().collect(),
        }
    }

    /// An image with only these layers.
    ///
    /// # Panics
    /// If the range reaches beyond the layers of the image.
    #[must_use]
    pub fn part(&self, layers: Range<usize>) -> Self {
        Self { node: self.node.clone(), layers: self.layers[layers].into() }
    }

    /// Whether the index of a layer has turned out to be wrong, so that its reads fail for good.
    #[must_use]
    pub fn is_rejected(&self) -> bool {
        self.layers.iter().any(|(layer, _)| layer.is_rejected())
    }

    /// Encrypts or decrypts metadata about the image's files, if the image has an encrypted layer. `name` selects the
    /// key, and must not be used for any other bytes.
    #[must_use]
    pub fn apply_cipher(&self, name: &str, bytes: Bytes) -> Bytes {
        match self.layers.iter().find(|(layer, _)| layer.cipher.0.is_some()) {
            Some((layer, _)) => layer.cipher.derive(format!("file {name}").as_bytes()).apply(0, bytes),
            None => bytes,
        }
    }

    /// The names of the layers' directories in the span cache.
    #[must_use]
    pub fn directories(&self) -> Vec<PathBuf> {
        self.layers
            .iter()
            .filter_map(|(layer, _)| layer.cached.directory.file_name().map(PathBuf::from))
            .collect()
    }

    /// The files in which the spans of the layers are cached.
    #[must_use]
    pub fn span_files(&self) -> Vec<PathBuf> {
        self.layers.iter().map(|(layer, _)| layer.cached.directory.join("data")).collect()
    }

    /// The sizes of the layers' tar archives.
    #[must_use]
    pub fn tar_sizes(&self) -> Vec<u64> {
        self.layers.iter().map(|(layer, _)| layer.index().tar_size()).collect()
    }

    /// How much of the image is in the span cache.
    #[must_use]
    pub fn progress(&self) -> ImageProgress {
        let sum = |bytes: fn(&Layer) -> u64| self.layers.iter().map(|(layer, _)| bytes(layer)).sum();
        ImageProgress {
            present_bytes: sum(|layer| layer.cached.present_bytes()),
            bytes: sum(|layer| layer.index().stored_size()),
        }
    }

    /// Allocates the disk space that a mount needs, which is the space for the layers that are not seekable.
    pub fn allocate(&self) -> BoxFuture<'_, Result<(), SpanError>> {
        self.allocate_where(|layer| layer.index().layout == Layout::Unpacked)
    }

    /// Allocates the disk space for all missing spans.
    pub fn allocate_all(&self) -> BoxFuture<'_, Result<(), SpanError>> {
        self.allocate_where(|_| true)
    }

    fn allocate_where(&self, is_needed: fn(&Layer) -> bool) -> BoxFuture<'_, Result<(), SpanError>> {
        Box::pin(async move {
            let mut allocations = Vec::new();
            for (layer, _) in self.layers.iter() {
                if is_needed(layer) && layer.allocation.lock().is_none() {
                    allocations.push((layer, layer.allocate_rest().await?));
                }
            }
            for (layer, allocation) in allocations {
                *layer.allocation.lock() = Some(allocation);
            }
            Ok(())
        })
    }

    /// Fails unless the node can fetch all missing spans, now and without the login of a client.
    pub fn check_reachable(&self) -> BoxFuture<'_, Result<(), SpanError>> {
        let check = move |position: usize| async move {
            let (layer, origin) = &self.layers[position];
            if layer.cached.present_bytes() == layer.index().stored_size() {
                return Ok(());
            }
            origin.as_ref().ok_or(SpanError::Offline)?.check_reachable(&layer.index().digest).await
        };
        Box::pin(stream::iter(0..self.layers.len()).map(check).buffer_unordered(OPENED_AT_ONCE).try_collect())
    }

    /// Syncs the cached indexes and spans of the image, so that they survive a loss of power.
    pub fn sync(&self) -> BoxFuture<'_, Result<(), SpanError>> {
        let layers = self.layers.clone();
        Box::pin(
            self.node.on_disk(move |disk| layers.iter().try_for_each(|(layer, _)| layer.cached.sync(disk))),
        )
    }

    /// Describes the top layer as a directory of overlayfs. `is_lowest` says that it is the image's base layer.
    ///
    /// If the result [depends on lower layers](OverlayLayer::depends_on_lower), `self` must contain all of them.
    ///
    /// # Panics
    /// If the image has no layer.
    pub fn overlay_layer(&self, is_lowest: bool) -> BoxFuture<'_, Result<OverlayLayer, SpanError>> {
        Box::pin(async move {
            let _permit = self.node.builds.acquire().await;
            let layers = self.layers.clone();
            let build = move || {
                let failed = |at: usize, error| index_error(&layers[at].0.index().digest, &error);
                let read = |at: usize, is_lowest| {
                    let entries = layers[at].0.cached.entries();
                    entries
                        .and_then(|entries| OverlayLayer::new(&entries, is_lowest))
                        .map_err(|error| failed(at, error))
                };
                let top = layers.len() - 1;
                let mut layer = read(top, is_lowest)?;
                // Inherit metadata from the lower layers, the nearest first, until none is missing.
                for lower in (0..top).rev() {
                    if !layer.is_settled() {
                        layer.inherit(&read(lower, lower == 0)?).map_err(|error| failed(top, error))?;
                    }
                }
                Ok(layer)
            };
            self.node.runtime.blocking("read the entries of a layer", build).await?
        })
    }

    /// Merges the tar entries of all layers into the file tree of the image.
    pub fn tree(&self) -> BoxFuture<'_, Result<Tree, SpanError>> {
        Box::pin(async move {
            let _permit = self.node.builds.acquire().await;
            let layers = self.layers.clone();
            let merge = move || {
                let mut tree = TreeBuilder::default();
                for (layer, _) in layers.iter() {
                    let applied = layer.cached.entries().and_then(|entries| tree.apply(&entries));
                    applied.map_err(|error| index_error(&layer.index().digest, &error))?;
                }
                Ok(tree.finish())
            };
            self.node.runtime.blocking("merge layers", merge).await?
        })
    }

    /// Like [`LazyImage::tree`], but caches the tree for the next caller.
    pub fn cached_tree(&self) -> BoxFuture<'_, Result<Arc<Tree>, SpanError>> {
        Box::pin(async move {
            let key: Vec<_> = self.layers.iter().map(|(layer, _)| layer.serial).collect();
            if let Some(tree) = self.node.trees.get(&key) {
                return Ok(tree);
            }
            let tree = Arc::new(self.tree().await?);
            self.node.trees.insert_with_cost(key, tree.clone(), tree.inodes().len() as u64);
            Ok(tree)
        })
    }

    /// Reads a range of a layer's tar archive. The result is shorter than the range only at the end of the archive.
    ///
    /// Set `is_start` while a container starts. The order of the reads is then recorded for later prefetching.
    ///
    /// # Panics
    /// If the image has no such layer.
    pub fn read(
        &self,
        layer: usize,
        range: Range<u64>,
        is_start: bool,
    ) -> BoxFuture<'_, Result<Bytes, SpanError>> {
        Box::pin(async move {
            let (layer, origin) = &self.layers[layer];
            let length = (range.end - range.start) as usize;
            let mut bytes = BytesMut::new();
            while bytes.len() < length {
                let part =
                    layer.read_tar(origin.as_ref(), range.start + bytes.len() as u64, is_start).await?;
                match part.len() {
                    0 => break,
                    found if found >= length && bytes.is_empty() => return Ok(part.slice(..length)),
                    found => bytes.extend_from_slice(&part[..found.min(length - bytes.len())]),
                }
            }
            Ok(bytes.freeze())
        })
    }

    /// Downloads all missing spans, beginning with those that containers read during earlier starts. Then checks the
    /// indexes that came from other nodes. Retries until the image needs no network.
    pub fn complete(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let runtime = &self.node.runtime;
            let mut backoff = RETRY;
            while let Err(error) = self.try_to_complete().await {
                tracing::debug!(%error, "downloading the rest of a mounted image failed; retrying");
                runtime.clock.sleep(backoff.next_delay(&*runtime.entropy)).await;
            }
        })
    }

    async fn try_to_complete(&self) -> Result<(), SpanError> {
        let began = self.node.runtime.clock.monotonic();
        let mut failure = self.fetch(self.recorded_spans().await?, None).await.err();
        // Begin each seekable layer at a random span, so that nodes that start the same image have spans to exchange.
        let mut random = [0; size_of::<usize>()];
        self.node.runtime.entropy.fill(&mut random);
        let random = usize::from_le_bytes(random);
        let rest = self.layers.iter().enumerate().rev().flat_map(|(position, (layer, _))| {
            let count = layer.index().span_count();
            let first = if layer.index().layout == Layout::Seekable { random % count.max(1) } else { 0 };
            (first..count).chain(0..first).map(move |span| (position, span))
        });
        if let Err(error) = self.fetch(rest.collect(), Some(began)).await {
            failure = Some(error);
        }
        for (layer, origin) in self.layers.iter().filter(|(layer, _)| !layer.is_rejected()) {
            layer.save().await?;
            if let Some(origin) = origin.as_ref()
                && failure.is_none()
            {
                layer.check(origin).await?;
            }
        }
        if failure.is_none() {
            // Close the blobs in the store: while a deleted blob is open, its disk space is not freed.
            for origin in self.layers.iter().filter_map(|(_, origin)| origin.as_ref()) {
                *origin.local.lock() = None;
            }
        }
        failure.map_or(Ok(()), Err)
    }

    /// The spans that containers read during earlier starts, as `(layer position, span number)`. The layers are
    /// interleaved: the first recorded span of each layer comes before the second span of any layer.
    async fn recorded_spans(&self) -> Result<Vec<(usize, usize)>, SpanError> {
        let layers = self.layers.clone();
        let read = move |disk: &dyn Disk| {
            let mut spans = Vec::new();
            for (position, (layer, _)) in layers.iter().enumerate() {
                let index = layer.index();
                let offsets = order::decode(&order::read(disk, &layer.cached.directory));
                let known = offsets
                    .into_iter()
                    .map(|offset| index.span_at_stored(offset))
                    .filter(|span| *span < index.span_count());
                spans.extend(known.enumerate().map(|(turn, span)| (turn, position, span)));
            }
            spans.sort_unstable();
            Ok(spans.into_iter().map(|(_, position, span)| (position, span)).collect())
        };
        self.node.on_disk(read).await
    }

    /// Downloads spans into the cache. If `pauses_since` is set, the download pauses while readers wait for other
    /// spans. The value is the monotonic time at which the download began.
    async fn fetch(
        &self,
        spans: Vec<(usize, usize)>,
        pauses_since: Option<Duration>,
    ) -> Result<(), SpanError> {
        let get = |(position, span): (usize, usize)| async move {
            let (layer, Some(origin)) = &self.layers[position] else { return Ok(()) };
            if layer.cached.has(span) || layer.is_rejected() {
                return Ok(());
            }
            // Only the download of a single span takes a permit. The stream of a whole layer cannot pause, and would
            // hold the permit for too long.
            let _permit = if origin.local.lock().is_none() && layer.index().layout == Layout::Seekable {
                self.take_turn(pauses_since).await
            } else {
                None
            };
            if !layer.cached.has(span) {
                layer.get(origin, span, false).await?;
            }
            if layer.cached.has(span) {
                Ok(())
            } else {
                Err(SpanError::NotCached(layer.index().digest.clone()))
            }
        };
        stream::iter(spans).map(get).buffer_unordered(DOWNLOADS_MAX).try_collect().await
    }

    /// Waits for a permit to download a span. If `pauses_since` is set, also waits until readers have been idle for a
    /// while, unless they seem to want the whole image.
    async fn take_turn(&self, pauses_since: Option<Duration>) -> Option<SemaphorePermit<'_>> {
        let clock = &self.node.runtime.clock;
        let sum = |count: fn(&Layer) -> u64| self.layers.iter().map(|(layer, _)| count(layer)).sum::<u64>();
        loop {
            let permit = self.node.downloads.acquire().await.ok();
            let misses = sum(|layer| layer.misses.load(Ordering::Relaxed));
            let span_count = sum(|layer| layer.index().span_count() as u64);
            let wants_all = misses >= MISSES_MIN && misses * MISSED_SHARE >= span_count;
            if wants_all {
                return permit;
            }
            let Some(since) = pauses_since else { return permit };
            let Some(pause) = self.node.shared.pauses.left(since, clock.monotonic()) else { return permit };
            drop(permit);
            clock.sleep(pause).await;
        }
    }
}
