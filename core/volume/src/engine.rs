//! The `Engine`, which implements [`Volumes`]: it checks each request, submits it as a command to the catalog (the list
//! of volumes and their leases), and opens devices.
//!
//! A *lease* is the right of one node, its *holder*, to write a volume. Each lease has a higher fencing token than the
//! lease before it. A *claim* is a node's request to end the current lease. A *root* describes the compacted content of
//! a volume; a *staged* root is protected from garbage collection until a command makes it current.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::Tag;
use dockless_registry::InternalRegistry;
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{Runtime, async_trait, timeout};
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use crate::api::{CALL_BYTES_MAX, Device, HolderService, Volumes};
use crate::catalog::{CatalogEntry, Claim, Command, Lease, Tail};
use crate::chunk::Root;
use crate::device::{Handle, OpenVolume, OpenVolumes, Opening};
use crate::error::Error;
use crate::lease_file::LeaseFile;
use crate::name::VolumeName;
use crate::settings::Settings;
use crate::signature::SwarmKeys;
use crate::storage::{State, Storage};
use crate::store::Pin;
use crate::volume::{
    AccessClass, NewVolume, Node, SIZE_MAX, SIZE_MIN, Scope, Snapshot, SnapshotName, Volume,
};

/// How long a lease holder has to answer a challenge, which is another node's request for the lease. This is longer
/// than a restart of the process or an election.
///
/// Safety does not depend on it, because the fencing token decides.
const LEASE_EXPIRY: Duration = Duration::from_secs(10);

/// A snapshot that is being made.
pub(crate) struct Export {
    pub(crate) volume: VolumeName,
    /// The bytes of its chunks.
    pub(crate) used: u64,
}

/// A frozen state that the backup of another member is copying.
pub(crate) struct Loan {
    pub(crate) root: Root,
    pub(crate) _pins: [Pin; 2],
    /// The time of the last request, on the monotonic clock.
    pub(crate) used_at: Duration,
}

/// The volumes of a node. The node works alone until [`Engine::join`] makes it a member of a cluster.
pub struct Engine {
    pub(crate) storage: Arc<Storage>,
    pub(crate) devices: Arc<OpenVolumes>,
    pub(crate) service: Mutex<Option<Arc<dyn HolderService>>>,
    /// The registry, which stores the snapshots and checks the quotas.
    registry: OnceLock<InternalRegistry>,
    pub(crate) swarm: OnceLock<Arc<dyn SwarmKeys>>,
    /// Serialises what this node does to the lease of each volume.
    volume_locks: Mutex<BTreeMap<VolumeName, Weak<tokio::sync::Mutex<()>>>>,
    /// The snapshots that are being made. Their roots include the latest writes, and so may be larger than the roots in
    /// the catalog.
    pub(crate) exports: Mutex<Vec<Weak<Export>>>,
    /// The frozen volumes that the backups of other members are copying, by member and volume.
    pub(crate) loans: Arc<Mutex<BTreeMap<(String, VolumeName), Loan>>>,
    /// Held from the check of a quota until the volume is created or resized.
    growing: tokio::sync::Mutex<()>,
    /// The number of the last challenge of each volume, and when this node first saw it.
    challenges: Mutex<BTreeMap<VolumeName, (u64, Duration)>>,
}

impl std::fmt::Debug for Engine {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Engine").field("settings", &self.storage.settings).finish_non_exhaustive()
    }
}

/// Validates a size and rounds it up to whole chunks.
fn checked_size(size: u64) -> Result<u64, Error> {
    if !(SIZE_MIN..=SIZE_MAX).contains(&size) {
        return Err(Error::Invalid(format!(
            "a volume cannot have {size} bytes: give a size from 16MiB to 1TiB"
        )));
    }
    Ok(size.next_multiple_of(1 << 20))
}

impl Engine {
    /// Opens the volumes of a node. If `is_member` is set, the node is in a cluster, and the caller must call
    /// [`Engine::join`] next.
    ///
    /// # Errors
    /// If the files are damaged, or the disk fails.
    pub async fn open(runtime: Runtime, settings: Settings, is_member: bool) -> Result<Arc<Self>, Error> {
        let job_runtime = runtime.clone();
        let storage = runtime
            .blocking("volumes-open", move || Storage::open(job_runtime, settings, is_member))
            .await??;
        let engine = Arc::new(Self {
            storage: Arc::new(storage),
            devices: Arc::default(),
            service: Mutex::default(),
            registry: OnceLock::new(),
            swarm: OnceLock::new(),
            volume_locks: Mutex::default(),
            exports: Mutex::default(),
            loans: Arc::default(),
            growing: tokio::sync::Mutex::default(),
            challenges: Mutex::default(),
        });
        engine.start_maintenance();
        Ok(engine)
    }

