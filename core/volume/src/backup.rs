//! Backups of volumes.
//!
//! The node *freezes* its volumes: it writes their current state into a directory, with hard links to their chunks.
//! That directory, a backup and a restored node all have the same layout: a catalog (the list of volumes) and a chunk
//! store. Such a catalog has no leases, which are the rights of nodes to write volumes.
//!
//! The content of a volume is a tree: a *root* lists *pages*, and each page lists the *chunks* that hold the blocks.
//! Pages and chunks are files in the chunk store. A *pin* protects files from garbage collection. A *member* is a node
//! of a cluster.

mod loan;

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_registry::{FrozenVolumes, VolumeSize, VolumeStorage};
use dockless_runtime::disk::{create_dir_durable, link_file, remove_durable, remove_tree};
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{Disk, DiskFile, Runtime, Worker, async_trait};

pub use self::loan::{Borrowed, Lender};
use crate::catalog::{Catalog, CatalogEntry};
use crate::chunk::{ChunkId, Root};
use crate::engine::Engine;
use crate::error::Error;
use crate::lease_file::{directories_in, lock_directory};
use crate::name::VolumeName;
use crate::storage::{CATALOG_FILE, Need, Storage, catalog_file};
use crate::store::{ReadError, Store};

/// The directory of the frozen states. The subdirectory of each state is locked while it is made or copied.
const BACKUPS: &str = "backups";

/// The interval between checks for abandoned frozen states. A state that is unlocked at two consecutive checks was left
/// behind by an interrupted backup.
const ABANDONED_AFTER: Duration = Duration::from_secs(10);

/// A backup stops asking other members for the files of a volume after this many failures, each of which takes time.
const FETCH_FAILURES_MAX: usize = 3;

/// The maximum number of volumes that a warning names.
const NAMES_MAX: usize = 5;

/// The file in a backup that keeps the catalog of the last complete run. The file is kept until another run is
/// complete.
const PREVIOUS_FILE: &str = "catalog.previous";

#[async_trait]
impl VolumeStorage for Engine {
    fn sizes(&self) -> Vec<VolumeSize> {
        // Exports are the snapshots that are being made. They may use more space than the catalog shows.
        let exports: Vec<_> = self.exports.lock().iter().filter_map(Weak::upgrade).collect();
        let size = |(name, entry): (&VolumeName, &CatalogEntry)| VolumeSize {
            name: name.to_string(),
            repository: name.repository(),
            size: entry.volume.size,
            used: exports
                .iter()
                .filter(|export| export.volume == *name)
                .map(|export| export.used)
                .fold(entry.base.root.used, u64::max),
        };
        self.storage.state.borrow().catalog().volumes.iter().map(size).collect()
    }

    fn problems(&self) -> Vec<String> {
        let storage = &self.storage;
        let mut problems = Vec::new();
        for device in self.devices.all() {
            if let Some(why) = device.log_status().problem {
                problems.push(format!("the log of the volume {} is not compacted: {why}", device.fence.name));
            }
        }
        let (lacking, damaged) =
            (storage.lacking.lock().by_volume.clone(), storage.store.damaged().len() as u64);
        let count = lacking.values().sum::<u64>().max(damaged);
        let mut names: Vec<_> = lacking.keys().take(NAMES_MAX).map(VolumeName::as_str).collect();
        if lacking.len() > NAMES_MAX {
            names.push("and others");
        }
        let names = if names.is_empty() { String::new() } else { format!(" ({})", names.join(", ")) };
        let fix = match storage.replicas() {
            Some(_) => "this member copies them from the others, and needs them until then",
            None => "`dockless fsck` names the files; restore a snapshot or a backup",
        };
        if count > 0 {
            problems.push(format!("{count} chunks of volumes{names} are missing or damaged: {fix}"));
        }
        problems
    }

    async fn freeze_all(&self) -> Result<FrozenVolumes, dockless_registry::Error> {
        self.freeze_for_backup()
            .await
            .map_err(|error| dockless_registry::Error::Unavailable(error.to_string()))
    }

    async fn lend(
        &self,
        borrower: &str,
        name: &str,
        part: &str,
    ) -> Result<Vec<u8>, dockless_registry::Error> {
        let lent = self.answer_borrower(borrower, name, part).await;
        lent.map_err(|error| dockless_registry::Error::Unavailable(error.to_string()))
    }
}

