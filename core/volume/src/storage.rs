//! The state that all parts of the engine share: the catalog (all volumes and their leases) and the chunk store (their
//! data files). Both belong either to this node alone or to its cluster.
//!
//! A *lease* is the right of one node to write a volume. A *root* lists the compacted files of a volume, in *pages*. A
//! *pin* protects files from garbage collection.
//!
//! The directory of volumes has this layout:
//!
//! ```text
//! node.key          the key that identifies this node and signs its snapshots
//! machine           a hash of the id of the machine on which that key was last used
//! catalog           the catalog, unless the node is in a cluster
//! catalog.whole     on a member, the last roots of which it had all files
//! chunks/           the chunk store
//! logs/ID-TOKEN/    the log of a lease
//! backups/          states that a backup is copying
//! ```

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use dockless_runtime::disk::create_dir_durable;
use dockless_runtime::metric::{Counter, Histogram, exponential_buckets};
use dockless_runtime::{Priority, Runtime, StateFile};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::catalog::{Catalog, CatalogEntry, Command, Fence, Outcome, Refusal, VOLUMES_MAX};
use crate::chunk::{ChunkId, FILE_BYTES_MAX, Root};
use crate::envelope;
use crate::error::Error;
use crate::name::VolumeName;
use crate::replicas::Replicas;
use crate::settings::Settings;
use crate::signature::Key;
use crate::store::{Pin, ReadError, Store};
use crate::volume::{LABEL_BYTES_MAX, Node};

pub(crate) const CATALOG_FILE: &str = "catalog";
pub(crate) const LOGS: &str = "logs";

/// The size limit of a catalog: enough for the maximum number of volumes, with the longest labels and petabytes of
/// data.
pub(crate) const CATALOG_BYTES_MAX: usize = 256 << 20;

/// The number of chunks that one job reads, writes or fetches at the same time. Each takes up to 2 MiB of memory.
pub(crate) const CHUNKS_AT_ONCE: usize = 4;

/// The number of files that one request asks the members to fetch. They have to finish within the time limit of that
/// request.
const SPREAD_AT_ONCE: usize = 32;

/// The maximum number of times that one read fetches the same file.
const FETCHES_MAX: usize = 3;

/// Why a file is fetched.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// A volume is being read or compacted, which may use the reserve of the disk.
    Read,
    /// This member needs its own replica of the file.
    Copy,
}

/// The catalog of this node and the catalog of its cluster.
#[derive(Default)]
pub(crate) struct State {
    /// The catalog of this node alone. After the node has entered a cluster, this catalog stays in use, unchanged,
    /// until the cluster has imported it.
    pub(crate) own: Option<Catalog>,
    /// The catalog of the cluster, as far as this node has applied its commands.
    pub(crate) shared: Catalog,
    pub(crate) replicas: Option<Arc<dyn Replicas>>,
    /// A counter that is incremented whenever `shared` may refer to files that this member does not have.
    pub(crate) new_roots: u64,
}

impl State {
    pub(crate) fn catalog(&self) -> &Catalog {
        self.own.as_ref().unwrap_or(&self.shared)
    }

    /// Whether a lease has surely ended. After a restart, the cluster's catalog on this node may not have the lease
    /// yet.
    pub(crate) fn has_ended(&self, fence: &Fence) -> bool {
        let catalog = self.catalog();
        let has_seen_lease = self.own.is_some() || catalog.counter >= fence.token;
        has_seen_lease && catalog.leased(fence).is_none()
    }
}

pub(crate) struct Counters {
    pub(crate) written_bytes: Counter,
    pub(crate) compacted_bytes: Counter,
    pub(crate) fetched_bytes: Counter,
    pub(crate) sync_seconds: Histogram,
}

impl Default for Counters {
    fn default() -> Self {
        Self {
            written_bytes: Counter::default(),
            compacted_bytes: Counter::default(),
            fetched_bytes: Counter::default(),
            // From 250 µs to 16 s.
            sync_seconds: Histogram::new(exponential_buckets(0.000_25, 4.0, 9)),
        }
    }
}

/// The files of volumes that are missing or damaged on this node.
#[derive(Default)]
pub(crate) struct Lacking {
    /// The number of lacking files of each volume that has any. The files that a missing page lists count only once the
    /// page has arrived.
    pub(crate) by_volume: BTreeMap<VolumeName, u64>,
    /// The value of [`State::new_roots`] when the files were counted.
    pub(crate) new_roots: u64,
}

