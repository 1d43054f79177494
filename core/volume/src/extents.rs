//! The index of a volume's log of writes. It tells where in the log the newest version of each block is.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use dockless_runtime::DiskFile;
use dockless_runtime::disk::read_exact_at;

use crate::chunk::BLOCK;

/// Consecutive blocks that come from one record of the log.
#[derive(Clone)]
pub(crate) struct Extent {
    pub(crate) blocks: Range<u32>,
    /// The sequence number of the record.
    pub(crate) sequence: u64,
    /// The file and offset of the first block; `None` for zeros.
    pub(crate) data: Option<(Arc<dyn DiskFile>, u64)>,
}

impl Extent {
    /// The part of this extent that lies within `range`. The two must overlap.
    fn within(&self, range: &Range<u32>) -> Self {
        let blocks = self.blocks.start.max(range.start)..self.blocks.end.min(range.end);
        let skipped = u64::from(blocks.start - self.blocks.start) * BLOCK as u64;
        let data = self.data.clone().map(|(file, offset)| (file, offset + skipped));
        Self { blocks, sequence: self.sequence, data }
    }

    /// Reads the extent into a buffer that begins with block `first`. Does blocking I/O.
    pub(crate) fn read(&self, first: u32, buffer: &mut [u8]) -> io::Result<()> {
        let part = &mut buffer[byte_range(first, &self.blocks)];
        match &self.data {
            Some((file, offset)) => read_exact_at(&**file, part, *offset),
            None => {
                part.fill(0);
                Ok(())
            }
        }
    }
}

/// The byte range of `blocks` in a buffer that begins with block `first`.
pub(crate) const fn byte_range(first: u32, blocks: &Range<u32>) -> Range<usize> {
    (blocks.start - first) as usize * BLOCK..(blocks.end - first) as usize * BLOCK
}

/// Extents that do not overlap, by their first block.
#[derive(Clone, Default)]
pub(crate) struct Extents(BTreeMap<u32, Extent>);

impl Extents {
    /// Adds an extent, which replaces the overlapping parts of older extents.
    pub(crate) fn insert(&mut self, extent: Extent) {
        let Range { start, end } = extent.blocks;
        let hidden: Vec<Extent> = self.overlapping(&extent.blocks).cloned().collect();
        for old in hidden {
            self.0.remove(&old.blocks.start);
            if old.blocks.start < start {
                self.0.insert(old.blocks.start, old.within(&(0..start)));
            }
            if old.blocks.end > end {
                self.0.insert(end, old.within(&(end..u32::MAX)));
            }
        }
        self.0.insert(start, extent);
    }

    /// The extents that overlap `range`, cut to that range and in order.
    pub(crate) fn find(&self, range: &Range<u32>) -> Vec<Extent> {
        self.overlapping(range).map(|extent| extent.within(range)).collect()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Extent> {
        self.0.values()
    }

    /// Forgets the records up to a sequence number.
    pub(crate) fn trim(&mut self, sequence: u64) {
        self.0.retain(|_, extent| extent.sequence > sequence);
    }

    fn overlapping(&self, range: &Range<u32>) -> impl Iterator<Item = &Extent> {
        let before =
            self.0.range(..range.start).next_back().filter(|(_, extent)| extent.blocks.end > range.start);
        before.into_iter().chain(self.0.range(range.clone())).map(|(_, extent)| extent)
    }
}
