//! Reads a large blob in order and past the page cache, a few blocks ahead of its client.
//!
//! On a fast disk, that costs far less CPU time than filling the page cache. A blob with several readers is cached as
//! usual, and so is one that is pulled a second time: looking for it in the cache has left a sample there.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dockless_runtime::disk::DIRECT_BLOCK_BYTES;
use futures_util::FutureExt as _;
use futures_util::future::Shared;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::open_file::OpenFile;
use crate::filesystem::context::Context;

/// Shorter ranges are read through the page cache.
const RANGE_BYTES_MIN: u64 = 16 << 20;

/// The number of blocks that are held or being read.
const BLOCKS: usize = 4;

const BLOCK_BYTES: u64 = DIRECT_BLOCK_BYTES as u64;

/// The verified bytes of a block; `None` if they must be read in the usual way.
type Block = Shared<oneshot::Receiver<Option<Bytes>>>;

pub(super) struct DirectReader {
    context: Arc<Context>,
    file: Arc<OpenFile>,
    range: Range<u64>,
    /// Consecutive blocks, with their offsets.
    blocks: Mutex<VecDeque<(u64, Block)>>,
}

impl DirectReader {
    /// A reader for `range`; `None` if the page cache is the better way.
    pub(super) fn new(context: &Arc<Context>, file: &Arc<OpenFile>, range: Range<u64>) -> Option<Self> {
        // The ends of a block may have been written through the page cache, so sample the middle of one.
        let sample = range.start.midpoint(range.end).next_multiple_of(BLOCK_BYTES) + BLOCK_BYTES / 2;
        let is_worthwhile = range.end.saturating_sub(range.start) >= RANGE_BYTES_MIN
            && context.direct_io.is_fast()
            && Arc::strong_count(file) == 1
            && file.is_verified()
            && matches!(file.file.read_cached_at(&mut [0], sample), Ok(None));
        is_worthwhile.then(|| Self {
            context: context.clone(),
            file: file.clone(),
            range,
            blocks: Mutex::default(),
        })
    }

    /// Whether this reader is for the byte at `offset`.
    pub(super) fn covers(&self, offset: u64) -> bool {
        self.range.contains(&offset)
    }

    /// Up to `max` bytes from `offset`, if their block has been read.
    pub(super) fn try_read(&self, offset: u64, max: usize) -> Option<Bytes> {
        self.read(offset, max).now_or_never()?
    }

    /// Up to `max` bytes from `offset`; `None` if they must be read in the usual way.
    pub(super) async fn read(&self, offset: u64, max: usize) -> Option<Bytes> {
        let mut bytes = self.block(offset - offset % BLOCK_BYTES)?.await.ok()??;
        let start = (offset % BLOCK_BYTES) as usize;
        bytes.truncate(start + max);
        (start < bytes.len()).then(|| bytes.slice(start..))
    }

    /// The block that begins at `start`. Also begins to read the following ones.
    fn block(&self, start: u64) -> Option<Block> {
        let mut blocks = self.blocks.lock();
        while blocks.pop_front_if(|(offset, _)| *offset != start).is_some() {}
        while blocks.len() < BLOCKS {
            let offset = start + blocks.len() as u64 * BLOCK_BYTES;
            if offset >= self.range.end {
                break;
            }
            blocks.push_back((offset, self.begin_reading(offset)));
        }
        blocks.front().map(|(_, block)| block.clone())
    }

    fn begin_reading(&self, offset: u64) -> Block {
        let (done, block) = oneshot::channel();
        let direct_io = self.context.direct_io.clone();
        let file = self.file.clone();
        let read = move || {
            // The usual read reports an error, and verifies a file that has changed.
            let bytes = direct_io.read(&*file.file, offset).ok().flatten();
            // The client may be gone.
            let _ = done.send(if file.is_verified() { bytes } else { None });
        };
        self.context.runtime.spawn.spawn_blocking("read a blob", Box::new(read));
        block.shared()
    }
}
