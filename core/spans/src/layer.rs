//! An open layer, whose tar archive can be read at any offset.
//!
//! The layer's *index* divides it into *spans*, each with a checksum. A span is read from memory, from the span cache
//! on disk, from the node's blob store, or from a *source* (another node or an upstream registry), and is verified. An
//! `Origin` gives access to the blob store and the sources.
//!
//! The spans of a *seekable* layer can be fetched one by one. Any other layer is *streamed*: it is read from its
//! beginning and cut into spans. The *order file* records the order in which starting containers read the spans, so
//! that later starts can prefetch them.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dockless_index::{Builder, Compression, Decompressor, IndexError, LayerIndex, Layout};
use dockless_runtime::{Allocation, Backoff, Priority, Runtime, SingleFlight, timeout};
use dockless_store::Blob;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::cache::{CacheState, CachedLayer};
use crate::error::{SpanError, disk_error, index_error};
use crate::indexes::{Batches, read_piece};
use crate::origin::Origin;
use crate::request::{LayerPart, PartRequest};
use crate::secret::Cipher;
use crate::{Layers, Shared, order};

/// The delays between attempts to get a span.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// After a read has timed out, this short timeout replaces the normal one for a while, because the kernel repeats a
/// failed read several times.
const FAILING_TIMEOUT: Duration = Duration::from_secs(1);
/// After this many consecutive failures to fetch a span, the whole layer is streamed instead, because a source that
/// does not support range requests may still have the layer.
const FAILURES_MAX: u64 = 6;
/// The maximum number of spans that are fetched ahead of a sequential reader.
const READ_AHEAD_MAX: usize = 4;

pub(crate) struct Layer {
    pub(crate) cached: CachedLayer,
    pub(crate) record: Mutex<CacheState>,
    /// A number that identifies this open layer within the process. It is used in cache keys.
    pub(crate) serial: u64,
    /// How often a reader had to wait for a source.
    pub(crate) misses: AtomicU64,
    /// The number of consecutive span requests that have failed.
    failures: AtomicU64,
    /// Held while the index is checked, so that the check runs only once for several mounts.
    checking: tokio::sync::Mutex<()>,
    pub(crate) cipher: Cipher,
    runtime: Runtime,
    shared: Arc<Shared>,
    read_timeout: Duration,
    /// The disk space that is reserved for the missing spans; `None` until the whole layer is needed.
    pub(crate) allocation: Mutex<Option<Allocation>>,
    /// Whether the index has turned out to be wrong.
    is_rejected: AtomicBool,
    reader: Mutex<ReaderState>,
    decompressing: SingleFlight<usize, Result<Bytes, SpanError>>,
    fetching: SingleFlight<usize, Result<Option<Bytes>, SpanError>>,
    streaming: SingleFlight<(), Result<(), SpanError>>,
    /// Changes whenever the stream of the whole layer makes progress.
    streamed: watch::Sender<()>,
}

#[derive(Default)]
struct ReaderState {
    /// The span that follows the span that was read last.
    next: usize,
    /// The number of consecutive reads that each continued with the next span.
    streak: usize,
    /// The monotonic time until which `FAILING_TIMEOUT` applies.
    failing_until: Duration,
    /// The spans that are in the order file.
    noted: Vec<usize>,
}

impl Layer {
    pub(crate) fn new(layers: &Layers, cached: CachedLayer, record: CacheState, cipher: Cipher) -> Arc<Self> {
        Arc::new(Self {
            cached,
            record: Mutex::new(record),
            serial: layers.shared.next_serial.fetch_add(1, Ordering::Relaxed),
            misses: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            checking: tokio::sync::Mutex::default(),
            cipher,
            runtime: layers.runtime.clone(),
            shared: layers.shared.clone(),
            read_timeout: layers.settings.read_timeout,
            allocation: Mutex::default(),
            is_rejected: AtomicBool::new(false),
            reader: Mutex::default(),
            decompressing: SingleFlight::default(),
            fetching: SingleFlight::default(),
            streaming: SingleFlight::default(),
            streamed: watch::Sender::new(()),
        })
    }

    pub(crate) fn index(&self) -> &LayerIndex {
        self.cached.index()
    }