    /// Connects the engine to the registry and the swarm. The registry stores the snapshots, and includes volumes in
    /// its quotas and backups.
    pub fn attach(self: &Arc<Self>, registry: &InternalRegistry, swarm: Arc<dyn SwarmKeys>) {
        registry.set_volumes(Arc::<Self>::downgrade(self));
        // A second call has no effect.
        let _ = self.registry.set(registry.clone());
        let _ = self.swarm.set(swarm);
    }

    /// Stores the id of this node, which is otherwise stored when the node creates its first volume.
    pub async fn keep_identity(&self) -> Result<(), Error> {
        self.storage.keep_key().await
    }

    /// Gives a new id to a node that has no volumes and is about to join a cluster.
    ///
    /// The members may be clones of the same machine, and two nodes with one id would mistake each other's leases for
    /// their own.
    pub async fn renew_identity(&self) -> Result<(), Error> {
        let storage = self.storage.clone();
        self.storage.runtime.blocking("volumes-key", move || storage.replace_key()).await?
    }

    pub(crate) fn registry(&self) -> Result<&InternalRegistry, Error> {
        self.registry.get().ok_or_else(|| Error::Unavailable("the node is starting: try again".to_owned()))
    }

    pub(crate) async fn lock_volume(&self, name: &VolumeName) -> OwnedMutexGuard<()> {
        let mutex = {
            let mut volume_locks = self.volume_locks.lock();
            volume_locks.retain(|_, mutex| mutex.strong_count() > 0);
            let mutex = volume_locks.get(name).and_then(Weak::upgrade).unwrap_or_default();
            volume_locks.insert(name.clone(), Arc::downgrade(&mutex));
            mutex
        };
        mutex.lock_owned().await
    }

    /// Fails on a read-only node. Otherwise waits until the catalog is up to date.
    async fn prepare_change(&self) -> Result<(), Error> {
        if self.storage.settings.read_only {
            return Err(Error::Unsupported(
                "the node is read-only: start it without `read_only` to use volumes".to_owned(),
            ));
        }
        self.storage.catch_up().await
    }

    /// Fails if the quota does not let a volume grow by `bytes`. The whole size of a volume counts against the quota,
    /// so that no write ever fails because of a quota.
    async fn check_quota(&self, name: &VolumeName, bytes: u64) -> Result<(), Error> {
        let Some(registry) = self.registry.get() else { return Ok(()) };
        if bytes == 0 {
            return Ok(());
        }
        registry.check_quota(&name.repository(), bytes).await.map_err(|error| match error.into() {
            Error::Full(why) => Error::Full(format!(
                "a volume counts with its whole size, and {} MiB more do not fit: {why}",
                bytes >> 20
            )),
            other => other,
        })
    }

    fn describe(&self, name: &VolumeName) -> Result<Volume, Error> {
        let state = self.storage.state.borrow();
        state
            .catalog()
            .volumes
            .get(name)
            .map(CatalogEntry::describe)
            .ok_or_else(|| Error::Unknown(name.clone()))
    }

    pub(crate) fn is_own(&self, lease: &Lease) -> bool {
        lease.node.id == self.storage.node().id
    }

    fn claim_of(&self, entry: &CatalogEntry, challenge: Option<u64>) -> Claim {
        Claim { fence: entry.fence(), node: self.storage.node(), challenge }
    }