pub(crate) struct Storage {
    pub(crate) runtime: Runtime,
    pub(crate) settings: Settings,
    /// The key of this node. It is replaced only while `writing` is held.
    key: Mutex<Arc<Key>>,
    pub(crate) store: Store,
    /// The catalogs. `Append` commands change them without notifying watchers.
    pub(crate) state: watch::Sender<State>,
    /// Held while the files of the key or the catalog change.
    pub(crate) writing: Mutex<()>,
    /// Whether this node has caught up with the cluster's catalog since the node started. Until then, its copy of the
    /// catalog may not list all files that are in use.
    pub(crate) is_current: AtomicBool,
    pub(crate) counters: Counters,
    /// What the last garbage collection has found.
    pub(crate) lacking: Mutex<Lacking>,
    /// Held by a garbage collection.
    pub(crate) collecting: Arc<tokio::sync::Mutex<()>>,
    /// Locks that make concurrent reads of a lacking file share one fetch. The first byte of the file's hash selects
    /// the lock.
    fetching: Vec<tokio::sync::Mutex<()>>,
}

pub(crate) fn catalog_file(path: PathBuf) -> StateFile<Catalog> {
    const DAMAGED: &str =
        "it is damaged, or a later release wrote it: put its directory back from a backup, or move it away";
    StateFile::with_format(
        path,
        CATALOG_BYTES_MAX,
        |catalog| Ok(catalog.encode().into()),
        |bytes| Ok(Catalog::decode(&Bytes::copy_from_slice(bytes)).ok_or(DAMAGED)?),
    )
}

impl Storage {
    /// Reads the key and the catalog, and opens the chunk store. Blocks.
    pub(crate) fn open(runtime: Runtime, settings: Settings, is_member: bool) -> Result<Self, Error> {
        let disk = &*runtime.disk;
        let directory = &settings.directory;
        let mut key = Key::open(&runtime, directory)?;
        if disk.stat(directory).is_ok() {
            // Sync the directory, because the previous process may have died before its catalog was durable.
            disk.sync_dir(directory)?;
        }
        let own = catalog_file(directory.join(CATALOG_FILE)).load(disk)?;
        let has_catalog = own.is_some();
        // Only a node without volumes gets a new key. With volumes, the disk may just have moved to another machine,
        // and the users of the volumes still refer to the old key.
        let is_unused = !is_member && own.as_ref().is_none_or(|own| own.volumes.is_empty());
        if is_unused && key.is_of_another_machine(disk, &settings) {
            key = key.replace(&runtime, &settings)?;
            tracing::info!(
                "the data directory was copied from another machine, so this node has a new id for volumes"
            );
        }
        key.note_machine(disk, &settings);
        // A node outside a cluster always has its own catalog, which starts empty.
        let own = if has_catalog || is_member { own } else { Some(Catalog::default()) };
        let storage = Self {
            store: Store::new(runtime.disk.clone(), directory),
            state: watch::Sender::new(State { own, ..State::default() }),
            writing: Mutex::default(),
            is_current: AtomicBool::new(false),
            counters: Counters::default(),
            lacking: Mutex::default(),
            collecting: Arc::default(),
            fetching: (0..=u8::MAX).map(|_| tokio::sync::Mutex::default()).collect(),
            runtime,
            settings,
            key: Mutex::new(Arc::new(key)),
        };
        if !has_catalog && !is_member {
            storage.set_aside(None)?;
        }
        storage.store.remove_unfinished_and_list()?;
        Ok(storage)
    }

    /// Moves chunks and logs that no catalog here refers to into a directory of their own, with their catalog if it is
    /// known. Garbage collection would delete them otherwise. Blocks.
    pub(crate) fn set_aside(&self, catalog: Option<Catalog>) -> Result<(), Error> {
        let disk = &*self.runtime.disk;
        let directory = &self.settings.directory;
        let aside = directory.join(format!("set-aside-{}", self.runtime.clock.unix_ms()));
        let has_chunks = disk.stat(self.store.directory()).is_ok();
        let has_no_volumes = catalog.as_ref().is_some_and(|catalog| catalog.volumes.is_empty());
        if !has_chunks || has_no_volumes {
            return Ok(());
        }
        create_dir_durable(disk, &aside)?;
        if let Some(mut catalog) = catalog {
            for entry in catalog.volumes.values_mut() {
                entry.lease = None;
            }
            catalog_file(aside.join(CATALOG_FILE)).save(disk, &catalog)?;
        } else if disk.stat(&self.logs()).is_ok() {
            disk.rename(&self.logs(), &aside.join(LOGS))?;
        }
        self.store.move_to(&aside)?;
        tracing::warn!(directory = %aside.display(), "moved the data of volumes that no longer belong to this node to another directory");
        Ok(())
    }

    pub(crate) fn key(&self) -> Arc<Key> {
        self.key.lock().clone()
    }

    pub(crate) fn node(&self) -> Node {
        Node { id: self.key().public()[..32].to_owned(), name: self.settings.name.clone() }
    }

