//! Backups of volumes. The node freezes them into a directory, with links to their chunks. That directory, a backup
//! and a restored node all have the same layout: a catalog without leases, and a chunk store.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use dockless_oci::RepositoryName;
use dockless_registry::{FrozenVolumes, VolumeStorage};
use dockless_runtime::Disk;
use dockless_runtime::disk::{
    create_dir_durable, link_file, remove_durable, remove_tree, write_file_durable,
};

use crate::catalog::{Catalog, Entry};
use crate::chunk::{ChunkId, Root};
use crate::engine::Engine;
use crate::error::Error;
use crate::lease_file::directories_in;
use crate::name::VolumeName;
use crate::storage::{CATALOG_FILE, read_catalog};
use crate::store::{ReadError, Store};

/// The frozen states, each named by its time.
const BACKUPS: &str = "backups";

/// A frozen state that is older than this was left by a backup that was interrupted.
const FROZEN_MAX_MS: u64 = 24 * 3_600_000;

/// In a backup: the catalog of the last complete one, while later ones have left something out.
const PREVIOUS_FILE: &str = "catalog.previous";

#[async_trait]
impl VolumeStorage for Engine {
    fn sizes(&self) -> Vec<(RepositoryName, u64)> {
        let state = self.storage.state.borrow();
        state.catalog().volumes.iter().map(|(name, entry)| (name.repository(), entry.volume.size)).collect()
    }

    fn problems(&self) -> Vec<String> {
        let storage = &self.storage;
        let stuck = storage.devices().into_iter().filter_map(|device| Some((device.backlog().1?, device)));
        let mut problems: Vec<_> = stuck
            .map(|(why, device)| {
                format!("the log of the volume {} is not compacted: {why}", device.fence.name)
            })
            .collect();
        let (lacking, damaged) = (storage.counters.lacking_files.get(), storage.store.damaged().len());
        // A member lacks files all the time, until it has copied them.
        if damaged > 0 || lacking > 0 && storage.replicas().is_none() {
            problems.push(format!(
                "{} chunks of volumes are missing or damaged: `dockless fsck` names the volumes; restore a snapshot or a backup of them",
                lacking.max(damaged as i64)
            ));
        }
        problems
    }

    async fn freeze_all(&self) -> Result<FrozenVolumes, dockless_registry::Error> {
        self.freeze_for_backup()
            .await
            .map_err(|error| dockless_registry::Error::Unavailable(error.to_string()))
    }
}

impl Engine {
    async fn freeze_for_backup(&self) -> Result<FrozenVolumes, Error> {
        let (storage, runtime) = (&self.storage, &self.storage.runtime);
        // A member without a quorum is backed up as it is.
        let _ = storage.catch_up().await;
        let live = storage.state.borrow().catalog().clone();
        if live.volumes.is_empty() && live.signers.is_empty() {
            return Ok(FrozenVolumes::default());
        }
        let (backups, now_ms) = (storage.settings.directory.join(BACKUPS), runtime.clock.unix_ms());
        let unique = dockless_runtime::entropy::hex_id(&*runtime.entropy, 4);
        let directory = backups.join(format!("{now_ms}-{unique}"));
        let frozen = Arc::new(Store::new(runtime.disk.clone(), &directory));
        let (mut catalog, mut left_out) = (Catalog::default(), Vec::new());
        catalog.signers = live.signers;
        for name in live.volumes.into_keys() {
            match self.link_volume(&name, &frozen).await {
                Ok(entry) => drop(catalog.volumes.insert(name, entry)),
                Err(Error::Unknown(_)) => {}
                Err(error) => left_out.push((format!("the volume {name}"), error.to_string())),
            }
        }
        let (disk, place) = (runtime.disk.clone(), directory.clone());
        let finish = move || {
            create_dir_durable(&*disk, &place)?;
            write_file_durable(&*disk, &place.join(CATALOG_FILE), &catalog.encode(), true)?;
            let is_old = |name: &String| {
                name.split('-')
                    .next()
                    .and_then(|ms| ms.parse().ok())
                    .is_some_and(|ms: u64| ms + FROZEN_MAX_MS < now_ms)
            };
            directories_in(&*disk, &backups)?
                .into_iter()
                .filter(is_old)
                .try_for_each(|old| remove_tree(&*disk, &backups.join(old)))
        };
        runtime.blocking("volumes-backup", finish).await??;
        Ok(FrozenVolumes { directory: Some(directory), left_out })
    }

    /// Freezes a volume, and links its files into another store.
    async fn link_volume(&self, name: &VolumeName, frozen: &Arc<Store>) -> Result<Entry, Error> {
        let (entry, root, _pins) = self.freeze(name).await?;
        for (_, id) in root.pages.iter().copied() {
            let page = self.storage.with_files(move |store| store.page(id)).await?;
            for file in page.chunks().chain([id]) {
                let frozen = frozen.clone();
                let link = move |store: &Store| {
                    frozen.create_shard(file)?;
                    match store.has(file).then(|| link_file(&store.path(file), &frozen.path(file))) {
                        None => Err(ReadError::Lacking(file)),
                        // A file system without hard links.
                        Some(Err(error)) if error.kind() != ErrorKind::AlreadyExists => {
                            Ok(frozen.put(file, &store.get(file)?)?)
                        }
                        Some(_) => Ok(()),
                    }
                };
                self.storage.with_files(link).await?;
            }
        }
        Ok(Entry::new(entry.volume, root))
    }
}

