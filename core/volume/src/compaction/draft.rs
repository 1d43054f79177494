//! A `Draft` is a *page* (the map of one GiB of a volume) while a log of writes is compacted into it. The draft decides
//! which chunks are rewritten and which packs are emptied, and does no I/O.
//!
//! A *chunk* is the file of one MiB. Sparse changes of a chunk are *patches*, whose blocks are stored in *pack* files.
//! A block in a pack is *live* while a patch refers to it, and *dead* afterwards.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::chunk::{BLOCK, CHUNK_BLOCKS};
use crate::extents::Extent;
use crate::page::{PAGE_BLOCKS, Page, Patch, SizedFile, ZEROS};

/// A chunk is rewritten when this many of its blocks have changed. That writes at most twice their bytes; a higher
/// number would save writes, and take more space.
const REWRITE_FROM: u32 = CHUNK_BLOCKS / 2;

/// The minimum number of new blocks that justifies a file and a sync of their own.
const OWN_FILE_FROM: u32 = CHUNK_BLOCKS / 8;

/// The packs of a page may have as many dead blocks as live blocks, plus this many.
const DEAD_BLOCKS_SLACK: u32 = 16;

/// A page may have one pack for every `BLOCKS_PER_PACK` blocks in use, plus `BLOCKS_PER_PACK` more packs.
const BLOCKS_PER_PACK: u32 = 64;

/// When a page has this many packs, they are combined even beyond the step's `Allowance`, so that the page fits into
/// its file.
const PACKS_MAX: usize = 8_192;

/// The number of blocks that one compaction step may write in addition to the blocks of the log.
pub(super) struct Allowance {
    pub(super) blocks: u64,
    /// Whether work was left for a later step.
    pub(super) has_deferred_work: bool,
}

impl Allowance {
    /// Deducts `blocks`, if that many remain.
    fn take(&mut self, blocks: u32) -> bool {
        let Some(remaining) = self.blocks.checked_sub(blocks.into()) else {
            self.has_deferred_work = true;
            return false;
        };
        self.blocks = remaining;
        true
    }
}

/// Where a block is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Slot {
    /// The block is in its chunk. If there is no chunk, the block is zero.
    Unchanged,
    Zero,
    Packed {
        pack: u16,
        position: u8,
    },
    /// The block still needs a file: it is in the log, or in a pack that is being emptied.
    Unpacked,
}

pub(super) struct Draft {
    /// The first block of the page.
    page_start: u32,
    chunks: BTreeMap<u16, SizedFile>,
    packs: Vec<SizedFile>,
    /// One slot per block for each chunk that has patches or changes. The key is the chunk's position in the page.
    changed: BTreeMap<u16, Vec<Slot>>,
}

impl Draft {
    /// Creates the draft of page `number`, and applies `newer`, the log's changes to that page.
    pub(super) fn new(number: u32, page: &Page, newer: &[Extent]) -> Self {
        let page_start = number * PAGE_BLOCKS;
        let chunks = page.chunks.clone();
        let packs = page.packs.clone();
        let mut draft = Self { page_start, chunks, packs, changed: BTreeMap::new() };
        for patch in &page.patches {
            for (slot, position) in draft.slots(&patch.blocks()).iter_mut().zip(patch.position..=u8::MAX) {
                *slot = if patch.pack == ZEROS {
                    Slot::Zero
                } else {
                    Slot::Packed { pack: patch.pack, position }
                };
            }
        }
        for extent in newer {
            let mut next = extent.blocks.start - page_start;
            let end = extent.blocks.end - page_start;
            while next < end {
                let position = Page::position(next / CHUNK_BLOCKS);
                let part = next..end.min((next + 1).next_multiple_of(CHUNK_BLOCKS));
                // An extent without data is a run of zeros, which needs a patch only if it hides a chunk.
                let slot = match extent.data {
                    Some(_) => Slot::Unpacked,
                    None if draft.chunks.contains_key(&position) => Slot::Zero,
                    None => Slot::Unchanged,
                };
                if slot != Slot::Unchanged || draft.changed.contains_key(&position) {
                    draft.slots(&part).fill(slot);
                }
                next = part.end;
            }
        }
        draft
    }

    /// The slots of `blocks`, which are counted from the start of the page and must lie within one chunk.
    fn slots(&mut self, blocks: &Range<u32>) -> &mut [Slot] {
        let chunk = self.changed.entry(Page::position(blocks.start / CHUNK_BLOCKS));
        let slots = chunk.or_insert_with(|| vec![Slot::Unchanged; CHUNK_BLOCKS as usize]);
        &mut slots[(blocks.start % CHUNK_BLOCKS) as usize..][..blocks.len()]
    }