    /// Gives this node another key. Blocks.
    pub(crate) fn replace_key(&self) -> Result<(), Error> {
        let _writing = self.writing.lock();
        let key = self.key().replace(&self.runtime, &self.settings)?;
        *self.key.lock() = Arc::new(key);
        Ok(())
    }

    pub(crate) fn logs(&self) -> PathBuf {
        self.settings.directory.join(LOGS)
    }

    pub(crate) fn replicas(&self) -> Option<Arc<dyn Replicas>> {
        self.state.borrow().replicas.clone()
    }

    pub(crate) fn entry(&self, name: &VolumeName) -> Result<CatalogEntry, Error> {
        self.state.borrow().catalog().volumes.get(name).cloned().ok_or_else(|| Error::Unknown(name.clone()))
    }

    /// Returns the entry of a volume, and a pin for its compacted files and its replicated writes.
    pub(crate) fn pinned_entry(&self, name: &VolumeName) -> Result<(CatalogEntry, Pin), Error> {
        // Pin while the catalog is borrowed, so that garbage collection cannot see a later catalog without the pin.
        let state = self.state.borrow();
        let entry = state.catalog().volumes.get(name).ok_or_else(|| Error::Unknown(name.clone()))?;
        Ok((entry.clone(), self.store.pin(entry.base.root.clone(), entry.tail.files())))
    }

    /// Whether the catalog has everything that is in use on this node.
    pub(crate) fn is_current(&self) -> bool {
        self.is_current_in(&self.state.borrow())
    }

    pub(crate) fn is_current_in(&self, state: &State) -> bool {
        match state.replicas {
            Some(_) => state.own.is_none() && self.is_current.load(Ordering::SeqCst),
            None => state.own.is_some(),
        }
    }

    /// Waits until the catalog has every change that was acknowledged anywhere.
    pub(crate) async fn catch_up(self: &Arc<Self>) -> Result<(), Error> {
        let Some(replicas) = self.replicas() else { return Ok(()) };
        self.import(&*replicas).await?;
        replicas.catch_up(envelope::encode(&Command::Nothing, [])).await?;
        self.is_current.store(true, Ordering::SeqCst);
        Ok(())
    }

    /// Hands over to the cluster the volumes that this node had before it entered the cluster.
    async fn import(self: &Arc<Self>, replicas: &dyn Replicas) -> Result<(), Error> {
        let Some(own) = self.state.borrow().own.as_ref().map(Catalog::encode) else { return Ok(()) };
        let command = envelope::encode(&Command::Import { node: self.node().id }, [&own]);
        let outcome = replicas.submit(command, false).await?;
        outcome.map_err(|_| Error::Failed("the cluster cannot read the volumes of this node".to_owned()))?;
        let this = self.clone();
        let forget = move || {
            let _writing = this.writing.lock();
            if this.replicas().is_some() {
                catalog_file(this.settings.directory.join(CATALOG_FILE)).remove(&*this.runtime.disk)?;
                this.state.send_modify(|state| state.own = None);
            }
            Ok(())
        };
        self.runtime.blocking("volumes-import", forget).await?
    }

    /// Makes the key of this node durable. This must happen before the catalog names the node.
    pub(crate) async fn keep_key(self: &Arc<Self>) -> Result<(), Error> {
        let this = self.clone();
        let keep = move || {
            let _writing = this.writing.lock();
            this.key().keep(&*this.runtime.disk, &this.settings)
        };
        Ok(self.runtime.blocking("volumes-key", keep).await??)
    }

    /// Applies a command durably. The command runs to completion even if the caller goes away.
    pub(crate) async fn submit(self: &Arc<Self>, command: Command) -> Result<Outcome, Error> {
        self.submit_with(command, Bytes::new()).await
    }

    pub(crate) async fn submit_with(
        self: &Arc<Self>,
        command: Command,
        raw: Bytes,
    ) -> Result<Outcome, Error> {
        loop {
            if let Some(replicas) = self.replicas() {
                self.import(&*replicas).await?;
                let is_repeatable = matches!(command, Command::Append(_));
                return replicas.submit(envelope::encode(&command, [&raw]), is_repeatable).await;
            }
            let this = self.clone();
            let command = command.clone();
            let raw = raw.clone();
            if let Some(outcome) =
                self.runtime.blocking("volumes-change", move || this.apply_alone(command, raw)).await??
            {
                return Ok(outcome);
            }
        }
    }

