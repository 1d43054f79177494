//! What the engine does as a member of a cluster: it applies the agreed commands, and answers the other members.
//!
//! The commands change the *catalog*, which lists the volumes with their *leases* (the right of one node to write a
//! volume). For each volume, the catalog has a *root*, which lists the compacted files, and a *tail*, which has the
//! later writes. `own` is the catalog of this node alone, and `shared` is the catalog of the cluster.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dockless_runtime::disk::remove_durable;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::catalog::{Catalog, CatalogEntry, Command, Outcome};
use crate::chunk::ChunkId;
use crate::engine::Engine;
use crate::envelope;
use crate::error::Error;
use crate::name::VolumeName;
use crate::replicas::Replicas;
use crate::storage::{CATALOG_FILE, CHUNKS_AT_ONCE, Need};

/// The pause between attempts to write a part of a tail while the disk is full.
const FULL_RETRY: Duration = Duration::from_secs(1);

fn unreadable(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{what} of volumes is damaged, or of a later release"))
}

impl Engine {
    /// Switches to the volumes of a cluster. This node's own volumes are imported into the cluster once the node
    /// reaches a quorum.
    pub async fn join(&self, replicas: Arc<dyn Replicas>) -> Result<(), Error> {
        let storage = self.storage.clone();
        let switch = move || {
            let _writing = storage.writing.lock();
            let is_empty = storage.state.borrow().own.as_ref().is_some_and(|own| own.volumes.is_empty());
            let disk = &*storage.runtime.disk;
            let path = storage.settings.directory.join(CATALOG_FILE);
            if is_empty && disk.stat(&path).is_ok() {
                remove_durable(disk, &path)?;
            }
            storage.is_current.store(false, Ordering::SeqCst);
            storage.state.send_modify(|state| {
                state.replicas = Some(replicas);
                if is_empty {
                    state.own = None;
                }
            });
            Ok(())
        };
        self.storage.runtime.blocking("volumes-join", switch).await?
    }

    /// Ends all leases of a node that was removed from its cluster. The node's copies of the volumes are moved to
    /// another directory: if they stayed in use, each volume would have two writers.
    pub async fn leave(&self) -> Result<(), Error> {
        let storage = self.storage.clone();
        let devices = self.devices.clone();
        let switch = move || {
            let _writing = storage.writing.lock();
            if storage.state.borrow().own.is_some() {
                // The cluster never imported this node's volumes, so the node keeps them.
                storage.state.send_modify(|state| {
                    state.replicas = None;
                    state.shared = Catalog::default();
                });
                return Ok(());
            }
            devices.all().iter().for_each(|device| device.lose());
            let shared = storage.state.borrow().shared.clone();
            storage.set_aside(Some(shared))?;
            storage.state.send_modify(|state| {
                state.replicas = None;
                state.shared = Catalog::default();
                state.own = Some(Catalog::default());
            });
            Ok(())
        };
        self.storage.runtime.blocking("volumes-leave", switch).await?
    }

    /// Whether there are volumes.
    #[must_use]
    pub fn has_volumes(&self) -> bool {
        !self.storage.state.borrow().catalog().volumes.is_empty()
    }

    /// The number of files that this member still has to copy.
    ///
    /// The result is at least 1 while the true number is unknown. That is the case until the files of the newest roots
    /// are counted, and while the cluster's founder has volumes or writes that it has not handed to the cluster.
    #[must_use]
    pub fn chunks_to_copy(&self) -> u64 {
        let (new_roots, has_local) = {
            let state = self.storage.state.borrow();
            let mut leases = state.shared.volumes.values().filter_map(|entry| entry.lease.as_ref());
            let has_own = state.own.as_ref().is_some_and(|own| !own.volumes.is_empty());
            (state.new_roots, has_own || leases.any(|lease| lease.is_local))
        };
        let lacks_catalog = self.storage.replicas().is_some_and(|replicas| replicas.lacks_catalog());
        let lacking = self.storage.lacking.lock();
        let is_unknown = has_local || lacks_catalog || lacking.new_roots != new_roots;
        lacking.by_volume.values().sum::<u64>().max(is_unknown.into())
    }

    /// Whether this node is in a cluster that has volumes, and has not reached a quorum since it started.
    pub async fn lacks_first_quorum(&self) -> bool {
        let Some(replicas) = self.storage.replicas() else { return false };
        // Ask `replicas` too, because the saved catalog may be older than the first volume.
        (self.has_volumes() || replicas.has_catalog())
            && !self.storage.is_current()
            && self.storage.catch_up().await.is_err()
    }

    /// Whether this node has the lease of a volume that is not open, as after a power cut.
    #[must_use]
    pub fn has_interrupted_lease(&self) -> bool {
        let id = self.storage.node().id;
        let held: Vec<_> =
            self.storage.state.borrow().catalog().volumes.values().map(CatalogEntry::describe).collect();
        held.iter().any(|volume| {
            volume.holder.as_ref().is_some_and(|holder| holder.node.id == id)
                && self.devices.get(&volume.name).is_none()
        })
    }

    /// The volumes that `member` writes, and the volumes with a local lease, whose last writes may be on one node only.
    #[must_use]
    pub fn held_by(&self, member: u64) -> Vec<VolumeName> {
        let state = self.storage.state.borrow();
        let mut held = Vec::new();
        for (name, entry) in &state.catalog().volumes {
            let Some(lease) = &entry.lease else { continue };
            let is_writer = !lease.is_released && lease.member == Some(member);
            if lease.is_local || is_writer {
                held.push(name.clone());
            }
        }
        held
    }