    /// Obtains a claim to end the lease of a volume; fails if the holder is alive. A holder on another node is
    /// challenged, and has `LEASE_EXPIRY` to answer. The caller has locked the volume.
    async fn claim(&self, name: &VolumeName) -> Result<Claim, Error> {
        let storage = &self.storage;
        let entry = storage.entry(name)?;
        let Some(lease) = &entry.lease else { return Ok(self.claim_of(&entry, None)) };
        let held = || Error::Held { name: name.clone(), node: lease.node.name.clone() };
        if self.is_own(lease) {
            let is_in_use = self.devices.get(name).is_some_and(|device| device.is_in_use());
            return if is_in_use { Err(held()) } else { Ok(self.claim_of(&entry, None)) };
        }
        // A local lease cannot be taken over, because the last synced writes may be only on its holder.
        if lease.is_local {
            return Err(held());
        }
        let fence = entry.fence();
        if lease.challenge.is_none() && !lease.is_released {
            // Ignore a refusal: it means that the lease has changed, which the code below notices.
            let _ = storage.submit(Command::Challenge(fence.clone())).await?;
        }
        let challenge_in = |state: &State| {
            let lease = state.catalog().leased(&fence)?.lease.as_ref()?;
            if lease.is_released { None } else { lease.challenge }
        };
        let challenge = challenge_in(&storage.state.borrow());
        if let Some(number) = challenge {
            let now = storage.runtime.clock.monotonic();
            let since = self.challenge_first_seen(name, number, now);
            let mut state = storage.state.subscribe();
            let answered = async { drop(state.wait_for(|state| challenge_in(state) != challenge).await) };
            let until_expiry = (since + LEASE_EXPIRY).saturating_sub(now);
            if timeout(&*storage.runtime.clock, until_expiry, answered).await.is_err() {
                return Ok(self.claim_of(&entry, challenge));
            }
        }
        let entry = storage.entry(name)?;
        match entry.describe().holder {
            Some(holder) => Err(Error::Held { name: name.clone(), node: holder.node.name }),
            None => Ok(self.claim_of(&entry, None)),
        }
    }

    /// When this node first saw the challenge `number` of a volume; `now` if it is new.
    fn challenge_first_seen(&self, name: &VolumeName, number: u64, now: Duration) -> Duration {
        let mut challenges = self.challenges.lock();
        // Forget an earlier challenge of this volume, and the challenges of other volumes that expired long ago.
        challenges.retain(|volume, (known_number, seen_at)| {
            if volume == name { *known_number == number } else { now < *seen_at + 60 * LEASE_EXPIRY }
        });
        let (_, seen_at) = *challenges.entry(name.clone()).or_insert((number, now));
        seen_at
    }

    /// Opens the device of a volume whose current lease belongs to this node. The caller has locked the volume.
    pub(crate) async fn open_own(&self, name: &VolumeName) -> Result<Arc<OpenVolume>, Error> {
        let (entry, pin) = self.storage.pinned_entry(name)?;
        let own_lease = entry.lease.as_ref().filter(|lease| self.is_own(lease));
        let (Some(lease), Some(file)) = (own_lease, LeaseFile::of(&entry)) else {
            return Err(Error::LeaseLost(name.clone()));
        };
        let opening = Opening::Acquire { is_local: lease.is_local };
        OpenVolume::open(&self.storage, &self.devices, file, entry.tail, pin, opening).await
    }

    /// A root with all synced writes of a volume, and the pins that protect its files from garbage collection.
    pub(crate) async fn freeze(&self, name: &VolumeName) -> Result<(CatalogEntry, Root, [Pin; 2]), Error> {
        let storage = &self.storage;
        let locked = self.lock_volume(name).await;
        // Under a local lease, synced writes may be only in the holder's log, so the holder must compact that log
        // first. Otherwise the catalog has all synced writes.
        match storage.entry(name)?.lease {
            Some(lease) if lease.is_local && self.is_own(&lease) => match self.devices.get(name) {
                Some(device) => {
                    drop(locked);
                    match device.compact_all().await {
                        // A released device ends when it has compacted everything.
                        Err(Error::LeaseLost(_)) if storage.entry(name)?.lease.is_none() => {}
                        compacted => compacted?,
                    }
                }
                None => Handle(self.open_own(name).await?).0.compact_all().await?,
            },
            Some(lease) if lease.is_local => {
                let node = lease.node.name;
                return Err(Error::Unavailable(format!(
                    "only {node} has the last writes of the volume {name}: start it"
                )));
            }
            _ => drop(locked),
        }
        let (entry, pin) = storage.pinned_entry(name)?;
        let compacted = storage.compact_tail(&entry).await?;
        Ok((entry, compacted.root, [pin, compacted.pin]))
    }