    /// Applies a command to this node's own catalog and saves it; `None` if the node has joined a cluster meanwhile.
    /// Blocks.
    fn apply_alone(&self, command: Command, raw: Bytes) -> Result<Option<Outcome>, Error> {
        let _writing = self.writing.lock();
        if self.replicas().is_some() {
            return Ok(None);
        }
        let own = self.state.borrow().own.clone();
        let mut catalog =
            own.ok_or_else(|| Error::Unavailable("the node is starting: try again".to_owned()))?;
        let outcome = catalog.apply(command, raw);
        if outcome.is_ok() {
            let disk = &*self.runtime.disk;
            let directory = &self.settings.directory;
            // On a full disk, free the ballast (space that is reserved for emergencies), so that the catalog fits.
            self.runtime.budget.release_ballast();
            self.key().keep(disk, &self.settings)?;
            catalog_file(directory.join(CATALOG_FILE)).save(disk, &catalog)?;
            self.state.send_modify(|state| state.own = Some(catalog));
        }
        Ok(Some(outcome))
    }

    /// Like [`Storage::submit`], but converts a refusal into an error for the user.
    pub(crate) async fn change(self: &Arc<Self>, name: &VolumeName, command: Command) -> Result<(), Error> {
        self.submit(command).await?.map_err(|refusal| match refusal {
            Refusal::Unknown => Error::Unknown(name.clone()),
            Refusal::Exists => Error::Exists(name.clone()),
            Refusal::Held | Refusal::Fenced | Refusal::Unstaged => match self
                .entry(name)
                .map(|entry| entry.describe().holder)
            {
                Ok(Some(holder)) if holder.node.id != self.node().id => {
                    Error::Held { name: name.clone(), node: holder.node.name }
                }
                _ => Error::Unavailable(format!("the volume {name} was changed at the same time: try again")),
            },
            Refusal::TooMany => {
                Error::Full(format!("there are {VOLUMES_MAX} volumes, which is the limit: remove some"))
            }
            Refusal::TooLong => Error::Invalid(format!(
                "the options and labels of a volume may have {LABEL_BYTES_MAX} bytes: shorten them"
            )),
            Refusal::Smaller => Error::Invalid(format!(
                "the volume {name} cannot shrink: create a smaller one and copy the files"
            )),
        })
    }

    /// Stages a root, which protects its files from garbage collection, and makes the `new` files durable on a quorum.
    pub(crate) async fn stage(
        self: &Arc<Self>,
        name: &VolumeName,
        fence: Option<Fence>,
        root: &Root,
        new: &[ChunkId],
    ) -> Result<(), Error> {
        self.sync_files().await?;
        let at_ms = self.runtime.clock.unix_ms();
        self.change(name, Command::Stage { name: name.clone(), root: root.clone(), fence, at_ms }).await?;
        if let Some(replicas) = self.replicas() {
            for files in new.chunks(SPREAD_AT_ONCE) {
                replicas.spread(files).await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn sync_files(self: &Arc<Self>) -> Result<(), Error> {
        let this = self.clone();
        Ok(self.runtime.blocking("volumes-sync", move || this.store.sync()).await??)
    }

    /// Fetches a file from another member, unless this node has it. The file's directory entry is durable after
    /// [`Storage::sync_files`].
    pub(crate) async fn obtain(self: &Arc<Self>, file: ChunkId, need: Need) -> Result<(), Error> {
        let _fetching = self.fetching[usize::from(file.0[0])].lock().await;
        let this = self.clone();
        if self.runtime.blocking("volumes-look", move || this.store.has(file)).await? {
            return Ok(());
        }
        let Some(replicas) = self.replicas() else {
            return Err(Error::Failed(format!(
                "`{}` is missing or damaged: restore a snapshot of the volume, or copy that file from a backup",
                self.store.path(file).display()
            )));
        };
        // A copy has the priority of an overwrite, because a write needs copies on a quorum.
        let priority = if need == Need::Copy { Priority::Overwrite } else { Priority::Compaction };
        let _allocation = self.runtime.budget.allocate(priority, FILE_BYTES_MAX as u64).await?;
        let this = self.clone();
        let bytes = replicas.fetch(file).await?;
        self.counters.fetched_bytes.inc_by(bytes.len() as u64);
        Ok(self.runtime.blocking("volumes-store", move || this.store.put(file, &bytes)).await??)
    }

    /// Runs work that reads the chunk store. If the work lacks a file, fetches that file and runs the work again.
    pub(crate) async fn with_files<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Store) -> Result<T, ReadError> + Clone + Send + 'static,
    ) -> Result<T, Error> {
        let mut fetched = Vec::new();
        loop {
            let this = self.clone();
            let work = work.clone();
            let file = match self.runtime.blocking("volumes-read", move || work(&this.store)).await? {
                Ok(done) => return Ok(done),
                Err(ReadError::Lacking(file)) => file,
                Err(ReadError::Other(error)) => return Err(error),
            };
            if fetched.iter().filter(|earlier| **earlier == file).count() == FETCHES_MAX {
                return Err(Error::Failed(
                    "chunks are damaged again as soon as they are stored: check the disk".to_owned(),
                ));
            }
            fetched.push(file);
            self.obtain(file, Need::Read).await?;
        }
    }
}
