//! Compaction: makes a new root (the compacted state of a volume, see `chunk`) from the old root and the log of later
//! writes.
//!
//! One step writes the blocks of the log, and copies a bounded number of older blocks. It stores sparse changes as
//! *patches* over their chunks, with the blocks in *pack* files (see `page`). Later steps, which need no log, merge the
//! patches into the chunks.
//!
//! A root lists *pages*, and each page lists the files of one GiB. A *pin* protects files from garbage collection. The
//! *lease holder* is the one node that may write a volume.

mod draft;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use dockless_runtime::Priority;
use dockless_runtime::disk::{create_dir_durable, remove_tree};
use dockless_runtime::entropy::hex_id;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use self::draft::{Allowance, Draft};
use crate::api::BLOCK_BYTES;
use crate::catalog::{CatalogEntry, Tail};
use crate::chunk::{CHUNK_BLOCKS, ChunkId, Root, encode_chunk};
use crate::error::Error;
use crate::extents::Extents;
use crate::lease_file::lock_directory;
use crate::log::Log;
use crate::page::{PAGE_BLOCKS, SizedFile};
use crate::record;
use crate::storage::{CHUNKS_AT_ONCE, Storage};
use crate::store::Pin;

/// A step may copy the volume's used bytes divided by this number, or half of `compact_bytes` if that is more. Large
/// volumes need large steps, because a garbage collection follows each step.
const STEPS_PER_VOLUME: u64 = 1024;

/// A step copies at most the free space divided by this number.
const STEPS_PER_DISK: u64 = 4;

/// What one compaction does besides storing the log.
pub(crate) struct Step {
    /// Whether the disk is nearly full. Patched chunks are then rewritten, because both a patch and the blocks that it
    /// hides take space.
    pub(crate) must_save_space: bool,
    /// The bytes that the step may copy from older files.
    pub(crate) allowance: u64,
    /// The pages whose patches the step merges, even if the log does not change them.
    pub(crate) unmerged: BTreeSet<u32>,
}

/// A new root.
pub(crate) struct Compacted {
    pub(crate) root: Root,
    /// The files that were written.
    pub(crate) new: Vec<ChunkId>,
    /// Pins the new files. All other files of the root belong to the old root.
    pub(crate) pin: Pin,
    /// The pages that need another step, because the allowance of this step ran out.
    pub(crate) unmerged: BTreeSet<u32>,
}

/// Writes the files of one compaction.
struct Writer<'a> {
    storage: &'a Arc<Storage>,
    old: Arc<Root>,
    /// The blocks of the log, which override those of `old`.
    newer: &'a Extents,
    pin: Pin,
}

impl Writer<'_> {
    /// Stores runs of blocks as one file; `None` if all are zero.
    async fn store(&self, runs: Vec<Range<u32>>) -> Result<Option<SizedFile>, Error> {
        let runs: Arc<[_]> = runs.into_iter().map(|run| (self.newer.find(&run), run)).collect();
        let old = self.old.clone();
        let pin = self.pin.clone();
        let budget = self.storage.runtime.budget.clone();
        let stored = self.storage.with_files(move |store| {
            let parts = runs.iter().map(|(newer, run)| store.read(&old, newer, run));
            let data = parts.collect::<Result<Vec<_>, _>>()?.into_iter().reduce(|mut all, part| {
                all.extend_from_slice(&part);
                all
            });
            let Some(bytes) = data.and_then(|data| encode_chunk(&data)) else { return Ok(None) };
            let _allocation = budget.try_allocate(Priority::Compaction, bytes.len() as u64)?;
            Ok(Some((store.add(&bytes, &pin)?, bytes.len() as u32)))
        });
        let stored = stored.await?;
        self.storage.counters.compacted_bytes.inc_by(stored.map_or(0, |(_, bytes)| bytes.into()));
        Ok(stored)
    }

    /// Rewrites chunks. A chunk that is lost or does not fit on the disk keeps its changes as patches.
    async fn rewrite(&self, draft: &mut Draft, chunks: Vec<u32>) -> Vec<ChunkId> {
        let blocks = |chunk: &u32| chunk * CHUNK_BLOCKS..(chunk + 1) * CHUNK_BLOCKS;
        let writing: Vec<_> = chunks.iter().map(|chunk| self.store(vec![blocks(chunk)])).collect();
        let mut writing = stream::iter(writing).buffered(CHUNKS_AT_ONCE);
        let mut new = Vec::new();
        for chunk in chunks {
            match writing.try_next().await.map(Option::flatten) {
                Ok(file) => {
                    draft.set_chunk(chunk, file);
                    new.extend(file.map(|(id, _)| id));
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot rewrite a chunk, so its changes become patches")
                }
            }
        }
        new
    }

    /// Puts blocks into new packs.
    async fn pack(&self, draft: &mut Draft, blocks: Vec<u32>) -> Result<Vec<ChunkId>, Error> {
        let packs = || blocks.chunks(CHUNK_BLOCKS as usize);
        let runs = |pack: &[u32]| {
            let runs = pack.chunk_by(|block, next| block + 1 == *next);
            runs.map(|run| run[0]..run[0] + run.len() as u32).collect()
        };
        let writing: Vec<_> = packs().map(|pack| self.store(runs(pack))).collect();
        let files: Vec<_> = stream::iter(writing).buffered(CHUNKS_AT_ONCE).try_collect().await?;
        for (pack, file) in packs().zip(&files) {
            draft.add_pack(pack, *file);
        }
        Ok(files.into_iter().flatten().map(|(id, _)| id).collect())
    }
}