impl Engine {
    async fn freeze_for_backup(&self) -> Result<FrozenVolumes, Error> {
        let storage = &self.storage;
        let runtime = &self.storage.runtime;
        let mut result = FrozenVolumes::default();
        // Without a quorum, this member cannot catch up with the cluster, so the backup has the state that it knows.
        let has_quorum = storage.catch_up().await.is_ok();
        let live = storage.state.borrow().catalog().clone();
        if !has_quorum
            && (!live.volumes.is_empty() || storage.replicas().is_some_and(|replicas| replicas.has_catalog()))
        {
            let why = "this member has no quorum, so it cannot tell whether there are any that it lacks";
            result.left_out.push(("the latest changes of volumes".to_owned(), why.to_owned()));
        } else if live.volumes.is_empty() && live.signers.is_empty() {
            // There is nothing to back up: neither volumes nor trusted keys of snapshot signers.
            return Ok(result);
        }
        let directory = storage.settings.directory.join(BACKUPS).join(hex_id(&*runtime.entropy, 8));
        let disk = runtime.disk.clone();
        let job_directory = directory.clone();
        let begin =
            move || disk.create_dir_all(&job_directory).and_then(|()| lock_directory(&*disk, &job_directory));
        let locked = runtime.blocking("volumes-backup", begin).await??;
        result.lock =
            Some(locked.ok_or_else(|| Error::Unavailable("the node is busy: try again".to_owned()))?);
        let frozen = Arc::new(Store::new(runtime.disk.clone(), &directory));
        let mut catalog = Catalog { signers: live.signers, ..Catalog::default() };
        for name in live.volumes.into_keys() {
            match self.link_volume(&name, &frozen, &mut result.left_out).await {
                Ok(entry) => {
                    catalog.volumes.insert(name, entry);
                }
                // The volume was removed in the meantime.
                Err(Error::Unknown(_)) => {}
                Err(error) => result.left_out.push((format!("the volume {name}"), error.to_string())),
            }
        }
        catalog_file(directory.join(CATALOG_FILE)).save_async(runtime, &catalog).await?;
        Ok(FrozenVolumes { directory: Some(directory), ..result })
    }

    /// Freezes a volume, and links its files into the store `frozen`. Missing files are skipped: [`copy`] reports them,
    /// unless an earlier backup has them.
    async fn link_volume(
        &self,
        name: &VolumeName,
        frozen: &Arc<Store>,
        left_out: &mut Vec<(String, String)>,
    ) -> Result<CatalogEntry, Error> {
        let storage = &self.storage;
        let (entry, root, _pins) = match self.freeze(name).await {
            Ok((entry, root, pins)) => (entry, root, Vec::from(pins)),
            // Fall back to the last checkpoint, which is the root in the catalog. That is also a state that a power cut
            // could have left.
            Err(error) => {
                let (entry, pin) = storage.pinned_entry(name)?;
                left_out.push((format!("the latest writes of the volume {name}"), error.to_string()));
                let root = entry.base.root.clone();
                (entry, root, vec![pin])
            }
        };
        // If files of this root are missing, fall back to the last root whose files were all on this member.
        if !self.link_root(&root, frozen).await?
            && let Some((earlier, _pin)) = storage.earlier_whole_root(&entry).await
            && self.link_root(&earlier, frozen).await?
        {
            let why = "this member has not copied them, so the backup has an earlier state";
            left_out.push((format!("the latest chunks of the volume {name}"), why.to_owned()));
            return Ok(CatalogEntry::new(entry.volume, earlier));
        }
        Ok(CatalogEntry::new(entry.volume, root))
    }

    /// Links the files of a pinned root into `frozen`, and fetches missing files first. Returns whether all files were
    /// available.
    async fn link_root(&self, root: &Root, frozen: &Arc<Store>) -> Result<bool, Error> {
        let storage = &self.storage;
        let mut failures = 0;
        for (_, id) in root.pages.iter().copied() {
            let page = storage.with_files(move |store| store.page(id)).await.unwrap_or_default();
            for file in page.files().chain([id]).collect::<Vec<_>>() {
                if failures < FETCH_FAILURES_MAX && storage.obtain(file, Need::Read).await.is_err() {
                    failures += 1;
                }
                let frozen = frozen.clone();
                let link = move |store: &Store| {
                    frozen.create_shard(file)?;
                    match link_file(&store.path(file), &frozen.path(file)).map_err(|error| error.kind()) {
                        Ok(()) | Err(ErrorKind::AlreadyExists | ErrorKind::NotFound) => Ok(()),
                        // Copy the file instead: the file system may have no hard links.
                        Err(_) => Ok(store.get(file).map_or(Ok(()), |bytes| frozen.put(file, &bytes))?),
                    }
                };
                storage.with_files(link).await?;
            }
        }
        Ok(failures == 0)
    }
}

