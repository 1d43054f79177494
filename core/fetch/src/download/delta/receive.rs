//! Receives a delta, and rebuilds the layer from it while it arrives.
//!
//! A delta describes a layer by its differences from a similar layer on this node, the *base*. It consists of
//! *windows*, each of which rebuilds one range of the layer. A *plain* download gets the layer itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dockless_delta::{DeltaError, Window};
use dockless_local::Error;
use dockless_oci::digest::Hasher;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::timeout;
use dockless_store::{Blob, READ_BYTES_MAX};
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::attempts::RETRIED_WITHIN;
use crate::deltas::cache::{DeltaWriter, Stage};
use crate::deltas::{
    DELTA_BYTES_MAX, DeltaAnswer, DeltaEvent, DeltaRequest, Deltas, LinkMemory, Pair, whole_windows,
};
use crate::download::failover::RETRY_AFTER;
use crate::source::{BlobStream, Source, SourceError};

/// The time limit for a response to begin.
const ANSWER_MAX: Duration = Duration::from_secs(20);

/// The pause before a sender is asked again. It is short because the sender itself waits for windows before it answers
/// any request but the first.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(50);

/// How long a sender that does not support deltas is not asked again.
const UNSUPPORTED_FOR: Duration = Duration::from_secs(3_600);

/// The wait for the first windows may take half of the time of a plain download, but is allowed at least this time.
const PATIENCE_MIN: Duration = Duration::from_secs(5);
/// The upper limit of the wait for windows. It is below the three minutes after which a transfer without bytes fails.
const PATIENCE_MAX: Duration = Duration::from_secs(150);