    /// The slots of all changed chunks, each with its block number within the page.
    fn all_slots(&self) -> impl Iterator<Item = (u32, Slot)> + '_ {
        let chunks = self.changed.iter();
        chunks
            .flat_map(|(position, slots)| (u32::from(*position) * CHUNK_BLOCKS..).zip(slots.iter().copied()))
    }

    /// The chunks to rewrite now, by their number in the volume.
    pub(super) fn chunks_to_rewrite(&self, must_save_space: bool, allowance: &mut Allowance) -> Vec<u32> {
        let mut chosen = Vec::new();
        for (position, slots) in &self.changed {
            let mut unpacked = 0;
            let mut packed = 0;
            let mut zeros = 0;
            for slot in slots {
                match slot {
                    Slot::Unchanged => {}
                    Slot::Zero => zeros += 1,
                    Slot::Packed { .. } => packed += 1,
                    Slot::Unpacked => unpacked += 1,
                }
            }
            let changed = unpacked + packed + zeros;
            let stored = self.chunks.get(position).map_or(0, blocks_in);
            // The older blocks that a rewrite would have to copy.
            let copied = packed + stored.min(CHUNK_BLOCKS - changed);
            let is_much_changed = changed >= REWRITE_FROM;
            let is_mostly_zeroed = stored > 0 && 2 * zeros >= stored;
            let saves_space = stored > 0 && must_save_space;
            let makes_tiny_file = (1..OWN_FILE_FROM).contains(&unpacked);
            let is_cheap = copied == 0 && !makes_tiny_file;
            let is_worthwhile = is_much_changed || is_mostly_zeroed || saves_space || is_cheap;
            if is_worthwhile && allowance.take(copied) {
                chosen.push(self.page_start / CHUNK_BLOCKS + u32::from(*position));
            }
        }
        chosen
    }

    /// Records a rewritten chunk. `file` is `None` if the chunk has only zeros.
    pub(super) fn set_chunk(&mut self, chunk: u32, file: Option<SizedFile>) {
        let position = Page::position(chunk);
        self.changed.remove(&position);
        self.chunks.remove(&position);
        self.chunks.extend(file.map(|file| (position, file)));
    }

    /// Chooses the packs whose live blocks should move into new packs, because the page has too many dead blocks or too
    /// many packs.
    pub(super) fn packs_to_empty(&self, allowance: &mut Allowance) -> Vec<(u16, SizedFile)> {
        let mut live = vec![0; self.packs.len()];
        for (_, slot) in self.all_slots() {
            if let Slot::Packed { pack, .. } = slot {
                live[usize::from(pack)] += 1;
            }
        }
        let all_live: u32 = live.iter().sum();
        // Sort the packs that are in use by their number of live blocks, fewest first.
        let packs = live.into_iter().zip((0..).zip(self.packs.iter().copied()));
        let mut packs: Vec<(u32, (u16, SizedFile))> = packs.filter(|(live, _)| *live > 0).collect();
        packs.sort_unstable();
        let dead_in = |live: u32, file: &SizedFile| blocks_in(file).saturating_sub(live);
        let mut dead: u32 = packs.iter().map(|(live, (_, file))| dead_in(*live, file)).sum();
        let count = packs.len();
        let limit = (all_live / BLOCKS_PER_PACK + BLOCKS_PER_PACK) as usize;
        // Go down to half of the limit, so that the next small pack does not exceed the limit again.
        let surplus = if count > limit { count - limit / 2 } else { 0 };
        let mut chosen = Vec::new();
        for (live, (pack, file)) in packs {
            let is_needed = chosen.len() < surplus || dead > all_live + DEAD_BLOCKS_SLACK;
            if !is_needed {
                break;
            }
            let ignores_allowance = count - chosen.len() >= PACKS_MAX;
            if !ignores_allowance && !allowance.take(live) {
                break;
            }
            dead -= dead_in(live, &file);
            chosen.push((pack, file));
        }
        chosen
    }

    /// Empties these packs, and returns all blocks that now need a pack, in order and by their number in the volume.
    pub(super) fn blocks_to_pack(&mut self, mut packs: Vec<u16>) -> Vec<u32> {
        packs.sort_unstable();
        for slot in self.changed.values_mut().flatten() {
            if matches!(slot, Slot::Packed { pack, .. } if packs.binary_search(pack).is_ok()) {
                *slot = Slot::Unpacked;
            }
        }
        let unpacked = self.all_slots().filter(|(_, slot)| *slot == Slot::Unpacked);
        unpacked.map(|(block, _)| self.page_start + block).collect()
    }

    /// Records a new pack that has these blocks of the volume. `file` is `None` if they are all zero.
    pub(super) fn add_pack(&mut self, blocks: &[u32], file: Option<SizedFile>) {
        let pack = self.packs.len() as u16;
        self.packs.extend(file);
        for (block, position) in blocks.iter().zip(0..=u8::MAX) {
            let block = block - self.page_start;
            let slot = if file.is_some() { Slot::Packed { pack, position } } else { Slot::Zero };
            self.slots(&(block..block + 1)).fill(slot);
        }
    }

    /// The new page, without the packs that nothing refers to.
    pub(super) fn finish(self) -> Page {
        let mut packs = Vec::new();
        let mut patches = Vec::<Patch>::new();
        let mut new_pack_numbers = vec![None; self.packs.len()];
        for (block, slot) in self.all_slots() {
            let (pack, position) = match slot {
                Slot::Unchanged => continue,
                Slot::Unpacked => unreachable!("each loose block was put into a pack"),
                Slot::Zero => (ZEROS, (block % CHUNK_BLOCKS) as u8),
                Slot::Packed { pack, position } => {
                    let number = new_pack_numbers[usize::from(pack)].get_or_insert_with(|| {
                        packs.push(self.packs[usize::from(pack)]);
                        (packs.len() - 1) as u16
                    });
                    (*number, position)
                }
            };
            match patches.last_mut() {
                // Extend the last patch if this block follows it both in the chunk and in the pack.
                Some(last)
                    if last.blocks().end == block
                        && last.pack == pack
                        && block % CHUNK_BLOCKS > 0
                        && position.checked_sub(1) == Some(last.position + last.further) =>
                {
                    last.further += 1;
                }
                _ => patches.push(Patch { block, pack, position, further: 0 }),
            }
        }
        Page { chunks: self.chunks, packs, patches }
    }
}

/// The number of blocks in a chunk or pack. Rounding down drops the header, which is shorter than a block.
fn blocks_in((_, bytes): &SizedFile) -> u32 {
    bytes / BLOCK as u32
}