impl Storage {
    /// Removes the frozen states of interrupted backups, whose links would keep replaced chunks on the disk.
    pub(crate) async fn keep_removing_abandoned(self: Arc<Self>) {
        let mut unlocked = Vec::new();
        let mut worker =
            Worker::every(&self.runtime, "cleaning up after backups of volumes", ABANDONED_AFTER)
                .first_after(ABANDONED_AFTER);
        while worker.next_round().await {
            let disk = self.runtime.disk.clone();
            let backups = self.settings.directory.join(BACKUPS);
            let remove_abandoned = move || {
                let mut now_unlocked = Vec::new();
                for directory in directories_in(&*disk, &backups)?.into_iter().map(|name| backups.join(name))
                {
                    match lock_directory(&*disk, &directory)? {
                        Some(_locked) if unlocked.contains(&directory) => remove_tree(&*disk, &directory)?,
                        Some(_) => now_unlocked.push(directory),
                        None => {}
                    }
                }
                Ok::<_, io::Error>(now_unlocked)
            };
            let Ok(outcome) = self.runtime.blocking("volumes-backup", remove_abandoned).await else { return };
            worker.record(&outcome);
            unlocked = outcome.unwrap_or_default();
        }
    }
}

/// Locks the directory of a frozen state, so that the node does not remove it. Dropping the result unlocks it.
///
/// # Errors
/// If the frozen volumes are gone, or stay locked.
pub async fn hold_frozen(runtime: &Runtime, directory: &Path) -> Result<Arc<dyn DiskFile>, Error> {
    /// The pause between attempts: the node holds the lock for a moment when it checks for abandoned states.
    const RETRY_AFTER: Duration = Duration::from_millis(20);
    let until = runtime.clock.monotonic() + ABANDONED_AFTER;
    loop {
        let disk = runtime.disk.clone();
        let job_directory = directory.to_owned();
        let try_lock = move || {
            let locked = lock_directory(&*disk, &job_directory)?;
            disk.stat(&job_directory.join(CATALOG_FILE)).map(|_| locked)
        };
        let why = match runtime.blocking("volumes-backup", try_lock).await? {
            Ok(Some(locked)) => return Ok(locked),
            Ok(None) if runtime.clock.monotonic() < until => {
                runtime.clock.sleep(RETRY_AFTER).await;
                continue;
            }
            Ok(None) => "it is locked".to_owned(),
            Err(error) => error.to_string(),
        };
        return Err(Error::Failed(format!(
            "cannot use the volumes in `{}` ({why}): run the command again",
            directory.display()
        )));
    }
}

/// The result of [`copy`].
#[derive(Debug, Default)]
pub struct Copied {
    /// The number of volumes in the copy.
    pub volumes: u64,
    /// The bytes of their chunks.
    pub bytes: u64,
    /// The bytes that were copied because the destination did not have them.
    pub copied_bytes: u64,
    /// The volumes of other members that have another name in the copy: what they are, and that name.
    pub renamed: Vec<(String, String)>,
    /// The files that could not be read, and why.
    pub left_out: Vec<(String, String)>,
}

/// A directory of volumes that is copied.
#[derive(Debug)]
pub struct Origin {
    /// The directory. It need not exist.
    pub directory: PathBuf,
    /// Which of its states is copied.
    pub state: State,
}

/// A state of the volumes in a directory. All states share the chunks of that directory.
#[derive(Clone, Debug)]
pub enum State {
    /// The current state. Only a backup has other states.
    Newest,
    /// The last complete state of a backup.
    Previous,
    /// The state that [`keep_state`] has written to this directory.
    Kept(PathBuf),
}

impl Origin {
    fn catalog(&self, disk: &dyn Disk) -> Result<Option<Catalog>, Error> {
        let newest = || catalog_file(self.directory.join(CATALOG_FILE)).load(disk);
        Ok(match &self.state {
            State::Newest => newest()?,
            State::Previous => match catalog_file(self.directory.join(PREVIOUS_FILE)).load(disk)? {
                Some(previous) => Some(previous),
                None => newest()?,
            },
            State::Kept(directory) => catalog_file(directory.join(CATALOG_FILE)).load(disk)?,
        })
    }
}

/// Writes the catalog of `from`, but not its chunks, to the directory `to`. Blocks.
///
/// # Errors
/// If the catalog cannot be read or written.
pub fn keep_state(disk: &dyn Disk, from: &Origin, to: &Path) -> Result<(), Error> {
    let Some(catalog) = from.catalog(disk)? else { return Ok(()) };
    create_dir_durable(disk, to)?;
    Ok(catalog_file(to.join(CATALOG_FILE)).save(disk, &catalog)?)
}

/// Copies frozen volumes to a backup, or the volumes of a backup to a new node. Blocks.
///
/// No chunk is removed, and the catalog is replaced last. With `quick`, the chunks that `to` already has are not
/// verified. `from` is `None` if there are no volumes to copy.
///
/// # Errors
/// If the catalog cannot be read, or `to` cannot be written.
pub fn copy(disk: &Arc<dyn Disk>, from: Option<&Origin>, to: &Path, quick: bool) -> Result<Copied, Error> {
    copy_with(disk, from, &Borrowed::default(), to, quick)
}