    pub(crate) fn is_rejected(&self) -> bool {
        self.is_rejected.load(Ordering::Relaxed)
    }

    /// Reads the tar archive from `offset` to the end of the span that contains `offset`. If `is_start` is set, a
    /// container is starting, and the span is recorded in the order file.
    pub(crate) async fn read_tar(
        self: &Arc<Self>,
        origin: Option<&Origin>,
        offset: u64,
        is_start: bool,
    ) -> Result<Bytes, SpanError> {
        let index = self.index();
        let span = self.index().span_at_tar(offset);
        if self.is_rejected() {
            return Err(SpanError::WrongIndex(index.digest.clone()));
        }
        if span == index.span_count() {
            return Ok(Bytes::new());
        }
        let tar = match self.shared.decompressed.get(&(self.serial, span)) {
            Some(tar) => tar,
            None => {
                let layer = self.clone();
                let origin = origin.cloned();
                self.decompressing.join(span, || Box::pin(layer.decompress(origin, span, is_start))).await?
            }
        };
        Ok(tar.slice((offset - index.tar_range(span).start) as usize..))
    }

    async fn decompress(
        self: Arc<Self>,
        origin: Option<Origin>,
        span: usize,
        is_start: bool,
    ) -> Result<Bytes, SpanError> {
        if let Some(origin) = &origin {
            self.read_ahead(origin, span);
        }
        let plain = self.read_stored(origin.as_ref(), span).await?;
        let layer = self.clone();
        let decompress = move || {
            if is_start {
                layer.note_read(span);
            }
            layer.cached.decompress(span, plain)
        };
        let tar = self.runtime.blocking("decompress a span", decompress).await?;
        let tar = tar.map_err(|error| index_error(&self.index().digest, &error))?;
        self.shared.decompressed.insert_with_cost((self.serial, span), tar.clone(), tar.len() as u64);
        Ok(tar)
    }

    /// Prefetches the spans after `span` if the reads are sequential. A longer streak prefetches more spans.
    fn read_ahead(self: &Arc<Self>, origin: &Origin, span: usize) {
        let streak = {
            let mut reader = self.reader.lock();
            reader.streak = if span == reader.next { reader.streak + 1 } else { 0 };
            reader.next = span + 1;
            reader.streak
        };
        if origin.local.lock().is_some() || self.index().layout != Layout::Seekable {
            return;
        }
        let ahead_count = streak.saturating_sub(1).min(READ_AHEAD_MAX);
        let ahead = (span + 1..self.index().span_count()).take(ahead_count);
        for span in ahead.filter(|span| !self.cached.has(*span)) {
            self.runtime.spawn("read ahead", self.fetch(origin, span, true).map(drop));
        }
    }

    /// Appends a span to the order file, unless it is noted already or the file is full. Blocks.
    fn note_read(&self, span: usize) {
        let mut reader = self.reader.lock();
        if reader.noted.len() < order::OFFSETS_MAX && !reader.noted.contains(&span) {
            reader.noted.push(span);
            let offset = self.index().stored_range(span).start;
            let _: std::io::Result<()> =
                order::append(&*self.runtime.disk, &self.cached.directory, &[offset]);
        }
    }

    /// Reads a span from the cache. The result is decrypted, but not decompressed.
    pub(crate) async fn read_cached(self: &Arc<Self>, span: usize) -> Result<Option<Bytes>, SpanError> {
        if !self.cached.has(span) {
            return Ok(None);
        }
        let layer = self.clone();
        Ok(self.runtime.blocking("read a span", move || layer.cached.read(span)).await?)
    }

