//! Mark-and-sweep garbage collection of the chunk store and the logs. Marking also finds the files that this node
//! *lacks*: files that are in use, but missing or damaged here.
//!
//! The *catalog* lists the volumes. Each volume has a *root*, which lists *pages*; each page lists the chunk files of
//! one GiB. The *tail* of a volume has the replicated writes that are newer than its root. A *staged* root is about to
//! become the root of a volume. A *pin* protects files that a running task uses. Each log belongs to a *lease*, the
//! right of one node to write a volume.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dockless_runtime::Priority;
use dockless_runtime::disk::remove_tree;
use tokio::sync::OwnedMutexGuard;

use crate::catalog::{Catalog, CatalogEntry};
use crate::chunk::{ChunkId, FILE_BYTES_MAX, Root};
use crate::error::Error;
use crate::lease_file::{LeaseFile, directories_in, lock_directory};
use crate::storage::{Lacking, Storage, catalog_file};
use crate::store::{Pin, Pinned, ReadError};

/// The maximum number of lacking files that one collection returns.
const LACKING_MAX: usize = 10_000;

/// The file in which a cluster member records the last *whole* root of each volume. A root is whole if all its files
/// are on this member.
const WHOLE_FILE: &str = "catalog.whole";

/// With fewer free bytes than this, a member may be unable to save its catalog.
const SAVE_BYTES: u64 = 4 * FILE_BYTES_MAX as u64;

/// A running collection. Files that are used while it runs are not deleted.
struct Collection {
    storage: Arc<Storage>,
    _collecting: OwnedMutexGuard<()>,
}

impl Drop for Collection {
    fn drop(&mut self) {
        self.storage.store.set_collecting(false);
    }
}

/// Compares the files of the store with those that are in use.
struct Marks<'a> {
    storage: &'a Storage,
    files: Vec<ChunkId>,
    /// For each entry of `files`, whether the file is in use.
    is_used: Vec<bool>,
    damaged: BTreeSet<ChunkId>,
    /// The pages that were read, each with the number of its files that are lacking.
    pages: BTreeMap<ChunkId, u64>,
    lacking: BTreeSet<ChunkId>,
    /// Whether all files in use are known. If not, no file is deleted.
    is_complete: bool,
}

impl Marks<'_> {
    /// Marks files as used, and returns how many of them are lacking.
    fn mark_files(&mut self, files: impl IntoIterator<Item = ChunkId>) -> u64 {
        let mut count = 0;
        for file in files {
            let is_missing = match self.files.binary_search(&file) {
                Ok(position) => {
                    self.is_used[position] = true;
                    false
                }
                // Check the disk too: the file may have been stored since the files were listed.
                Err(_) => self.storage.runtime.disk.stat(&self.storage.store.path(file)).is_err(),
            };
            if is_missing || self.damaged.contains(&file) {
                count += 1;
                if self.lacking.len() < LACKING_MAX {
                    self.lacking.insert(file);
                }
            }
        }
        count
    }

    /// Marks the files of a root as used, and returns how many of them are lacking. Blocks.
    fn mark_root(&mut self, root: &Root) -> Result<u64, Error> {
        let mut count = 0;
        for (_, id) in root.pages.iter().copied() {
            if !self.pages.contains_key(&id) {
                let files = match self.storage.store.read_page(id) {
                    Ok(page) => page.files().collect(),
                    // Without the page, nothing may be deleted: any file may be one of its chunks.
                    Err(ReadError::Lacking(_)) => {
                        self.is_complete = false;
                        self.damaged.insert(id);
                        Vec::new()
                    }
                    Err(ReadError::Other(error)) => return Err(error),
                };
                let lacking = self.mark_files(files.into_iter().chain([id]));
                self.pages.insert(id, lacking);
            }
            count += self.pages[&id];
        }
        Ok(count)
    }
}

impl Storage {
    /// Deletes the files and logs that nothing uses, and returns files that are in use but missing or damaged.
    pub(crate) async fn collect(self: &Arc<Self>) -> Result<Vec<ChunkId>, Error> {
        let collection =
            Collection { _collecting: self.collecting.clone().lock_owned().await, storage: self.clone() };
        let mark = move || {
            collection.storage.store.set_collecting(true);
            collection.storage.find_unused().map(|found| (collection, found))
        };
        let (collection, (unused, lacking)) = self.runtime.blocking("volumes-collect", mark).await??;
        // Save the catalog first: after a power cut, a member must not return to a catalog whose files it has deleted.
        let saved = match self.replicas() {
            Some(replicas) => replicas.save_state().await,
            None => Ok(()),
        };
        let sweep = move || {
            let storage = collection.storage.clone();
            // If saving failed, delete files only if the disk is full, because the member cannot continue otherwise.
            // That is safe, because a quorum has the newer files that replace the deleted ones.
            if let Err(error) = saved
                && storage.runtime.budget.available(Priority::Compaction) >= SAVE_BYTES
            {
                tracing::debug!(%error, "unused chunks of volumes stay until their catalog is saved");
                return Ok(());
            }
            unused.into_iter().try_for_each(|file| storage.store.delete(file))?;
            drop(collection);
            storage.collect_logs()
        };
        self.runtime.blocking("volumes-collect", sweep).await??;
        Ok(lacking)
    }