    /// The lease with this token, unless it has ended.
    pub(crate) async fn holder_of(&self, name: &VolumeName, token: u64) -> Result<Lease, Error> {
        let find = || {
            let state = self.storage.state.borrow();
            let entry = state.catalog().volumes.get(name).filter(|entry| entry.token == token)?;
            entry.lease.clone().filter(|lease| !lease.is_released)
        };
        if find().is_none() {
            self.storage.catch_up().await?;
        }
        find().ok_or_else(|| Error::LeaseLost(name.clone()))
    }
}

#[async_trait]
impl Volumes for Engine {
    fn node(&self) -> Node {
        self.storage.node()
    }

    fn missing_chunks(&self, name: &VolumeName) -> u64 {
        self.storage.lacking.lock().by_volume.get(name).copied().unwrap_or(0)
    }

    fn scope(&self) -> Scope {
        if self.storage.replicas().is_some() { Scope::Global } else { Scope::Local }
    }

    async fn create(&self, new: NewVolume) -> Result<Volume, Error> {
        let NewVolume { name, size, access, options, labels, from } = new;
        // With a snapshot, size 0 means the size of that snapshot.
        let size = if size == 0 && from.is_some() { 0 } else { checked_size(size)? };
        if access == AccessClass::Shared && self.swarm.get().is_some_and(|swarm| swarm.is_joined()) {
            return Err(Error::Unsupported(
                "a swarm cannot grant leases, so a volume is written on its own node and moves by snapshot: leave out \
                 `access=shared`, or use a cluster"
                    .to_owned(),
            ));
        }
        self.prepare_change().await?;
        if self.describe(&name).is_ok() {
            return Err(Error::Exists(name));
        }
        let source = match &from {
            Some(snapshot) => Some(self.verified_snapshot(snapshot).await?),
            None => None,
        };
        let size = size.max(source.as_ref().map_or(0, |source| source.size));
        self.check_quota(&name, size).await?;
        // The import may take long, so the quota is checked again afterwards.
        let (root, _pin) = match &source {
            Some(source) => (source.root.clone(), Some(self.import_snapshot(source, &name).await?)),
            None => (Root::default(), None),
        };
        let runtime = &self.storage.runtime;
        let id = hex_id(&*runtime.entropy, 16);
        let created_ms = runtime.clock.unix_ms();
        let volume = Volume {
            name: name.clone(),
            id,
            size,
            used: 0,
            access,
            options,
            labels,
            created_ms,
            holder: None,
        };
        let _growing = self.growing.lock().await;
        self.check_quota(&name, size).await?;
        self.storage.change(&name, Command::Create { volume, root }).await?;
        self.describe(&name)
    }

    async fn list(&self) -> Result<Vec<Volume>, Error> {
        if !self.storage.is_current() {
            // Ignore a failure: without a quorum, this node's copy of the catalog is the best answer.
            let _ = self.storage.catch_up().await;
        }
        Ok(self.storage.state.borrow().catalog().volumes.values().map(CatalogEntry::describe).collect())
    }

    async fn inspect(&self, name: &VolumeName) -> Result<Volume, Error> {
        if self.describe(name).is_err() {
            // Catch up, because another member may have created the volume a moment ago.
            let caught_up = self.storage.catch_up().await;
            if !self.storage.is_current() {
                caught_up?;
            }
        }
        self.describe(name)
    }

    async fn resize(&self, name: &VolumeName, size: u64) -> Result<Volume, Error> {
        let size = checked_size(size)?;
        self.prepare_change().await?;
        let _growing = self.growing.lock().await;
        self.check_quota(name, size.saturating_sub(self.describe(name)?.size)).await?;
        self.storage.change(name, Command::Resize { name: name.clone(), size }).await?;
        self.describe(name)
    }

    async fn set_options(
        &self,
        name: &VolumeName,
        options: BTreeMap<String, Option<String>>,
    ) -> Result<Volume, Error> {
        self.prepare_change().await?;
        self.storage.change(name, Command::SetOptions { name: name.clone(), options }).await?;
        self.describe(name)
    }

    async fn remove(&self, name: &VolumeName, force: bool) -> Result<(), Error> {
        self.prepare_change().await?;
        let _locked = self.lock_volume(name).await;
        let claim =
            if force { self.claim_of(&self.storage.entry(name)?, None) } else { self.claim(name).await? };
        self.storage.change(name, Command::Remove { claim, force }).await
    }

