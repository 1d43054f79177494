//! Parses the metadata of layers, with limits on memory and concurrency.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::disk::ForeignFile;
use dockless_runtime::timeout;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::blocking::{BlockingError, BlockingPool};
use super::layout::{LAYOUT_BYTES_MAX, Layout};
use super::open_layer::OpenLayer;
use super::split::SplitError;
use super::{LayerError, LayerLocation, storage};

/// Concurrent parses. Each keeps a processor busy.
const READING_MAX: usize = 2;
/// Memory for all layouts: those being parsed, those in use and those kept. Enough for a hundred usual ones and the
/// largest possible one.
const MEMORY_BYTES: usize = 3 * LAYOUT_BYTES_MAX;
/// Time limit for parsing a layout; half of it may be spent waiting for memory and a permit.
const TIME_MAX: Duration = Duration::from_secs(60);

/// Usual upper bound of a layout's size per byte of compressed metadata. Names and headers are compressed in memory
/// too, though in small chunks, and each file takes 32 more bytes, or 64 while the list grows.
const LAYOUT_TO_SPLIT: usize = 2;
/// The smallest size to reserve, with the parser's own memory.
const LAYOUT_BYTES_MIN: usize = 512 * KIB;
/// By how much a reservation grows when it is too small.
const STEP_BYTES: usize = 256 * KIB;

const NAME: &str = "read the metadata of a layer";
const KIB: usize = 1024;

/// Parses the metadata of one engine's layers.
pub(crate) struct MetadataReader {
    reading: Arc<Semaphore>,
    /// In KiB.
    memory: Arc<Semaphore>,
    time_max: Duration,
}

impl Default for MetadataReader {
    fn default() -> Self {
        Self::limited(MEMORY_BYTES, TIME_MAX)
    }
}

impl MetadataReader {
    pub(crate) fn limited(memory_bytes: usize, time_max: Duration) -> Self {
        Self {
            reading: Arc::new(Semaphore::new(READING_MAX)),
            memory: Arc::new(Semaphore::new(memory_bytes / KIB)),
            time_max,
        }
    }

    /// Runs the parse of a layout.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        blocking: &BlockingPool,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BlockingError> {
        blocking.run(NAME, self.time_max, read).await
    }

    /// Waits for a parse by another task.
    ///
    /// # Errors
    /// [`BlockingError`] if it takes too long.
    pub(crate) async fn within<F: Future>(
        &self,
        blocking: &BlockingPool,
        read: F,
    ) -> Result<F::Output, BlockingError> {
        blocking.within(NAME, self.time_max, read).await
    }

    /// Reserves a permit, and memory for the layout that `split_bytes` of metadata probably give.
    ///
    /// # Errors
    /// [`LayerError::Busy`] if there is not enough memory for a while, [`LayerError::Late`] if no permit gets free.
    pub(crate) async fn reserve(
        &self,
        blocking: &BlockingPool,
        split_bytes: u64,
    ) -> Result<Reservation, LayerError> {
        let likely = usize::try_from(split_bytes).unwrap_or(usize::MAX).saturating_mul(LAYOUT_TO_SPLIT);
        let likely = likely.saturating_add(LAYOUT_BYTES_MIN).min(LAYOUT_BYTES_MAX);
        let memory = self.memory.clone().acquire_many_owned((likely / KIB) as u32);
        let memory = timeout(&*blocking.runtime.clock, self.time_max / 2, memory).await;
        let memory = memory.map_err(|_| LayerError::Busy(SplitError::NoMemory.to_string()))?;
        let memory = memory.map_err(|error| LayerError::Busy(error.to_string()))?;
        Ok(Reservation { _permit: blocking.permit(NAME, &self.reading).await?, memory })
    }
}

/// A permit to parse a layout, and memory for it.
pub(crate) struct Reservation {
    _permit: OwnedSemaphorePermit,
    memory: OwnedSemaphorePermit,
}

impl Reservation {
    /// Parses the layout of a layer. Blocks. The returned permit is its share of the memory; dropping it frees that.
    ///
    /// # Errors
    /// [`LayerError`]; [`LayerError::Busy`] if it needs more memory than is free.
    pub(crate) fn read(
        mut self,
        place: &LayerLocation,
    ) -> Result<(Layout, OwnedSemaphorePermit), LayerError> {
        let file = &place.split;
        let open = file.open().map_err(|error| storage::read_error(file, &error))?;
        let layout = Layout::read(Cursor { file: &open, offset: 0 }, |bytes| self.grow(bytes));
        let layout = layout.map_err(|error| match error {
            SplitError::Damaged(why) => LayerError::Damaged(format!("{file}: {why}")),
            SplitError::Unsupported(why) => LayerError::Unsupported(format!("{file}: {why}")),
            SplitError::Io(why) => LayerError::Io(format!("{file}: {why}")),
            SplitError::NoMemory => LayerError::Busy(error.to_string()),
        })?;
        // Returns what was not needed.
        let needed = OpenLayer::held_bytes_of(&layout).div_ceil(KIB).min(self.memory.num_permits());
        let kept = self.memory.split(needed).unwrap_or(self.memory);
        Ok((layout, kept))
    }

    /// Whether the reservation covers `bytes`; enlarges it if memory is free. Never waits, because two parses could
    /// then wait for each other forever.
    fn grow(&mut self, bytes: usize) -> bool {
        let lacking = bytes.min(LAYOUT_BYTES_MAX).div_ceil(KIB).saturating_sub(self.memory.num_permits());
        if lacking == 0 {
            return true;
        }
        let more =
            self.memory.semaphore().clone().try_acquire_many_owned(lacking.max(STEP_BYTES / KIB) as u32);
        more.map(|more| self.memory.merge(more)).is_ok()
    }
}

/// Reads a file from start to end.
struct Cursor<'a> {
    file: &'a ForeignFile,
    offset: u64,
}

impl io::Read for Cursor<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buffer, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}
