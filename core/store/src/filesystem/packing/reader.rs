//! Reads a packed layer. Windows are rebuilt in parallel and ahead of the reader, and each piece is verified by the
//! chain list before any of it is returned.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dockless_oci::Digest;
use dockless_runtime::{Lru, Runtime, SingleFlight, async_trait};
use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::PackedLayers;
use super::layer::{PackedLayer, is_damage};
use crate::blob::BlobRead;
use crate::chain::{piece_bytes, piece_length};
use crate::error::StoreError;

/// The windows that all readers together rebuild at once. Each takes a processor and up to 32 MiB.
const REBUILDS_MAX: usize = 4;

/// The windows that are rebuilt ahead of a reader.
const WINDOWS_AHEAD: usize = 3;

/// The size of the rebuilt windows that are kept: those of about ten readers.
const KEPT_BYTES_MAX: u64 = 128 << 20;
const KEPT_WINDOWS_MAX: usize = 1_024;

/// A layer and a range of it.
type WindowKey = (Digest, Range<u64>);

/// The rebuilt windows of all readers. They are freed when the last reader ends.
pub(super) struct Windows {
    runtime: Runtime,
    kept: Lru<WindowKey, Bytes>,
    rebuilding: SingleFlight<WindowKey, Result<Bytes, StoreError>>,
    permits: Semaphore,
}

impl Windows {
    pub(super) fn new(runtime: Runtime) -> Self {
        Self {
            runtime,
            kept: Lru::with_cost(KEPT_WINDOWS_MAX, KEPT_BYTES_MAX),
            rebuilding: SingleFlight::default(),
            permits: Semaphore::new(REBUILDS_MAX),
        }
    }

    async fn get(self: &Arc<Self>, layer: &Arc<PackedLayer>, number: usize) -> Result<Bytes, StoreError> {
        let key = key_of(layer, number);
        if let Some(bytes) = self.kept.get(&key) {
            return Ok(bytes);
        }
        self.rebuilding.join(key, || self.clone().rebuild(layer.clone(), number).boxed()).await
    }

    async fn rebuild(self: Arc<Self>, layer: Arc<PackedLayer>, number: usize) -> Result<Bytes, StoreError> {
        let _permit = self.permits.acquire().await;
        let key = key_of(&layer, number);
        let rebuilt: io::Result<_> =
            self.runtime.blocking("rebuild a layer", move || layer.rebuild(number)).await?;
        let bytes = match rebuilt {
            Err(error) if is_damage(&error) => return Err(StoreError::Damaged(key.0)),
            rebuilt => Bytes::from(rebuilt?),
        };
        self.kept.insert_with_cost(key, bytes.clone(), bytes.len() as u64);
        Ok(bytes)
    }
}

fn key_of(layer: &PackedLayer, number: usize) -> WindowKey {
    (layer.digest().clone(), layer.table.windows[number].in_layer.clone())
}

/// The reader behind the `Blob` of a packed layer.
pub(super) struct PackedReader {
    packing: Arc<PackedLayers>,
    layer: Arc<PackedLayer>,
    windows: Arc<Windows>,
    position: Mutex<Position>,
}

#[derive(Default)]
struct Position {
    /// The offset of the piece that was verified last.
    offset: u64,
    piece: Bytes,
    /// The end of the range that the client has announced.
    announced_end: Option<u64>,
    /// The number of the first window that was not rebuilt ahead.
    ahead: usize,
}

impl PackedReader {
    pub(super) fn new(packing: Arc<PackedLayers>, layer: Arc<PackedLayer>, windows: Arc<Windows>) -> Self {
        Self { packing, layer, windows, position: Mutex::default() }
    }

    /// Rebuilds and verifies the piece with the number `index`, which covers `range`.
    async fn piece(&self, index: usize, range: Range<u64>) -> Result<Bytes, StoreError> {
        let numbers = self.layer.windows_of(&range);
        let rebuilt =
            try_join_all(numbers.clone().map(|number| self.windows.get(&self.layer, number))).await?;
        // Only now, so that the first byte does not wait for later windows.
        self.rebuild_ahead(&range, numbers.end);
        let layer = self.layer.clone();
        let windows = self.windows.clone();
        let verify = move || {
            // A copy, so that a slow client holds its piece instead of whole windows.
            let mut piece = Vec::with_capacity((range.end - range.start) as usize);
            for (place, bytes) in layer.table.windows[numbers.clone()].iter().zip(&rebuilt) {
                let from = range.start.saturating_sub(place.in_layer.start) as usize;
                let to = bytes.len().min((range.end - place.in_layer.start) as usize);
                piece.extend_from_slice(&bytes[from..to]);
            }
            if layer.table.list.accepts(layer.digest(), index, &piece) {
                return Ok(Bytes::from(piece));
            }
            numbers.for_each(|number| windows.kept.remove(&key_of(&layer, number)));
            Err(StoreError::Damaged(layer.digest().clone()))
        };
        self.windows.runtime.blocking("verify a packed layer", verify).await?
    }

    /// Begins to rebuild the windows from `next` on, if the client will probably read on after `piece`.
    fn rebuild_ahead(&self, piece: &Range<u64>, next: usize) {
        let mut position = self.position.lock();
        let is_in_order =
            !position.piece.is_empty() && position.offset + position.piece.len() as u64 == piece.start;
        let end = match position.announced_end {
            Some(end) => end,
            None if is_in_order => self.layer.size(),
            None => return,
        };
        let until = self.layer.windows_of(&(0..end)).end.min(next + WINDOWS_AHEAD);
        for number in position.ahead.max(next)..until {
            let windows = self.windows.clone();
            let layer = self.layer.clone();
            // The reader meets a failure again when it gets there.
            self.windows
                .runtime
                .spawn("rebuild ahead", async move { drop(windows.get(&layer, number).await) });
        }
        position.ahead = until;
    }
}

#[async_trait]
impl BlobRead for PackedReader {
    fn try_read(&self, offset: u64, max: usize) -> Option<Result<Bytes, StoreError>> {
        let position = self.position.lock();
        let from = usize::try_from(offset.checked_sub(position.offset)?).ok()?;
        if from >= position.piece.len() {
            return None;
        }
        Some(Ok(position.piece.slice(from..position.piece.len().min(from + max))))
    }

    fn will_read(&self, range: Range<u64>) {
        self.position.lock().announced_end = Some(range.end);
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        if let Some(read) = self.try_read(offset, max) {
            return read;
        }
        let size = self.layer.size();
        let index = (offset / piece_bytes(size)) as usize;
        let start = index as u64 * piece_bytes(size);
        let piece = match self.piece(index, start..start + piece_length(size, index)).await {
            Err(StoreError::Damaged(digest)) => return Err(self.packing.examine(&digest).await),
            piece => piece?,
        };
        self.packing.note_read(&self.layer, piece.len() as u64);
        let from = (offset - start) as usize;
        let bytes = piece.slice(from..piece.len().min(from + max));
        let mut position = self.position.lock();
        position.offset = start;
        position.piece = piece;
        Ok(bytes)
    }
}