    /// Gets a span for a waiting reader, with retries. Fails if there is no progress within the read timeout.
    pub(crate) async fn read_stored(
        self: &Arc<Self>,
        origin: Option<&Origin>,
        span: usize,
    ) -> Result<Bytes, SpanError> {
        let clock = &*self.runtime.clock;
        let mut progress = self.streamed.subscribe();
        let mut backoff = RETRY;
        let is_failing = clock.monotonic() < self.reader.lock().failing_until;
        let first_timeout =
            if is_failing { FAILING_TIMEOUT.min(self.read_timeout) } else { self.read_timeout };
        let mut deadline = clock.monotonic() + first_timeout;
        let mut error = SpanError::Timeout;
        loop {
            if let Some(plain) = self.read_cached(span).await? {
                return Ok(plain);
            }
            if progress.has_changed().unwrap_or(false) {
                progress.mark_unchanged();
                deadline = clock.monotonic() + self.read_timeout;
            }
            let now = clock.monotonic();
            let digest = &self.index().digest;
            if now >= deadline {
                tracing::warn!(layer = %digest, span, %error, "fetching a span timed out; the read fails");
                if !is_failing {
                    self.reader.lock().failing_until = now + self.read_timeout;
                }
                return Err(SpanError::Unreachable { layer: digest.clone(), source: Arc::new(error) });
            }
            let attempt = async {
                let origin = origin.ok_or(SpanError::Offline)?;
                let _waiting = origin.local.lock().is_none().then(|| {
                    self.misses.fetch_add(1, Ordering::Relaxed);
                    self.shared.pauses.reader_waits(clock)
                });
                self.get(origin, span, true).await
            };
            match timeout(clock, deadline.saturating_sub(now), attempt).await {
                Ok(Ok(Some(plain))) => return Ok(plain),
                // The stream has cached the span, or the attempt timed out. The next iteration handles both cases.
                Ok(Ok(None)) | Err(_) => {}
                Ok(Err(failed)) => {
                    error = failed;
                    clock.sleep(backoff.next_delay(&*self.runtime.entropy)).await;
                }
            }
        }
    }

    /// Makes one attempt to get a span into the cache, and returns the span's decrypted bytes.
    ///
    /// Returns `None` if the stream of the whole layer delivered the span, which must then be read from the cache.
    /// `is_urgent` says that a reader is waiting.
    pub(crate) async fn get(
        self: &Arc<Self>,
        origin: &Origin,
        span: usize,
        is_urgent: bool,
    ) -> Result<Option<Bytes>, SpanError> {
        match self.get_from(origin, span, is_urgent).await {
            // Try again if another repository has the layer.
            Err(_) if origin.relocate(&self.index().digest).await => {
                self.get_from(origin, span, is_urgent).await
            }
            result => result,
        }
    }

    async fn get_from(
        self: &Arc<Self>,
        origin: &Origin,
        span: usize,
        is_urgent: bool,
    ) -> Result<Option<Bytes>, SpanError> {
        if self.index().layout == Layout::Seekable {
            match self.fetch(origin, span, is_urgent).await {
                Ok(Some(plain)) => {
                    self.failures.store(0, Ordering::Relaxed);
                    return Ok(Some(plain));
                }
                Err(error) if self.failures.fetch_add(1, Ordering::Relaxed) < FAILURES_MAX => {
                    return Err(error);
                }
                // No source sends ranges, or too many requests have failed: fall back to the stream below.
                Ok(None) | Err(_) => self.failures.store(0, Ordering::Relaxed),
            }
        }

        // The span is not available alone, so wait until the stream of the whole layer has reached it.
        let mut progress = self.streamed.subscribe();
        let mut stream = None;
        while !self.cached.has(span) {
            let stream = stream.get_or_insert_with(|| self.stream(origin));
            tokio::select! {
                ended = stream => return ended.map(|()| None),
                _ = progress.changed() => {}
            }
        }
        Ok(None)
    }

    /// Gets one span from the store or from a source. `None` if no source sends ranges of this layer.
    fn fetch(
        self: &Arc<Self>,
        origin: &Origin,
        span: usize,
        is_urgent: bool,
    ) -> impl Future<Output = Result<Option<Bytes>, SpanError>> + use<> {
        let layer = self.clone();
        let origin = origin.clone();
        self.fetching.join(span, || {
            Box::pin(async move {
                let range = layer.index().stored_range(span);
                let local = origin.stored(&layer.index().digest).await;
                if let Some(content) = local
                    && let Ok(stored) = read_range(&content, range.clone()).await
                {
                    // Do not cache the span for a waiting reader, because the next read finds it in the store again.
                    // Only the background download of a mounted image copies spans from the store to the cache.
                    if let Some(plain) = layer.accept(span, stored, !is_urgent).await? {
                        return Ok(Some(plain));
                    }
                }
                let repository = origin.repository();
                let request = PartRequest::new(
                    &*repository,
                    &layer.index().digest,
                    LayerPart::Range { range, is_urgent },
                );
                let is_valid = |stored: &Bytes| layer.cached.verify(span, stored.clone()).is_some();
                match origin.layers.ask_sources(&*repository, &request, &is_valid).await? {
                    Some(stored) => layer.accept(span, stored, true).await,
                    None => Ok(None),
                }
            })
        })
    }

