//! Compaction: makes a new root of an old one and the log after it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dockless_runtime::Priority;
use dockless_runtime::disk::{create_dir_durable, remove_tree};
use dockless_runtime::entropy::hex_id;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::catalog::{Entry, Tail};
use crate::chunk::{CHUNK_BLOCKS, ChunkId, PAGE_CHUNKS, Page, Root, encode_chunk};
use crate::error::Error;
use crate::extents::Extents;
use crate::lease_file::lock_directory;
use crate::log::Log;
use crate::record;
use crate::storage::{CHUNKS_AT_ONCE, Storage};
use crate::store::Pin;

const PAGE_BLOCKS: u32 = PAGE_CHUNKS * CHUNK_BLOCKS;

/// A new root.
pub(crate) struct Compacted {
    pub(crate) root: Root,
    /// The pages and chunks that were written.
    pub(crate) new: Vec<ChunkId>,
    /// Pins these; the others are those of the old root.
    pub(crate) pin: Pin,
}

impl Storage {
    /// Writes the chunks and pages that `newer` changes. The caller has pinned `old`.
    pub(crate) async fn compact(self: &Arc<Self>, old: &Root, newer: &Extents) -> Result<Compacted, Error> {
        let (pin, old) = (self.store.pin(Root::default(), Vec::new()), Arc::new(old.clone()));
        let (mut pages, mut used, mut new) = (BTreeMap::from_iter(old.pages.clone()), old.used, Vec::new());
        let changed = newer
            .iter()
            .flat_map(|extent| extent.blocks.start / PAGE_BLOCKS..=(extent.blocks.end - 1) / PAGE_BLOCKS);
        for number in changed.collect::<BTreeSet<u32>>() {
            let mut page = match pages.remove(&number) {
                Some(id) => Page::clone(&*self.with_files(move |store| store.page(id)).await?),
                None => Page::default(),
            };
            used = used.saturating_sub(page.used());
            let writing = changed_chunks(newer, number, &page).into_iter().map(|chunk| {
                let blocks = chunk * CHUNK_BLOCKS..(chunk + 1) * CHUNK_BLOCKS;
                let (old, extents, pin) = (old.clone(), newer.find(&blocks), pin.clone());
                let budget = self.runtime.budget.clone();
                self.with_files(move |store| {
                    let bytes = encode_chunk(&store.read(&old, &extents, &blocks)?);
                    let allocate = |length: usize| budget.try_allocate(Priority::Compaction, length as u64);
                    let _allocation = bytes.as_ref().map(|bytes| allocate(bytes.len())).transpose()?;
                    let stored =
                        bytes.map(|bytes| store.add(&bytes, &pin).map(|id| (id, bytes.len() as u32)));
                    Ok((Page::position(chunk), stored.transpose()?))
                })
            });
            let writing: Vec<_> = writing.collect();
            let written: Vec<_> = stream::iter(writing).buffered(CHUNKS_AT_ONCE).try_collect().await?;
            for (position, chunk) in written {
                page.0.remove(&position);
                if let Some((id, bytes)) = chunk {
                    page.0.insert(position, (id, bytes));
                    new.push(id);
                    self.counters.compacted_bytes.inc_by(bytes.into());
                }
            }
            used += page.used();
            if !page.0.is_empty() {
                let (bytes, pin) = (page.encode(), pin.clone());
                let id = self.with_files(move |store| Ok(store.add(&bytes, &pin)?)).await?;
                pages.insert(number, id);
                new.push(id);
            }
        }
        Ok(Compacted { root: Root { pages: pages.into_iter().collect(), used }, new, pin })
    }

    /// Appends the records of a tail that follow the last one of a log. The caller has pinned the tail.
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
        match log.last() == tail.end {
            true => Ok(()),
            false => {
                Err(Error::Failed("the replicated log of a volume has a gap: restore a snapshot".to_owned()))
            }
        }
    }

    /// The root of a volume with its tail, for a node that does not hold its lease. The caller has pinned both.
    pub(crate) async fn compact_tail(self: &Arc<Self>, entry: &Entry) -> Result<Compacted, Error> {
        let base = entry.base.sequence;
        if entry.tail.end == base {
            return self.compact(&entry.base.root, &Extents::default()).await;
        }
        // No lease refers to this directory, so it is removed later if this is cancelled.
        let directory = self.logs().join(hex_id(&*self.runtime.entropy, 16));
        let (runtime, place) = (self.runtime.clone(), directory.clone());
        let open = move || {
            create_dir_durable(&*runtime.disk, &place)?;
            let lock = lock_directory(&*runtime.disk, &place)?;
            let lock = lock.ok_or_else(|| {
                Error::Unavailable("garbage collection of volumes is running: try again".to_owned())
            })?;
            Log::open(&runtime, &place, lock, base)
        };
        let log = Arc::new(self.runtime.blocking("volumes-open", open).await??);
        self.replay(&entry.tail, &log).await?;
        let mut extents = Extents::default();
        log.find(&(0..u32::MAX)).into_iter().for_each(|extent| extents.insert(extent));
        let compacted = self.compact(&entry.base.root, &extents).await?;
        let disk = self.runtime.disk.clone();
        self.runtime
            .blocking("volumes-tidy", move || remove_tree(&*disk, &directory).map(|()| drop(log)))
            .await??;
        Ok(compacted)
    }
}

/// The chunks of a page that get data, and those that it has and that get zeros.
fn changed_chunks(newer: &Extents, number: u32, page: &Page) -> BTreeSet<u32> {
    let mut changed = BTreeSet::new();
    for extent in newer.find(&(number * PAGE_BLOCKS..(number + 1) * PAGE_BLOCKS)) {
        let chunks = extent.blocks.start / CHUNK_BLOCKS..=(extent.blocks.end - 1) / CHUNK_BLOCKS;
        changed.extend(
            chunks.filter(|chunk| extent.data.is_some() || page.0.contains_key(&Page::position(*chunk))),
        );
    }
    changed
}