/// Like [`copy`], and adds the volumes of other members to the catalog. `to` has their chunks already.
///
/// # Errors
/// As [`copy`].
pub fn copy_with(
    disk: &Arc<dyn Disk>,
    from: Option<&Origin>,
    borrowed: &Borrowed,
    to: &Path,
    quick: bool,
) -> Result<Copied, Error> {
    let catalog = match from {
        Some(origin) => origin.catalog(&**disk)?,
        None => None,
    };
    let mut copied = Copied::default();
    if catalog.is_none() && borrowed.is_empty() && disk.stat(to).is_err() {
        return Ok(copied);
    }
    let mut catalog = catalog.unwrap_or_default();
    // Without `from` the catalog is empty, so `source` is never read and `to` is only a placeholder.
    let source = Store::new(disk.clone(), from.map_or(to, |from| &from.directory));
    let target = Store::new(disk.clone(), to);
    target.remove_unfinished_and_list()?;
    for (name, entry) in &catalog.volumes {
        let mut copy_file = |file: ChunkId, quick: bool| -> io::Result<()> {
            if target.has(file) && (quick || target.get(file).is_ok()) {
                return Ok(());
            }
            match source.get(file) {
                Ok(bytes) => {
                    copied.copied_bytes += bytes.len() as u64;
                    target.put(file, &bytes)?;
                }
                Err(error) => {
                    let why = match error {
                        ReadError::Other(error) => error.to_string(),
                        ReadError::Lacking(_) => "it is missing or damaged".to_owned(),
                    };
                    copied.left_out.push((format!("the chunk {file} of the volume {name}"), why));
                }
            }
            Ok(())
        };
        for (_, id) in &entry.base.root.pages {
            // Always verify a page: if it were damaged, all the chunks that it lists would be skipped.
            copy_file(*id, false)?;
            match target.read_page(*id) {
                Ok(page) => page.files().try_for_each(|file| copy_file(file, quick))?,
                Err(ReadError::Lacking(_)) => {}
                Err(ReadError::Other(error)) => return Err(error),
            }
        }
        copied.volumes += 1;
        copied.bytes += entry.base.root.used;
    }

    borrowed.add_to(&mut catalog, &mut copied);

    // Replace the catalog. The old catalog becomes the previous state, unless a previous state already exists.
    target.sync()?;
    create_dir_durable(&**disk, to)?;
    let newest = catalog_file(to.join(CATALOG_FILE));
    let previous = catalog_file(to.join(PREVIOUS_FILE));
    if let (Ok(Some(earlier)), Err(_)) = (newest.load(&**disk), disk.stat(previous.path())) {
        previous.save(&**disk, &earlier)?;
    }
    newest.save(&**disk, &catalog)?;
    Ok(copied)
}

/// Whether a backup has kept the volumes of an earlier state. Blocks.
#[must_use]
pub fn has_previous(disk: &dyn Disk, backup: &Path) -> bool {
    disk.stat(&backup.join(PREVIOUS_FILE)).is_ok()
}

/// Removes the unused files of a backup. A file is in use if the backup's catalog needs it, or a state that
/// [`keep_state`] wrote to one of the `kept` directories. Blocks.
///
/// If `is_complete` is false, the latest run left something out, so the last complete state is kept too.
pub fn remove_earlier(
    disk: &Arc<dyn Disk>,
    backup: &Path,
    is_complete: bool,
    kept: &[PathBuf],
) -> Result<(), Error> {
    if disk.stat(backup).is_err() {
        return Ok(());
    }
    if is_complete {
        remove_durable(&**disk, &backup.join(PREVIOUS_FILE))?;
    }
    let store = Store::new(disk.clone(), backup);
    let mut used = BTreeSet::new();
    let own = [CATALOG_FILE, PREVIOUS_FILE].map(|name| backup.join(name));
    for catalog in kept.iter().map(|directory| directory.join(CATALOG_FILE)).chain(own) {
        let references = catalog_file(catalog).load(&**disk)?.unwrap_or_default().references();
        for (_, id) in references.into_iter().flat_map(|(_, Root { pages, .. }, _)| pages) {
            // Delete nothing if a page is unreadable: any file may be one of its chunks.
            let Ok(page) = store.read_page(id) else { return Ok(()) };
            used.extend(page.files().chain([id]));
        }
    }
    store.set_collecting(true);
    for file in store.remove_unfinished_and_list()? {
        if !used.contains(&file) {
            store.delete(file)?;
        }
    }
    Ok(())
}
