//! A *page* records where the blocks of one GiB of a volume are. Each MiB has at most one *chunk* file. Changes that
//! are too sparse to justify a new chunk are *patches* over the old chunk.
//!
//! The blocks of patches are in *packs*: files in the format of a chunk, with blocks from anywhere in the page.
//! Integers are little-endian.
//!
//! ```text
//! page:  "DKP1" | chunks
//!        "DKP2" | number of chunks u16 | number of packs u16 | chunks | packs | patches
//! chunk: position u16 | bytes u32 | SHA-256
//! pack:  bytes u32 | SHA-256
//! patch: first block u32 | pack u16, or 65535 for zeros | first position in the pack u8 | further blocks u8
//! ```
//! A page without patches has the `DKP1` form.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Buf as _;

use crate::chunk::{CHUNK_BLOCKS, ChunkId, PAGE_CHUNKS};

/// The number of blocks in a page.
pub(crate) const PAGE_BLOCKS: u32 = PAGE_CHUNKS * CHUNK_BLOCKS;

/// The pack number that marks a patch of zeros, which has no pack.
pub(crate) const ZEROS: u16 = u16::MAX;

const PLAIN_MAGIC: &[u8; 4] = b"DKP1";
const PATCHED_MAGIC: &[u8; 4] = b"DKP2";
const CHUNK_ENTRY_BYTES: usize = 2 + 4 + 32;

/// A file with its size in bytes.
pub(crate) type SizedFile = (ChunkId, u32);

/// Consecutive blocks that override blocks of one chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Patch {
    /// The first block, counted from the beginning of the page.
    pub(crate) block: u32,
    /// The index of the pack in `Page::packs`, or `ZEROS`.
    pub(crate) pack: u16,
    /// The position of the first block in the pack.
    pub(crate) position: u8,
    /// The number of blocks after the first.
    pub(crate) further: u8,
}

impl Patch {
    pub(crate) fn blocks(self) -> Range<u32> {
        self.block..self.block + 1 + u32::from(self.further)
    }
}

/// The content of one GiB.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Page {
    /// The chunks, by their position in the page.
    pub(crate) chunks: BTreeMap<u16, SizedFile>,
    pub(crate) packs: Vec<SizedFile>,
    /// In order, and without overlaps.
    pub(crate) patches: Vec<Patch>,
}

impl Page {
    /// Converts the number of a chunk in the volume to the chunk's position in its page.
    pub(crate) const fn position(chunk: u32) -> u16 {
        (chunk % PAGE_CHUNKS) as u16
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_empty() && self.patches.is_empty()
    }