    /// Verifies a span and returns its decrypted bytes; `None` if the checksum is wrong. With `should_cache`, also
    /// caches the span if the disk has room.
    async fn accept(
        self: &Arc<Self>,
        span: usize,
        stored: Bytes,
        should_cache: bool,
    ) -> Result<Option<Bytes>, SpanError> {
        let layer = self.clone();
        let mut allocation = None;
        if self.allocation.lock().is_some() && should_cache {
            // The layer's allocation already covers this span, so an empty allocation is enough to permit the write.
            allocation = Some(self.runtime.budget.empty_allocation(Priority::Push));
        } else if should_cache {
            allocation = self.runtime.budget.allocate(Priority::Cache, stored.len() as u64).await.ok();
        }
        let accept = move || {
            let plain = layer.cached.verify(span, stored)?;
            if let Some(_allocation) = allocation
                && let Err(error) = layer.write(span, plain.clone())
            {
                tracing::debug!(layer = %layer.index().digest, span, %error, "caching a span failed; it will be fetched again");
            }
            Some(plain)
        };
        Ok(self.runtime.blocking("verify a span", accept).await?)
    }

    /// Writes a span to the cache, and shrinks the disk allocation by its size. Blocks.
    fn write(&self, span: usize, plain: Bytes) -> std::io::Result<()> {
        let bytes = plain.len() as u64;
        self.shared.written.fetch_add(bytes, Ordering::Relaxed);
        self.cached.write(span, plain)?;
        if let Some(allocation) = &mut *self.allocation.lock() {
            allocation.resize(allocation.bytes().saturating_sub(bytes));
        }
        Ok(())
    }

    /// Allocates the disk space for all missing spans. Readers depend on this space, so the request has the priority of
    /// a push, which may evict cached data.
    pub(crate) async fn allocate_rest(&self) -> Result<Allocation, SpanError> {
        let missing = self.index().stored_size().saturating_sub(self.cached.present_bytes());
        if missing == 0 {
            return Ok(self.runtime.budget.empty_allocation(Priority::Push));
        }
        self.runtime.budget.allocate(Priority::Push, missing).await.map_err(disk_error)
    }

    /// Fills the cache from the whole layer, read from its beginning. The work continues if the caller gives up.
    fn stream(
        self: &Arc<Self>,
        origin: &Origin,
    ) -> impl Future<Output = Result<(), SpanError>> + Unpin + use<> {
        let layer = self.clone();
        let origin = origin.clone();
        let filling = self.streaming.join((), || Box::pin(async move { layer.fill(&origin).await }));
        self.runtime.spawn("stream a layer", filling.clone().map(drop));
        filling
    }

    async fn fill(self: &Arc<Self>, origin: &Origin) -> Result<(), SpanError> {
        if self.allocation.lock().is_none() {
            let allocation = self.allocate_rest().await?;
            *self.allocation.lock() = Some(allocation);
        }
        let index = self.index();
        let local = origin.local.lock().clone();
        let content = match local {
            Some(content) => content,
            None => origin.repository().blob(&index.digest).await?,
        };
        let compression =
            if index.layout == Layout::Unpacked { index.compression } else { Compression::None };
        let decompressor =
            Decompressor::new(compression).map_err(|error| index_error(&index.digest, &error))?;
        let mut filler = Filler { layer: self.clone(), decompressor, span: 0, pending: BytesMut::new() };
        let mut batches = Batches::new(content, self.cipher.clone());
        while let Some(batch) = batches.next().await? {
            let push = move || batch.plain().try_for_each(|piece| filler.push(&piece)).map(|()| filler);
            filler = self.runtime.blocking("unpack a layer", push).await??;
            self.streamed.send_replace(());
        }
        if filler.span == index.span_count() {
            Ok(())
        } else {
            Err(index_error(&index.digest, &IndexError::Damaged))
        }
    }