    /// The files that are surely unused, and those that are lacking. Blocks.
    fn find_unused(&self) -> Result<(Vec<ChunkId>, Vec<ChunkId>), Error> {
        let files = self.store.list()?;
        let (is_complete, new_roots, volumes, staged, pinned) = {
            let state = self.state.borrow();
            let volumes = state.catalog().volumes.values().map(|entry| {
                (CatalogEntry::new(entry.volume.clone(), entry.base.root.clone()), entry.tail.files())
            });
            let staged: Vec<Root> = state.catalog().staged.values().map(|(root, _)| root.clone()).collect();
            (
                self.is_current_in(&state),
                state.new_roots,
                volumes.collect::<Vec<_>>(),
                staged,
                self.store.pinned(),
            )
        };
        let mut marks = Marks {
            storage: self,
            is_used: vec![false; files.len()],
            files,
            damaged: self.store.damaged(),
            pages: BTreeMap::new(),
            lacking: BTreeSet::new(),
            is_complete,
        };
        let mut by_volume = BTreeMap::new();
        let mut roots = Vec::new();
        for (entry, tail) in volumes {
            let lacking_in_root = marks.mark_root(&entry.base.root)?;
            let count = lacking_in_root + marks.mark_files(tail);
            if count > 0 {
                by_volume.insert(entry.volume.name.clone(), count);
            }
            let is_whole = lacking_in_root == 0;
            roots.push((entry, is_whole));
        }
        for root in &staged {
            marks.mark_root(root)?;
        }
        // Take the lacking files before the pins are marked: a pin may name a file that is not written yet.
        let lacking = std::mem::take(&mut marks.lacking);
        for Pinned { root, files } in pinned {
            marks.mark_root(&root)?;
            marks.mark_files(files);
        }
        if is_complete && self.replicas().is_some() {
            self.keep_whole_roots(roots, &mut marks)?;
        }
        *self.lacking.lock() = Lacking { by_volume, new_roots };
        let unused =
            marks.files.iter().zip(&marks.is_used).filter(|(_, is_used)| marks.is_complete && !**is_used);
        Ok((unused.map(|(file, _)| *file).collect(), lacking.into_iter().collect()))
    }

    /// Records the current roots whose files are all here. For each other volume, keeps the files of its last whole
    /// root, unless the disk needs their space. Blocks.
    fn keep_whole_roots(&self, roots: Vec<(CatalogEntry, bool)>, marks: &mut Marks<'_>) -> Result<(), Error> {
        let before = self.whole_roots();
        let mut whole = Catalog::default();
        let has_room = self.runtime.budget.available(Priority::Volume) > 0;
        for (current, is_whole) in roots {
            if is_whole {
                whole.volumes.insert(current.volume.name.clone(), current);
                continue;
            }
            let Some(earlier) = before.volumes.get(&current.volume.name) else { continue };
            if !has_room || earlier.volume.id != current.volume.id {
                continue;
            }
            // Restore `is_complete` afterwards, because a lost page of an earlier root must not stop the collection.
            let is_complete = marks.is_complete;
            let lacking = marks.mark_root(&earlier.base.root)?;
            marks.is_complete = is_complete;
            if lacking == 0 {
                whole.volumes.insert(earlier.volume.name.clone(), earlier.clone());
            }
        }
        if whole.encode() == before.encode() {
            return Ok(());
        }
        let file = catalog_file(self.settings.directory.join(WHOLE_FILE)).creating_directory();
        let written = self.store.sync().and_then(|()| file.save(&*self.runtime.disk, &whole));
        // Ignore a failed write on a full disk, because the collection must go on.
        if has_room {
            written?;
        }
        Ok(())
    }

    /// Reads the catalog in `WHOLE_FILE`. Blocks.
    fn whole_roots(&self) -> Catalog {
        // Treat a damaged file as empty: it will be written again.
        let read = catalog_file(self.settings.directory.join(WHOLE_FILE)).load(&*self.runtime.disk);
        read.ok().flatten().unwrap_or_default()
    }

    /// Returns the last whole root of a volume, and a pin for its files. Returns `None` unless that root is earlier
    /// than the root of `current`.
    pub(crate) async fn earlier_whole_root(self: &Arc<Self>, current: &CatalogEntry) -> Option<(Root, Pin)> {
        self.replicas()?;
        let this = self.clone();
        let _collecting = self.collecting.lock().await;
        let mut whole = self.runtime.blocking("volumes-read", move || this.whole_roots()).await.ok()?;
        let CatalogEntry { volume, base, .. } = whole.volumes.remove(&current.volume.name)?;
        let is_earlier =
            volume.id == current.volume.id && base.root != current.base.root && !base.root.pages.is_empty();
        is_earlier.then(|| (base.root.clone(), self.store.pin(base.root, Vec::new())))
    }

    /// Removes the log directories that belong to no lease and are not locked. Blocks.
    fn collect_logs(&self) -> Result<(), Error> {
        let disk = &*self.runtime.disk;
        // List the directories before reading the catalog: a lease is in the catalog before its directory exists.
        let directories = directories_in(disk, &self.logs())?;
        let leased: BTreeSet<String> = {
            let state = self.state.borrow();
            if !self.is_current_in(&state) {
                return Ok(());
            }
            state.catalog().volumes.values().filter_map(LeaseFile::of).map(|file| file.directory()).collect()
        };
        for name in directories.iter().filter(|name| !leased.contains(*name)) {
            let directory = self.logs().join(name);
            if let Some(_locked) = lock_directory(disk, &directory)? {
                remove_tree(disk, &directory)?;
            }
        }
        Ok(())
    }
}