    /// Applies the next command that the members have agreed on. Waits while the disk is full.
    ///
    /// # Errors
    /// If the command is not understood, or the disk fails. No later command may be applied then.
    pub async fn apply(&self, command: &Bytes) -> io::Result<Outcome> {
        let (command, raw) = envelope::decode::<Command>(command).ok_or_else(|| unreadable("a command"))?;
        let storage = &self.storage;
        let appended = if let Command::Append(fence) = &command { Some(fence.name.clone()) } else { None };
        let mut outcome = Ok(());
        let mut due_to_seal = None;
        let notifies_watchers = !matches!(command, Command::Append(_) | Command::Nothing);
        let sets_root = matches!(
            command,
            Command::Checkpoint { .. }
                | Command::Create { .. }
                | Command::Restore { .. }
                | Command::Import { .. }
        );
        storage.state.send_if_modified(|state| {
            state.new_roots += u64::from(sets_root);
            outcome = state.shared.apply(command, raw);
            due_to_seal = appended.and_then(|name| Some((state.shared.due_to_seal(&name)?, name)));
            notifies_watchers
        });
        let Some((records, name)) = due_to_seal else { return Ok(outcome) };

        // Seal the tail: move its records from memory into a file of the chunk store.
        let pin = storage.store.pin(Default::default(), Vec::new());
        let file = loop {
            let job_storage = storage.clone();
            let records = records.clone();
            let pin = pin.clone();
            // If the write fails, free the disk's ballast (space that is reserved for emergencies) for the next
            // attempt.
            let seal = move || {
                job_storage
                    .store
                    .add(&records.concat(), &pin)
                    .inspect_err(|_| job_storage.runtime.budget.release_ballast())
            };
            match storage.runtime.blocking("volumes-seal", seal).await.map_err(io::Error::other)? {
                Err(error) if matches!(Error::from(io::Error::from(error.kind())), Error::Full(_)) => {
                    tracing::error!(
                        "the disk is full: this node stops replicating volumes until it has room"
                    );
                    storage.runtime.clock.sleep(FULL_RETRY).await;
                }
                sealed => break sealed?,
            }
        };
        storage.state.send_if_modified(|state| {
            state.shared.seal(&name, file);
            false
        });
        Ok(outcome)
    }

    /// The encoded catalog after all applied commands. The result can replace those commands in the cluster's log once
    /// [`Engine::sync_files`] has returned.
    #[must_use]
    pub fn state(&self) -> Bytes {
        Catalog { keeps_files: true, ..self.storage.state.borrow().shared.clone() }.encode()
    }

    /// Syncs the files that the applied commands have written. Blocks.
    pub fn sync_files(&self) -> io::Result<()> {
        self.storage.store.sync()
    }

    /// Replaces the cluster's catalog by a result of [`Engine::state`], or by an empty catalog for `None`.
    ///
    /// # Errors
    /// If the state is not understood.
    pub fn install(&self, state: Option<&Bytes>) -> io::Result<()> {
        let catalog =
            state.map(|state| Catalog::decode(state).ok_or_else(|| unreadable("the state"))).transpose()?;
        self.storage.state.send_modify(|state| {
            state.new_roots += u64::from(catalog.is_some());
            state.shared = catalog.unwrap_or_default();
        });
        Ok(())
    }

    /// Makes sure that files are durable on this node, and fetches the missing files from other members.
    ///
    /// # Errors
    /// If no member has one of them, or the disk fails.
    pub async fn hold(&self, files: &[ChunkId]) -> Result<(), Error> {
        let storage = &self.storage;
        let fetching = stream::iter(files.to_vec()).map(|file| storage.obtain(file, Need::Copy));
        fetching.buffer_unordered(CHUNKS_AT_ONCE).try_collect::<()>().await?;
        storage.sync_files().await
    }

    /// Makes sure that this node has all files of all volumes.
    ///
    /// # Errors
    /// In the same cases as [`Engine::hold`], and if there is no quorum.
    pub async fn hold_all(&self) -> Result<(), Error> {
        self.storage.catch_up().await?;
        loop {
            let lacking = self.storage.collect().await?;
            if lacking.is_empty() {
                return Ok(());
            }
            self.hold(&lacking).await?;
        }
    }

    /// Reads a file that another member asks for; `None` if the file is missing or damaged here.
    pub async fn file(&self, file: ChunkId) -> Option<Bytes> {
        let storage = self.storage.clone();
        self.storage.runtime.blocking("volumes-send", move || storage.store.get(file).ok()).await.ok()?
    }

    /// Answers a request that is addressed to the holder of the lease with the fencing token `token`.
    ///
    /// # Errors
    /// [`Error::LeaseLost`] if the lease has ended, [`Error::Unavailable`] if its device is not open here.
    pub async fn answer_call(&self, name: &VolumeName, token: u64, request: Bytes) -> Result<Bytes, Error> {
        let is_open =
            self.devices.get(name).is_some_and(|device| device.is_in_use() && device.fence.token == token);
        let service = self.service.lock().clone();
        if let Some(service) = service
            && is_open
        {
            return Ok(service.call(name, token, request).await);
        }
        self.holder_of(name, token).await?;
        Err(Error::Unavailable(format!(
            "the lease holder of the volume {name} is starting: try again in a moment"
        )))
    }
}