    pub(crate) fn sized_files(&self) -> impl Iterator<Item = SizedFile> + '_ {
        self.chunks.values().chain(&self.packs).copied()
    }

    /// The chunks and packs of the page.
    pub(crate) fn files(&self) -> impl Iterator<Item = ChunkId> + '_ {
        self.sized_files().map(|(id, _)| id)
    }

    pub(crate) fn used(&self) -> u64 {
        self.sized_files().map(|(_, bytes)| u64::from(bytes)).sum()
    }

    /// Locates `blocks`, which must lie within one chunk. Returns runs of blocks, each with its file and its position
    /// in that file. Blocks outside these runs are zero.
    pub(crate) fn locate(&self, blocks: &Range<u32>) -> Vec<(Range<u32>, ChunkId, usize)> {
        let page_start = blocks.start - blocks.start % PAGE_BLOCKS;
        let chunk = self.chunks.get(&Self::position(blocks.start / CHUNK_BLOCKS));
        let unpatched = |run: Range<u32>| {
            let position = (run.start % CHUNK_BLOCKS) as usize;
            if run.is_empty() { None } else { chunk.map(|(id, _)| (run, *id, position)) }
        };
        let first_patch =
            self.patches.partition_point(|patch| page_start + patch.blocks().end <= blocks.start);
        let mut runs = Vec::new();
        let mut next = blocks.start;
        for patch in &self.patches[first_patch..] {
            let patch_start = page_start + patch.block;
            if patch_start >= blocks.end {
                break;
            }
            let patch_end = page_start + patch.blocks().end;
            let run = next.max(patch_start)..blocks.end.min(patch_end);
            runs.extend(unpatched(next..run.start));
            next = run.end;
            if patch.pack != ZEROS {
                let (pack, _) = self.packs[usize::from(patch.pack)];
                let position = usize::from(patch.position) + (run.start - patch_start) as usize;
                runs.push((run, pack, position));
            }
        }
        runs.extend(unpatched(next..blocks.end));
        runs
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = PLAIN_MAGIC.to_vec();
        if !self.patches.is_empty() {
            let chunk_count = (self.chunks.len() as u16).to_le_bytes();
            let pack_count = (self.packs.len() as u16).to_le_bytes();
            bytes = [&PATCHED_MAGIC[..], &chunk_count, &pack_count].concat();
        }
        for (position, file) in &self.chunks {
            bytes.extend_from_slice(&position.to_le_bytes());
            put_file(&mut bytes, file);
        }
        for file in &self.packs {
            put_file(&mut bytes, file);
        }
        for patch in &self.patches {
            bytes.extend_from_slice(&patch.block.to_le_bytes());
            bytes.extend_from_slice(&patch.pack.to_le_bytes());
            bytes.extend_from_slice(&[patch.position, patch.further]);
        }
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (magic, mut rest) = bytes.split_first_chunk()?;
        let (chunks, packs) = match magic {
            PLAIN_MAGIC if rest.len() % CHUNK_ENTRY_BYTES == 0 => (rest.len() / CHUNK_ENTRY_BYTES, 0),
            PATCHED_MAGIC => (rest.try_get_u16_le().ok()?.into(), rest.try_get_u16_le().ok()?),
            _ => return None,
        };
        let mut page = Self::default();
        for _ in 0..chunks {
            page.chunks.insert(rest.try_get_u16_le().ok()?, take_file(&mut rest)?);
        }
        page.packs = (0..packs).map(|_| take_file(&mut rest)).collect::<Option<_>>()?;
        let (patches, []) = rest.as_chunks() else { return None };
        page.patches.reserve_exact(patches.len());
        let mut next = 0;
        for &[a, b, c, d, e, f, position, further] in patches {
            let block = u32::from_le_bytes([a, b, c, d]);
            let pack = u16::from_le_bytes([e, f]);
            let is_in_order = (next..PAGE_BLOCKS).contains(&block);
            let is_within_chunk = block % CHUNK_BLOCKS + u32::from(further) < CHUNK_BLOCKS;
            let is_within_pack = position.checked_add(further).is_some();
            let is_known_pack = pack == ZEROS || pack < packs;
            if !(is_in_order && is_within_chunk && is_within_pack && is_known_pack) {
                return None;
            }
            let patch = Patch { block, pack, position, further };
            next = patch.blocks().end;
            page.patches.push(patch);
        }
        Some(page)
    }
}

fn put_file(bytes: &mut Vec<u8>, (id, size): &SizedFile) {
    bytes.extend_from_slice(&size.to_le_bytes());
    bytes.extend_from_slice(&id.0);
}

fn take_file(bytes: &mut &[u8]) -> Option<SizedFile> {
    let size = bytes.try_get_u32_le().ok()?;
    let mut id = ChunkId([0; 32]);
    bytes.try_copy_to_slice(&mut id.0).ok()?;
    Some((id, size))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_forms_do_not_change() {
        let mut page = Page { chunks: BTreeMap::from([(258, (ChunkId([7; 32]), 5))]), ..Page::default() };
        let chunk = [&b"\x02\x01\x05\0\0\0"[..], &[7; 32]].concat();
        assert_eq!(page.encode(), [&b"DKP1"[..], &chunk].concat());
        assert_eq!(Page::decode(&page.encode()).as_ref(), Some(&page));
        page.packs.push((ChunkId([8; 32]), 6));
        page.patches.push(Patch { block: 513, pack: 0, position: 3, further: 4 });
        let parts = [&b"DKP2\x01\0\x01\0"[..], &chunk, b"\x06\0\0\0", &[8; 32], b"\x01\x02\0\0\0\0\x03\x04"];
        assert_eq!(page.encode(), parts.concat());
        assert_eq!(Page::decode(&page.encode()), Some(page));
    }

    #[test]
    fn patches_out_of_bounds_or_out_of_order_are_refused() {
        let first = Patch { block: 10, pack: 0, position: 0, further: 1 };
        let good = Patch { block: 12, ..first };
        let decode = |second| {
            let page =
                Page { packs: vec![(ChunkId([8; 32]), 6)], patches: vec![first, second], ..Page::default() };
            Page::decode(&page.encode())
        };
        assert!(decode(good).is_some());
        for block in [11, 255, PAGE_BLOCKS, u32::MAX] {
            assert_eq!(decode(Patch { block, ..good }), None, "{block}");
        }
        assert_eq!(
            (decode(Patch { pack: 1, ..good }), decode(Patch { position: 255, ..good })),
            (None, None)
        );
    }
}
