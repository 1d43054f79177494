//! Allocates disk space for an open volume. When the disk is too full for a volume to grow, the volume can still be
//! overwritten, so that its user can delete files.
//!
//! Writes go to a log first. Compaction later copies them into *chunks*, files of one MiB each, so a write needs its
//! space twice.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dockless_runtime::{Allocation, DiskBudget, Priority};
use parking_lot::Mutex;

use super::{OpenVolume, Parts};
use crate::api::BLOCK_BYTES;
use crate::chunk::{CHUNK_BLOCKS, PAGE_CHUNKS};
use crate::error::Error;
use crate::log::Log;

/// A volume that is opened on a full disk gets a *grace*: it may grow by the remaining space divided by this number.
///
/// The file system needs that space to replay its journal. The grace is only a share, so that later mounts still find
/// room.
const GRACE_SHARE: u64 = 8;

pub(super) struct LogSpace {
    /// Space for the chunks that compaction will write: as many bytes as the log has.
    compaction: Mutex<Allocation>,
    /// The bytes by which the volume may still grow on a full disk. See [`GRACE_SHARE`].
    grace: AtomicU64,
}

impl LogSpace {
    /// Allocates the space for compacting a log of `backlog` bytes. Blocks.
    pub(super) fn new(budget: &Arc<DiskBudget>, backlog: u64) -> Self {
        let mut compaction = budget.empty_allocation(Priority::Overwrite);
        compaction.resize(backlog);
        let grace = budget.available(Priority::Overwrite) / GRACE_SHARE;
        let grace = grace.saturating_sub(budget.available(Priority::Volume));
        Self { compaction: Mutex::new(compaction), grace: grace.into() }
    }
}

/// The space that a write takes in the log, and once more when it is compacted.
pub(super) fn needed_for(blocks: &Range<u32>) -> u64 {
    2 * BLOCK_BYTES * u64::from(blocks.end - blocks.start)
}

impl OpenVolume {
    /// Allocates the space for a write that did not fit at once.
    pub(super) async fn allocate(&self, blocks: &Range<u32>) -> Result<Allocation, Error> {
        let budget = &self.storage.runtime.budget;
        let bytes = needed_for(blocks);
        let refusal = match budget.allocate(Priority::Volume, bytes).await {
            Ok(allocation) => return Ok(allocation),
            Err(refusal) => refusal,
        };
        // An overwrite needs no grace. A write that grows the volume must fit into the grace.
        // `bytes` counts the write twice, but the volume grows by it only once.
        let take_grace = |grace: u64| grace.checked_sub(bytes / 2);
        let is_overwrite = self.has_chunks_of(blocks).await?;
        if !is_overwrite
            && self.space.grace.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take_grace).is_err()
        {
            return Err(refusal.into());
        }
        Ok(budget.allocate(Priority::Overwrite, bytes).await?)
    }

    /// Resizes the space that is allocated for compaction to the current size of the log.
    pub(super) fn keep_room_for_compaction(&self) {
        let mut compaction = self.space.compaction.lock();
        let backlog = self.parts.lock().as_ref().map_or(0, |parts| parts.log.backlog().bytes);
        compaction.resize(backlog);
    }

    /// Whether scattered writes have changed so many chunks that the log must be compacted now, while the disk still
    /// has room for the new chunks.
    pub(super) async fn is_short_of_room(&self, log: &Arc<Log>) -> bool {
        let budget = self.storage.runtime.budget.clone();
        let log = log.clone();
        let compare = move || {
            let changed_chunk_bytes = log.chunk_count() * u64::from(CHUNK_BLOCKS) * BLOCK_BYTES;
            2 * changed_chunk_bytes > budget.available(Priority::Compaction)
        };
        self.storage.runtime.blocking("volumes-space", compare).await.unwrap_or(false)
    }

    /// Whether all chunks that a write touches have data already.
    async fn has_chunks_of(&self, blocks: &Range<u32>) -> Result<bool, Error> {
        let Parts { log, base } = self.parts()?;
        for chunk in blocks.start / CHUNK_BLOCKS..=(blocks.end - 1) / CHUNK_BLOCKS {
            let chunk_blocks = chunk * CHUNK_BLOCKS..(chunk + 1) * CHUNK_BLOCKS;
            let is_logged = log.find(&chunk_blocks).iter().any(|extent| extent.data.is_some());
            if is_logged {
                continue;
            }
            let Some(id) = base.lease.base.root.page(chunk / PAGE_CHUNKS) else { return Ok(false) };
            let page = self.storage.with_files(move |store| store.page(id)).await?;
            if page.locate(&chunk_blocks).is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