/// The result of [`copy`].
#[derive(Debug, Default)]
pub struct Copied {
    /// The number of volumes in the copy.
    pub volumes: u64,
    /// The bytes of their chunks.
    pub bytes: u64,
    /// The bytes that the destination did not have.
    pub copied_bytes: u64,
    /// The files that could not be read, and why.
    pub left_out: Vec<(String, String)>,
}

/// A directory of volumes that is copied.
#[derive(Debug)]
pub struct Origin {
    /// The directory. It need not exist.
    pub directory: PathBuf,
    /// Copy the last complete state of a backup.
    pub previous: bool,
}

/// Copies frozen volumes to a backup, or those of a backup to a new node. Nothing is removed, and the new catalog takes
/// effect last. With `quick`, files that `to` has are not verified. Blocks.
///
/// # Errors
/// If the catalog cannot be read, or `to` cannot be written.
pub fn copy(disk: &Arc<dyn Disk>, from: Option<&Origin>, to: &Path, quick: bool) -> Result<Copied, Error> {
    let read = |from: &Origin| {
        let previous =
            from.previous.then(|| read_catalog(&**disk, &from.directory.join(PREVIOUS_FILE))).transpose()?;
        previous.flatten().map_or_else(
            || read_catalog(&**disk, &from.directory.join(CATALOG_FILE)),
            |catalog| Ok(Some(catalog)),
        )
    };
    let (catalog, mut copied) = (from.map(read).transpose()?.flatten(), Copied::default());
    if catalog.is_none() && disk.stat(to).is_err() {
        return Ok(copied);
    }
    let catalog = catalog.unwrap_or_default();
    let source = Store::new(disk.clone(), from.map_or(to, |from| &from.directory));
    let target = Store::new(disk.clone(), to);
    target.list(true)?;
    for (name, entry) in &catalog.volumes {
        let mut copy_file = |file: ChunkId| -> io::Result<()> {
            if target.has(file) && (quick || target.get(file).is_ok()) {
                return Ok(());
            }
            match source.get(file) {
                Ok(bytes) => {
                    copied.copied_bytes += bytes.len() as u64;
                    target.put(file, &bytes)?;
                }
                Err(error) => {
                    let why = if let ReadError::Other(error) = error {
                        error.to_string()
                    } else {
                        "it is missing or damaged".to_owned()
                    };
                    copied.left_out.push((format!("the chunk {file} of the volume {name}"), why));
                }
            }
            Ok(())
        };
        for (_, id) in &entry.base.root.pages {
            copy_file(*id)?;
            if let Ok(page) = target.read_page(*id) {
                page.chunks().try_for_each(&mut copy_file)?;
            }
        }
        copied.volumes += 1;
        copied.bytes += entry.base.root.used;
    }
    target.sync()?;
    create_dir_durable(&**disk, to)?;
    let (path, previous) = (to.join(CATALOG_FILE), to.join(PREVIOUS_FILE));
    if let (Ok(Some(earlier)), Err(_)) = (read_catalog(&**disk, &path), disk.stat(&previous)) {
        write_file_durable(&**disk, &previous, &earlier.encode(), true)?;
    }
    write_file_durable(&**disk, &path, &catalog.encode(), true)?;
    Ok(copied)
}

/// Whether a backup has kept the volumes of an earlier state. Blocks.
#[must_use]
pub fn has_previous(disk: &dyn Disk, backup: &Path) -> bool {
    disk.stat(&backup.join(PREVIOUS_FILE)).is_ok()
}

/// Removes from a backup what its catalog does not need. Unless the backup `is_complete`, the last complete one stays.
/// Blocks.
///
/// # Errors
/// If the disk fails.
pub fn remove_earlier(disk: &Arc<dyn Disk>, backup: &Path, is_complete: bool) -> Result<(), Error> {
    if disk.stat(backup).is_err() {
        return Ok(());
    }
    if is_complete {
        remove_durable(&**disk, &backup.join(PREVIOUS_FILE))?;
    }
    let (store, mut used) = (Store::new(disk.clone(), backup), BTreeSet::new());
    for name in [CATALOG_FILE, PREVIOUS_FILE] {
        let references = read_catalog(&**disk, &backup.join(name))?.unwrap_or_default().references();
        for (_, id) in references.into_iter().flat_map(|(_, Root { pages, .. }, _)| pages) {
            // Any file may be one of its chunks.
            let Ok(page) = store.read_page(id) else { return Ok(()) };
            used.extend(page.chunks().chain([id]));
        }
    }
    store.set_collecting(true);
    Ok(store
        .list(true)?
        .into_iter()
        .filter(|file| !used.contains(file))
        .try_for_each(|file| store.delete(file))?)
}