impl Storage {
    /// Plans the next compaction step of a lease holder, limited by the free space on its disk.
    pub(crate) async fn next_step(&self, old: &Root, mut unmerged: BTreeSet<u32>) -> Result<Step, Error> {
        let budget = self.runtime.budget.clone();
        let measure = move || (budget.available(Priority::Volume), budget.available(Priority::Compaction));
        let (for_growth, for_compaction) = self.runtime.blocking("volumes-space", measure).await?;
        let usual = self.settings.compact_bytes / 2;
        let must_save_space = for_growth < usual;
        if must_save_space {
            unmerged.extend(old.pages.iter().map(|(number, _)| *number));
        }
        let allowance = usual.max(old.used / STEPS_PER_VOLUME).min(for_compaction / STEPS_PER_DISK);
        Ok(Step { must_save_space, allowance, unmerged })
    }

    /// Writes the files of a root that has the content of `old` with `newer` over it. The caller has pinned `old`.
    pub(crate) async fn compact(
        self: &Arc<Self>,
        old: &Root,
        newer: &Extents,
        step: Step,
    ) -> Result<Compacted, Error> {
        let Step { must_save_space, allowance, unmerged: mut page_numbers } = step;
        let pin = self.store.pin(Root::default(), Vec::new());
        let writer = Writer { storage: self, old: Arc::new(old.clone()), newer, pin: pin.clone() };
        let mut pages = BTreeMap::from_iter(old.pages.clone());
        let mut used = old.used;
        let mut new = Vec::new();
        let mut allowance = Allowance { blocks: allowance / BLOCK_BYTES, has_deferred_work: false };
        let mut unmerged = BTreeSet::new();
        for extent in newer.iter() {
            page_numbers.extend(extent.blocks.start / PAGE_BLOCKS..=(extent.blocks.end - 1) / PAGE_BLOCKS);
        }
        for number in page_numbers {
            let extents = newer.find(&(number * PAGE_BLOCKS..(number + 1) * PAGE_BLOCKS));
            // Once the allowance has run out, the pages that the log does not change wait for a later step.
            if extents.is_empty() && !unmerged.is_empty() {
                unmerged.insert(number);
                continue;
            }
            let before = match old.page(number) {
                Some(id) => self.with_files(move |store| store.page(id)).await?,
                None => Arc::default(),
            };
            let page = before.clone();
            let mut draft =
                self.runtime.blocking("volumes-plan", move || Draft::new(number, &page, &extents)).await?;

            // Rewrite the chunks that are worth it, and put the other changed blocks into packs.
            let chunks = draft.chunks_to_rewrite(must_save_space, &mut allowance);
            new.extend(writer.rewrite(&mut draft, chunks).await);
            let mut emptied = Vec::new();
            for (pack, (id, _)) in draft.packs_to_empty(&mut allowance) {
                // Skip a pack that cannot be read, because a lost pack must not stop the compaction of other blocks.
                if self.with_files(move |store| store.get(id)).await.is_ok() {
                    emptied.push(pack);
                }
            }
            let unpacked = draft.blocks_to_pack(emptied);
            new.extend(writer.pack(&mut draft, unpacked).await?);
            if allowance.has_deferred_work {
                allowance.has_deferred_work = false;
                unmerged.insert(number);
            }

            // Store the page if it has changed.
            let page = self.runtime.blocking("volumes-plan", move || draft.finish()).await?;
            if page == *before {
                continue;
            }
            used = used.saturating_sub(before.used()) + page.used();
            pages.remove(&number);
            if !page.is_empty() {
                let page = Arc::new(page);
                let pin = pin.clone();
                let id = self.with_files(move |store| Ok(store.add(&page.encode(), &pin)?)).await?;
                pages.insert(number, id);
                new.push(id);
            }
        }
        Ok(Compacted { root: Root { pages: pages.into_iter().collect(), used }, new, pin, unmerged })
    }