/// Why a layer does not arrive as a delta.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum DeltaFailure {
    #[error("this node has no similar layer")]
    NoBase,
    #[error("the sender has no delta")]
    Declined,
    #[error("pieces of the layer spread faster than the delta")]
    Large,
    #[error("the delta is slower than the layer itself")]
    Slow,
    #[error("the sender's windows are not those that were requested")]
    Unrequested,
    #[error(transparent)]
    Delta(#[from] DeltaError),
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Ours(#[from] Error),
}

/// The consecutive windows of one response.
#[derive(Clone, Default)]
pub(crate) struct Batch {
    windows: Vec<Window>,
    pub(super) bytes: u64,
}

impl Batch {
    /// The number of layer bytes that the windows rebuild.
    pub(super) fn covered(&self) -> u64 {
        self.windows.iter().map(|window| window.target.end - window.target.start).sum()
    }
}

/// The requests for one delta.
#[derive(Clone)]
pub(crate) struct DeltaDownload {
    pub(super) deltas: Arc<Deltas>,
    pub(super) source: Arc<dyn Source>,
    pub(super) sender: Arc<str>,
    /// The next request. After the first windows, it names only their base.
    pub(super) request: DeltaRequest,
    /// The size of the layer, which its manifest confirms.
    pub(super) size: u64,
    /// Counts the received bytes of the delta, so that the transfer does not count as stalled.
    pub(super) arrived: Arc<AtomicU64>,
    /// The time and the offset of the first request.
    pub(super) began_at: Duration,
    pub(super) began_offset: u64,
    /// The bytes per second of the plain download.
    pub(super) plain_rate: u64,
    pub(super) memory: Arc<LinkMemory>,
    /// For how long the link has been down since the first request.
    pub(super) outage: Arc<Mutex<Duration>>,
    /// A guard that makes other nodes wait for this delta. See [`Deltas::expect`](crate::deltas::Deltas::expect).
    pub(super) expected: Option<Arc<(RepositoryName, Digest)>>,
    /// The body of a response that has begun and was not read yet.
    pub(super) unread: Arc<Mutex<Option<BlobStream>>>,
}

impl DeltaDownload {
    /// Sends the next request, and waits only until its response begins. Fails unless there is or will be a delta.
    pub(super) async fn ask(&self) -> Result<(), DeltaFailure> {
        let clock = &*self.deltas.local.runtime.clock;
        let answer = timeout(clock, ANSWER_MAX, self.source.delta(&self.request, &self.sender)).await;
        match answer.map_err(|_| DeltaFailure::Slow)?? {
            DeltaAnswer::Windows(body) => *self.unread.lock() = Some(body),
            DeltaAnswer::Pending => {}
            DeltaAnswer::Declined => return Err(DeltaFailure::Declined),
            DeltaAnswer::Unsupported => {
                self.deltas.unsupported.insert(self.sender.clone(), clock.monotonic() + UNSUPPORTED_FOR);
                return Err(DeltaFailure::Declined);
            }
        }
        Ok(())
    }

    /// Reads the body of a response. If it breaks off, the complete windows are still used.
    async fn read(&mut self, mut body: BlobStream) -> Result<Batch, DeltaFailure> {
        let mut bytes = Vec::new();
        let clock = self.deltas.local.runtime.clock.clone();
        let began = clock.monotonic();
        while let Some(part) = body.next().await {
            let part = match part {
                Ok(part) => part,
                Err(error) => {
                    let whole = whole_windows(&bytes, self.size);
                    return if whole > 0 { self.parse(&bytes[..whole]) } else { Err(error.into()) };
                }
            };
            if bytes.len() + part.len() > DELTA_BYTES_MAX {
                return Err(DeltaFailure::Unrequested);
            }
            self.arrived.fetch_add(part.len() as u64, Ordering::Relaxed);
            bytes.extend_from_slice(&part);
        }
        self.memory.note_burst(bytes.len() as u64, clock.monotonic().saturating_sub(began));
        self.parse(&bytes)
    }

    /// Parses the windows of a response, and moves the offset of the next request past them.
    fn parse(&mut self, mut bytes: &[u8]) -> Result<Batch, DeltaFailure> {
        let request = &mut self.request;
        let mut batch = Batch { windows: Vec::new(), bytes: bytes.len() as u64 };
        while !bytes.is_empty() || batch.windows.is_empty() {
            let window = Window::take(&mut bytes, self.size)?;
            request.bases.retain(|base| base.as_str() == window.base);
            if request.bases.is_empty() || !window.target.contains(&request.offset) {
                return Err(DeltaFailure::Unrequested);
            }
            request.offset = window.target.end;
            batch.windows.push(window);
        }
        Ok(batch)
    }

    /// Asks until windows arrive. An unreachable upstream registry is retried, as it would be for the layer itself.
    pub(super) async fn next_batch(&mut self) -> Result<Batch, DeltaFailure> {
        let clock = self.deltas.local.runtime.clock.clone();
        let mut until = None;
        loop {
            let began = clock.monotonic();
            match self.await_batch().await {
                Err(DeltaFailure::Source(SourceError::Unavailable(_)))
                    if self.source.upstream().is_some()
                        && began < *until.get_or_insert(clock.monotonic() + RETRIED_WITHIN) =>
                {
                    clock.sleep(RETRY_AFTER).await;
                    *self.outage.lock() += clock.monotonic().saturating_sub(began);
                }
                batch => return batch,
            }
        }
    }

    /// Polls the sender until it has windows, or until the delta turns out to be too slow.
    async fn await_batch(&mut self) -> Result<Batch, DeltaFailure> {
        let mut pause = Duration::ZERO;
        let until = self.deltas.local.runtime.clock.monotonic() + PATIENCE_MAX;
        loop {
            let unread = self.unread.lock().take();
            if let Some(body) = unread {
                return self.read(body).await;
            }
            if self.request.offset == self.began_offset {
                self.memory.note_wait(self.deltas.local.runtime.clock.monotonic(), self.elapsed(), self.size);
            }
            self.check_pace(self.request.offset)?;
            if self.deltas.local.runtime.clock.monotonic() > until {
                return Err(DeltaFailure::Slow);
            }
            self.deltas.local.runtime.clock.sleep(pause).await;
            pause = ASK_AGAIN_AFTER;
            self.ask().await?;
        }
    }

    /// The time since the first request, without outages.
    fn elapsed(&self) -> Duration {
        self.deltas.local.runtime.clock.monotonic().saturating_sub(self.began_at + *self.outage.lock())
    }

    /// Fails if a plain download would be well beyond `offset` by now. This happens with a busy sender or a slow
    /// processor.
    fn check_pace(&self, offset: u64) -> Result<(), DeltaFailure> {
        let plain_time =
            |end: u64| Duration::from_secs(end.saturating_sub(self.began_offset) / self.plain_rate);
        let allowed = (plain_time(self.size) / 2).clamp(PATIENCE_MIN, PATIENCE_MAX) + plain_time(offset);
        if self.elapsed() > allowed { Err(DeltaFailure::Slow) } else { Ok(()) }
    }

    /// The bytes of the layer from `offset` on. After an error, the caller must get the rest in another way.
    pub(super) fn into_stream(self, first: Batch, offset: u64) -> BlobStream {
        let (sender, batches) = mpsc::channel(1);
        // A background task fetches the next batch while the current one is applied.
        let mut ahead = self.clone();
        self.deltas.local.runtime.spawn("download a delta", async move {
            let requests = async {
                while ahead.request.offset < ahead.size {
                    let permit = sender.reserve().await.ok()?;
                    let batch = ahead.next_batch().await;
                    let has_failed = batch.is_err();
                    permit.send(batch);
                    if has_failed {
                        break;
                    }
                }
                Some(())
            };
            futures_util::future::select(Box::pin(requests), Box::pin(sender.closed())).await;
        });
        let rebuild = Rebuild {
            download: self,
            batches,
            windows: first.windows.into_iter(),
            base: None,
            cache_copy: None,
            unsent: Bytes::new(),
            first_offset: offset,
            offset,
            received: 0,
            saved: 0,
        };
        let bytes = stream::try_unfold(rebuild, |mut rebuild| async move {
            let next = rebuild.next().await.map_err(|error| {
                if !matches!(error, DeltaFailure::Declined) {
                    rebuild.download.deltas.count(DeltaEvent::Failed);
                }
                SourceError::Refused(error.to_string())
            })?;
            Ok(next.map(|bytes| (bytes, rebuild)))
        });
        bytes.boxed()
    }
}

/// Turns windows into the bytes of the layer.
struct Rebuild {
    download: DeltaDownload,
    batches: mpsc::Receiver<Result<Batch, DeltaFailure>>,
    windows: std::vec::IntoIter<Window>,
    /// The base layer. It is opened with the first window and stays open, so that deleting it meanwhile does no harm.
    base: Option<Blob>,
    /// A copy of the delta for other nodes, with the hash of the rebuilt bytes.
    ///
    /// The copy is written if the delta arrives from its start and the disk has room. It is kept only if its windows
    /// alone rebuild a layer with the right digest.
    cache_copy: Option<(DeltaWriter, Hasher)>,
    /// Rebuilt bytes that end at `offset`.
    unsent: Bytes,
    first_offset: u64,
    offset: u64,
    /// The total size of the windows so far.
    received: u64,
    /// The bytes saved so far, compared with a plain download.
    saved: u64,
}

impl Rebuild {
    async fn next(&mut self) -> Result<Option<Bytes>, DeltaFailure> {
        while self.unsent.is_empty() && self.offset < self.download.size {
            match self.windows.next() {
                Some(window) => self.apply(window).await?,
                None => {
                    let batch = self.batches.recv().await.ok_or(DeltaFailure::Declined)??;
                    self.windows = batch.windows.into_iter();
                }
            }
        }
        let bytes = self.unsent.split_to(self.unsent.len().min(READ_BYTES_MAX));
        if bytes.is_empty() { Ok(None) } else { Ok(Some(bytes)) }
    }

    async fn apply(&mut self, window: Window) -> Result<(), DeltaFailure> {
        let deltas = self.download.deltas.clone();
        let target = window.target.clone();
        let encoded = window.to_bytes();
        let base = self.open_base(&window).await?;
        // A window that ends before `offset` is rebuilt only to verify the cached copy.
        if target.end > self.offset || self.cache_copy.is_some() {
            self.download.check_pace(target.end)?;
            let rebuilt = deltas.apply_window(&base, window).await??;
            if let Some((_, hasher)) = &mut self.cache_copy {
                hasher.update(&rebuilt);
            }
            let duplicate_bytes = self.offset.saturating_sub(target.start) as usize;
            self.unsent = rebuilt.slice(duplicate_bytes.min(rebuilt.len())..);
            self.offset = self.offset.max(target.end);
        }
        self.received += encoded.len() as u64;
        if let Some((writer, _)) = &mut self.cache_copy
            && writer.append(encoded).await.is_err()
        {
            self.cache_copy = None;
        }
        let request = &self.download.request;
        let before = self.saved;
        self.saved = (self.offset - self.first_offset).saturating_sub(self.received).max(before);
        deltas.record_saving(request, self.saved - before, self.saved, deltas.local.runtime.clock.unix_ms());
        if self.offset == self.download.size {
            if let Some((writer, hasher)) = self.cache_copy.take()
                && hasher.finish() == request.digest
            {
                // Ignore a failure: the delta can be made again.
                let _ = writer.finish().await;
            }
            deltas.count(DeltaEvent::Received);
            let DeltaRequest { repository, digest, .. } = request;
            let from = &self.download.sender;
            tracing::info!(%repository, %digest, %from, bytes = self.received, saved = self.saved, "rebuilt a layer from a delta");
        }
        Ok(())
    }

    /// Returns the base layer. The first call opens it, and begins the cached copy of the delta.
    async fn open_base(&mut self, window: &Window) -> Result<Blob, DeltaFailure> {
        if let Some(base) = &self.base {
            return Ok(base.clone());
        }
        let DeltaDownload { deltas, request, .. } = &self.download;
        let base = request
            .bases
            .iter()
            .find(|base| base.as_str() == window.base)
            .ok_or(DeltaFailure::Unrequested)?;
        let blob = deltas.local.blob(&request.repository, base).await?.0.into_blob();
        if let Some(cache) = deltas.cache.as_ref()
            && window.target.start == 0
        {
            let pair = Pair { base: base.clone(), target: request.digest.clone() };
            let hasher = Hasher::new(request.digest.algorithm());
            self.cache_copy = cache.create(&pair, Stage::Arriving).await.ok().map(|writer| (writer, hasher));
        }
        Ok(self.base.insert(blob).clone())
    }
}