    /// Checks an index from another node against the complete layer. A wrong index is deleted, and all reads of the
    /// layer then fail.
    pub(crate) async fn check(self: &Arc<Self>, origin: &Origin) -> Result<(), SpanError> {
        let index = self.index();
        let _checking = self.checking.lock().await;
        if self.record.lock().is_verified || self.is_rejected() {
            return Ok(());
        }

        // Index the tar archive again, from the decompressed spans.
        let mut builder = Builder::new(index.digest.clone(), index.tar_size(), Layout::Seekable);
        for span in 0..index.span_count() {
            let plain = self.read_stored(Some(origin), span).await?;
            let layer = self.clone();
            let _permit = origin.layers.builds.acquire().await;
            let push = move || {
                builder.and_then(|mut builder| {
                    builder.push(&layer.cached.decompress(span, plain)?).map(|()| builder)
                })
            };
            builder = self.runtime.blocking("check an index", push).await?;
        }

        // Both indexes must describe the same archive.
        let layer = self.clone();
        let compare = move || -> Result<bool, IndexError> {
            let file = builder?.finish()?;
            let actual = LayerIndex::decode(&file)?;
            let range = actual.entries_range();
            let entries = actual.entries(&file[range.start as usize..range.end as usize])?;
            Ok(actual.compression == Compression::None
                && actual.diff_id == layer.index().diff_id
                && entries == layer.cached.entries()?)
        };
        if self.runtime.blocking("check an index", compare).await? == Ok(true) {
            self.record.lock().is_verified = true;
            return self.save().await;
        }
        tracing::error!(layer = %index.digest, "the index from another node does not match the layer; reads fail until the image is mounted again");
        self.is_rejected.store(true, Ordering::Relaxed);
        origin.layers.reject(self).await
    }

    /// Saves `record` in the layer's cache directory. The file's change time also tells when the layer was last used.
    pub(crate) async fn save(self: &Arc<Self>) -> Result<(), SpanError> {
        let layer = self.clone();
        let save = move || {
            let mut record = layer.record.lock();
            record.bytes = layer.cached.present_bytes() + layer.cached.index_bytes();
            record.write(&*layer.runtime.disk, &layer.cached.directory)
        };
        self.runtime.blocking("note a layer's use", save).await?.map_err(disk_error)
    }
}

/// Cuts the stream of a whole layer into spans. Blocks.
struct Filler {
    layer: Arc<Layer>,
    decompressor: Decompressor,
    span: usize,
    pending: BytesMut,
}

impl Filler {
    fn push(&mut self, mut input: &[u8]) -> Result<(), SpanError> {
        let index = self.layer.index();
        let damaged = || index_error(&index.digest, &IndexError::Damaged);
        while let Some(output) = self.decompressor.step(&mut input).map_err(|_| damaged())? {
            self.pending.extend_from_slice(output);
            while !self.pending.is_empty() {
                if self.span >= index.span_count() {
                    return Err(damaged());
                }
                let range = index.stored_range(self.span);
                let length = (range.end - range.start) as usize;
                if self.pending.len() < length {
                    break;
                }
                let plain = self.pending.split_to(length).freeze();
                if !self.layer.cached.has(self.span) {
                    if !index.verify(self.span, &plain) {
                        return Err(damaged());
                    }
                    self.layer.write(self.span, plain).map_err(disk_error)?;
                }
                self.span += 1;
            }
        }
        Ok(())
    }
}

/// The bytes of a range, which must be within the blob.
pub(crate) async fn read_range(content: &Blob, range: Range<u64>) -> Result<Bytes, SpanError> {
    let length = (range.end - range.start) as usize;
    let mut bytes = BytesMut::with_capacity(length);
    while bytes.len() < length {
        let piece = read_piece(content, range.start + bytes.len() as u64).await?;
        bytes.extend_from_slice(&piece[..piece.len().min(length - bytes.len())]);
    }
    Ok(bytes.freeze())
}