    /// Appends to `log` those records of `tail` (the replicated writes) that the log lacks. The caller has pinned the
    /// tail.
    pub(crate) async fn replay(self: &Arc<Self>, tail: &Tail, log: &Arc<Log>) -> Result<(), Error> {
        let append = |log: &Log, records| {
            let damaged =
                || Error::Failed("the replicated log of a volume is damaged: restore a snapshot".to_owned());
            for (record, bytes) in record::split(records).ok_or_else(damaged)? {
                if record.sequence == log.last() + 1 {
                    log.append(
                        &(record.block..record.block + record.blocks),
                        &bytes[record::HEADER_BYTES..],
                    )?;
                }
            }
            Ok::<(), Error>(())
        };
        let reading: Vec<_> =
            tail.files().into_iter().map(|id| self.with_files(move |store| store.get(id))).collect();
        let open = stream::iter([Ok(tail.open.concat().into())]);
        let mut parts = stream::iter(reading).buffered(CHUNKS_AT_ONCE).chain(open);
        while let Some(records) = parts.try_next().await? {
            let log = log.clone();
            self.runtime.blocking("volumes-replay", move || append(&log, records)).await??;
        }
        if log.last() != tail.end {
            return Err(Error::Failed(
                "the replicated log of a volume has a gap: restore a snapshot".to_owned(),
            ));
        }
        Ok(())
    }

    /// Compacts the tail of a volume into a new root. This works on a node that does not hold the lease. The caller has
    /// pinned the old root and the tail.
    pub(crate) async fn compact_tail(self: &Arc<Self>, entry: &CatalogEntry) -> Result<Compacted, Error> {
        let base = entry.base.sequence;
        let step = Step { must_save_space: false, allowance: 0, unmerged: BTreeSet::new() };
        if entry.tail.end == base {
            return self.compact(&entry.base.root, &Extents::default(), step).await;
        }
        // Replay the tail into a temporary log. No lease refers to its directory, so garbage collection removes the
        // directory if this call is cancelled.
        let directory = self.logs().join(hex_id(&*self.runtime.entropy, 16));
        let runtime = self.runtime.clone();
        let job_directory = directory.clone();
        let open = move || {
            create_dir_durable(&*runtime.disk, &job_directory)?;
            let lock = lock_directory(&*runtime.disk, &job_directory)?;
            let lock = lock.ok_or_else(|| {
                Error::Unavailable("garbage collection of volumes is running: try again".to_owned())
            })?;
            Log::open(&runtime, &job_directory, lock, base)
        };
        let log = Arc::new(self.runtime.blocking("volumes-open", open).await??);
        self.replay(&entry.tail, &log).await?;
        let mut extents = Extents::default();
        for extent in log.find(&(0..u32::MAX)) {
            extents.insert(extent);
        }
        let compacted = self.compact(&entry.base.root, &extents, step).await?;
        let disk = self.runtime.disk.clone();
        self.runtime
            .blocking("volumes-tidy", move || remove_tree(&*disk, &directory).map(|()| drop(log)))
            .await??;
        Ok(compacted)
    }
}