    async fn acquire(&self, name: &VolumeName) -> Result<Arc<dyn Device>, Error> {
        self.prepare_change().await?;
        let _locked = self.lock_volume(name).await;
        let claim = self.claim(name).await?;
        self.storage.keep_key().await?;
        let member = self.storage.replicas().map(|replicas| replicas.member());
        self.storage.change(name, Command::Acquire { claim, member }).await?;
        Ok(Arc::new(Handle(self.open_own(name).await?)))
    }

    async fn resume(&self, name: &VolumeName, token: u64) -> Result<Arc<dyn Device>, Error> {
        let storage = &self.storage;
        let lost = || Error::LeaseLost(name.clone());
        let _locked = self.lock_volume(name).await;
        if self.devices.get(name).is_some_and(|device| device.is_in_use() && device.fence.token == token) {
            return Err(Error::Held { name: name.clone(), node: storage.node().name });
        }
        let disk = storage.runtime.disk.clone();
        let logs = storage.logs();
        let files =
            storage.runtime.blocking("volumes-resume", move || LeaseFile::read_all(&*disk, &logs)).await??;
        let mut file = files
            .into_iter()
            .flatten()
            .find(|file| file.fence.name == *name && file.fence.token == token)
            .ok_or_else(lost)?;
        let (tail, pin) = {
            let state = storage.state.borrow();
            let entry = state.catalog().leased(&file.fence);
            if state.has_ended(&file.fence) || entry.is_some_and(|entry| entry.describe().holder.is_none()) {
                return Err(lost());
            }
            if let Some(entry) = entry {
                file.update(entry);
            }
            let tail = entry.map_or_else(Tail::default, |entry| entry.tail.clone());
            (tail, storage.store.pin(file.base.root.clone(), Vec::new()))
        };
        Ok(Arc::new(Handle(
            OpenVolume::open(storage, &self.devices, file, tail, pin, Opening::Resume).await?,
        )))
    }

    async fn snapshot(&self, name: &VolumeName, tag: &Tag) -> Result<Snapshot, Error> {
        self.prepare_change().await?;
        self.export_snapshot(name, tag).await
    }

    async fn snapshots(&self, name: &VolumeName) -> Result<Vec<Snapshot>, Error> {
        self.list_snapshots(name).await
    }

    async fn restore(&self, name: &VolumeName, snapshot: &SnapshotName) -> Result<Volume, Error> {
        self.prepare_change().await?;
        let _locked = self.lock_volume(name).await;
        let size = self.describe(name)?.size;
        let source = self.verified_snapshot(snapshot).await?;
        self.check_quota(name, source.size.saturating_sub(size)).await?;
        let claim = self.claim(name).await?;
        // End a released device: its last compaction would replace the root that is staged here.
        if let Some(device) = self.devices.get(name) {
            device.lose();
        }
        let restore = Command::Restore { claim, root: source.root.clone(), size: source.size };
        let mut _pin = self.import_snapshot(&source, name).await?;
        match self.storage.submit(restore.clone()).await? {
            Ok(()) => {}
            // The last compaction of a holder on another node may have replaced the staged root, so stage it again.
            Err(_) => {
                _pin = self.import_snapshot(&source, name).await?;
                self.storage.change(name, restore).await?;
            }
        }
        self.describe(name)
    }

    fn serve_calls(&self, service: Arc<dyn HolderService>) {
        *self.service.lock() = Some(service);
    }

    async fn call_holder(&self, name: &VolumeName, token: u64, request: Bytes) -> Result<Bytes, Error> {
        if request.len() > CALL_BYTES_MAX {
            return Err(Error::Invalid(format!(
                "a request may have {CALL_BYTES_MAX} bytes, not {}",
                request.len()
            )));
        }
        // Look at the open devices first, because a device may be resumed before the catalog has its lease.
        if self.devices.get(name).is_none_or(|device| device.fence.token != token) {
            let lease = self.holder_of(name, token).await?;
            if let Some((replicas, member)) = self.storage.replicas().zip(lease.member)
                && !self.is_own(&lease)
            {
                return replicas.call(member, name, token, request).await;
            }
        }
        self.answer_call(name, token, request).await
    }
}
