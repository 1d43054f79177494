//! What this node stores: the ledger (the metadata database) and the blobs, with their locks and their cache. This
//! module never fetches from other nodes or registries.
//!
//! A cluster is a group of nodes that share one replicated ledger. A swarm is a group of nodes that exchange changes,
//! of which the latest wins. A blob is *linked* if a repository has it. The members of a cluster may keep their blobs
//! in a shared S3 bucket.

pub(crate) mod expiry;
pub(crate) mod holds;
pub(crate) mod index_demand;
pub(crate) mod index_duties;
pub(crate) mod interrupted;
pub(crate) mod open_uploads;
mod pushed;
mod read;
pub(crate) mod unrecorded;
pub(crate) mod write;

use std::collections::HashSet;
use std::future::Future;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use dockless_meta::command::{Command, Rejection};
use dockless_meta::event::Event;
use dockless_meta::view::View;
use dockless_meta::{AccountChange, Ledger, LedgerError, SharedChange};
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_runtime::{BoxFuture, MetricRegistry, Runtime, Shutdown, ShutdownTrigger, Worker, shutdown};
use dockless_store::{BlobStore, Sharing};
use parking_lot::Mutex;
use tokio::sync::{MutexGuard, RwLock, oneshot};

use self::expiry::GuessedTimes;
use self::interrupted::InterruptedDownloads;
use self::pushed::PushedFiles;
use crate::actor::{Actor, Unsaved};
use crate::cache::{Cache, LargeManifests};
use crate::error::Error;
use crate::fleet::Fleet;
use crate::jobs::Jobs;
use crate::settings::StorageSettings;
use crate::statistics::{Statistics, TotalsCollector};
use crate::storage::index_demand::IndexDemand;
use crate::storage::index_duties::IndexDuties;
use crate::storage::open_uploads::OpenUploads;
use crate::storage::unrecorded::UnrecordedTags;

/// The number of locks for repositories with immutable tags: enough that concurrent pushes rarely share one.
const REPOSITORY_LOCKS: usize = 64;

/// The number of locks for blob files: one for each first byte of a digest, just as the blob store has one directory
/// for each.
const FILE_LOCKS: usize = 256;

/// The maximum number of digests that are remembered as missing on the disk. Beyond it, the set is cleared. The next
/// pull of such a blob adds it again.
const MISSING_MAX: usize = 10_000;

/// A callback that receives the tags that retention rules delete on this node.
pub type ExpiryObserver = Box<dyn Fn(&RepositoryName, &[Tag]) + Send + Sync>;

/// A node's place in a cluster.
pub trait Membership: Send + Sync {
    /// Whether the node is in a cluster at all.
    fn is_member(&self) -> bool;

    /// The name of the node, if it is in a cluster.
    fn name(&self) -> Option<String>;

    /// Whether this node is the leader, which runs the tasks that are needed only once in the cluster.
    fn leads(&self) -> bool;

    /// Whether all members are known to have this node's retention rules and immutable tags.
    fn shares_retention(&self) -> bool;

    /// Whether all members are known to have this release's protocol. Until then, a member may return to the release
    /// before.
    fn is_upgraded(&self) -> bool;

    /// The name of another member whose configuration mirrors the repository.
    fn other_mirror(&self, repository: &RepositoryName) -> Option<String>;

    /// Whether the cluster is known to operate without this node, because the node has not joined yet, is behind, or
    /// was removed.
    fn is_left_behind(&self) -> bool;

    /// Waits until this node has the changes that the leader has now. Returns at once without a majority.
    ///
    /// # Errors
    /// The node did not get them in time.
    fn catch_up(&self) -> BoxFuture<'_, Result<(), LedgerError>>;

    /// The part of `content` that a push at another member relies on. Members that do not answer are added to `absent`,
    /// and not asked again.
    fn wanted_elsewhere<'a>(
        &'a self,
        content: Vec<(RepositoryName, Digest)>,
        absent: &'a mut HashSet<u64>,
    ) -> BoxFuture<'a, HashSet<(RepositoryName, Digest)>>;
}

/// The ledger and the blob store of this node. All other parts of the registry build on it.
pub struct LocalStorage {
    pub ledger: Arc<dyn Ledger>,
    pub blobs: Arc<dyn BlobStore>,
    pub runtime: Runtime,
    /// The settings as they were at the start. Read the current rules through [`LocalStorage::settings`].
    pub settings: StorageSettings,
    pub(crate) current_settings: ArcSwap<StorageSettings>,
    cache: Cache,
    large_manifests: LargeManifests,
    pub(crate) open_uploads: OpenUploads,
    pub index_duties: IndexDuties,
    pub index_demand: IndexDemand,
    /// The open files of layers that were just pushed into a bucket and wait to be indexed.
    pub pushed: Arc<PushedFiles>,
    pub interrupted: Arc<InterruptedDownloads>,
    pub jobs: Arc<Jobs>,
    /// The containers of all machines.
    pub fleet: Arc<Fleet>,
    /// Knows which tags were copied here without their push time.
    pub guessed_times: OnceLock<Weak<dyn GuessedTimes>>,
    pub expiry_observer: OnceLock<ExpiryObserver>,
    pub statistics: Statistics,
    /// The users who made recent changes, as long as the ledger has not recorded them.
    pub unsaved_authors: Unsaved,
    pub unrecorded: UnrecordedTags,
    running_changes: holds::RunningChanges,
    repository_locks: Vec<tokio::sync::Mutex<()>>,
    file_locks: Vec<RwLock<()>>,
    /// Locked for reading while a tag is set to a stored manifest, and for writing while retention removes tags.
    ///
    /// The ledger cannot tell a tag that was pushed again from an unchanged one. So such a push must not happen between
    /// retention's check of the tag and its removal.
    pub expiry: RwLock<()>,
    /// The linked blobs whose files were found missing or damaged.
    missing: Mutex<HashSet<Digest>>,
    membership: OnceLock<Weak<dyn Membership>>,
    stop: ShutdownTrigger,
    stopping: Shutdown,
}

impl LocalStorage {
    /// The settings in force.
    pub fn settings(&self) -> Arc<StorageSettings> {
        self.current_settings.load_full()
    }

    /// Creates the storage, and registers its metrics.
    pub fn new(
        ledger: Arc<dyn Ledger>,
        blobs: Arc<dyn BlobStore>,
        runtime: Runtime,
        settings: StorageSettings,
        metrics: &MetricRegistry,
    ) -> Self {
        let (stop, stopping) = shutdown();
        let statistics = Statistics::default();
        statistics.register(metrics);
        metrics.register_collector(Box::new(TotalsCollector(ledger.clone())));
        let jobs = Jobs::new(runtime.clock.clone());
        Self {
            fleet: Fleet::new(runtime.clone(), jobs.clone(), settings.data_directory.as_deref()),
            cache: Cache::new(settings.cache_bytes_max),
            large_manifests: LargeManifests::default(),
            open_uploads: OpenUploads::new(&runtime, settings.uploads_max),
            index_duties: IndexDuties::default(),
            index_demand: IndexDemand::default(),
            pushed: PushedFiles::new(&runtime),
            interrupted: InterruptedDownloads::new(&runtime, blobs.clone()),
            jobs,
            guessed_times: OnceLock::new(),
            expiry_observer: OnceLock::new(),
            current_settings: ArcSwap::from_pointee(settings.clone()),
            ledger,
            blobs,
            runtime,
            settings,
            statistics,
            unsaved_authors: Unsaved::default(),
            unrecorded: UnrecordedTags::default(),
            running_changes: holds::RunningChanges::default(),
            file_locks: (0..FILE_LOCKS).map(|_| RwLock::default()).collect(),
            repository_locks: (0..REPOSITORY_LOCKS).map(|_| tokio::sync::Mutex::default()).collect(),
            expiry: RwLock::default(),
            missing: Mutex::default(),
            membership: OnceLock::new(),
            stop,
            stopping,
        }
    }

    /// Ends the background tasks.
    pub fn begin_stop(&self) {
        self.stop.trigger();
    }

    /// The shutdown signal, which [`LocalStorage::begin_stop`] triggers, as does dropping the storage.
    pub fn stopping(&self) -> Shutdown {
        self.stopping.clone()
    }

    /// Periodic work that ends when the registry stops.
    pub fn worker(&self, name: &'static str, period: Duration) -> Worker {
        Worker::every(&self.runtime, name, period).until(self.stopping())
    }

    /// Drops a worker's failure while the node accepts no changes. A full disk or a missing quorum is a problem already.
    pub fn ignoring_outage<E>(&self, result: Result<(), E>) -> Result<(), E> {
        if result.is_err() && self.writable().is_err() { Ok(()) } else { result }
    }

    /// Runs work to its end even if the client disconnects.
    pub async fn detached<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let (done, result) = oneshot::channel();
        let task = async move {
            // The caller may be gone.
            let _ = done.send(work.await);
        };
        self.runtime.spawn(name, Actor::current().run(task));
        result.await.unwrap_or_else(|_| Err(Error::Unavailable("the registry is stopping".to_owned())))
    }

    /// Refuses changes on a read-only registry, and while the nodes of a cluster cannot agree on changes: a client
    /// should not upload layers in vain.
    pub fn writable(&self) -> Result<(), Error> {
        if self.settings.read_only {
            return Err(Error::ReadOnly);
        }
        match self.runtime.disk_watch.check().map_err(LedgerError::from).and_then(|()| self.ledger.check()) {
            Err(error @ LedgerError::Unavailable(_)) => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// A snapshot of the ledger.
    pub fn view(&self) -> Result<View, Error> {
        Ok(self.ledger.view()?)
    }

    /// Submits a command to the ledger; returns its events, or why it was refused.
    pub async fn submit(&self, command: Command) -> Result<Result<Vec<Event>, Rejection>, Error> {
        let command = match command {
            // A blob in a shared bucket needs a special command, because the local file lock does not keep other
            // members from collecting the blob.
            Command::LinkBlob { repository, digest, size } if self.blobs.sharing(&digest) != Sharing::Own => {
                Command::ChangeShared(SharedChange::Link { repository, digest, size })
            }
            command => command,
        };
        let is_deletion = match &command {
            Command::DeleteTag { .. } | Command::DeleteManifest { .. } | Command::UnlinkBlob { .. } => true,
            // The changes of other members are signed, so unsigned deletions are this node's own.
            Command::MergeChanges { changes } => {
                changes.iter().all(|change| change.target.is_none() && change.signature.is_none())
            }
            _ => false,
        };
        // Give the commands of one larger deletion the same time, so that they can be restored together.
        let time_ms = if is_deletion { Actor::deletion_ms(self.runtime.clock.unix_ms()) } else { None };
        let applied = self.ledger.submit_at(command, time_ms).await?;
        self.unsaved_authors.note(&applied);
        Ok(applied.outcome)
    }

    /// Changes key-value rows of the ledger, such as accounts, by compare-and-swap. Returns false if one of the rows
    /// was changed meanwhile.
    pub async fn change_rows(&self, changes: Vec<AccountChange>) -> Result<bool, Error> {
        self.writable()?;
        match self.submit(Command::ChangeAccounts { changes }).await? {
            Ok(_) => Ok(true),
            Err(Rejection::AccountChanged { .. }) => Ok(false),
            Err(rejection) => Err(rejection.into()),
        }
    }

    /// Locks a repository with immutable tags, so that its tags do not change between a check and a command.
    pub async fn lock_repository(&self, repository: &RepositoryName) -> MutexGuard<'_, ()> {
        let mut hasher = DefaultHasher::new();
        repository.hash(&mut hasher);
        let index = usize::try_from(hasher.finish() % REPOSITORY_LOCKS as u64).unwrap_or_default();
        self.repository_locks[index].lock().await
    }

    /// The lock for the files of all blobs whose digests have the same first byte. Adding a file takes it for reading,
    /// and garbage collection takes it for writing.
    pub fn file_lock(&self, digest: &Digest) -> &RwLock<()> {
        &self.file_locks[file_group(digest)]
    }

    /// Remembers that the file of a linked blob is missing or damaged. The blob then counts as unknown, so that clients
    /// push it again.
    pub fn note_missing(&self, digest: &Digest) {
        let mut missing = self.missing.lock();
        if missing.len() >= MISSING_MAX {
            missing.clear();
        }
        if missing.insert(digest.clone()) {
            tracing::error!(%digest, "a linked blob is missing or damaged in the store; pushing it again repairs it");
            self.statistics.blobs_missing.inc();
        }
    }

    /// Forgets that the file of a blob was missing.
    pub fn note_present(&self, digest: &Digest) {
        self.missing.lock().remove(digest);
    }

    /// The blobs whose files were found missing or damaged.
    pub fn all_missing(&self) -> Vec<Digest> {
        self.missing.lock().iter().cloned().collect()
    }

    /// Whether a blob is known to be missing. Always false for an object of a shared bucket, because another member may
    /// have repaired it.
    pub fn is_missing(&self, digest: &Digest) -> bool {
        let is_noted = self.missing.lock().contains(digest);
        is_noted && self.blobs.sharing(digest) != Sharing::Stored
    }

    /// Connects the storage with its cluster. A second call has no effect.
    pub fn set_membership(&self, membership: Weak<dyn Membership>) {
        let _ = self.membership.set(membership);
    }

    /// This node's place in a cluster, or `None` before `set_membership` is called.
    pub fn membership(&self) -> Option<Arc<dyn Membership>> {
        self.membership.get()?.upgrade()
    }

    /// Looks up a manifest. If a cluster member does not find it, the member catches up with the leader and looks
    /// again.
    ///
    /// This is needed because a push is acknowledged without waiting for a member that is slow or has just returned.
    pub async fn unless_behind<T, F: Future<Output = Result<T, Error>>>(
        &self,
        look_up: impl Fn() -> F,
    ) -> Result<T, Error> {
        let found = look_up().await;
        if !matches!(found, Err(Error::ManifestUnknown)) || !self.ledger.is_replicated() {
            return found;
        }
        let Some(membership) = self.membership() else { return found };
        membership.catch_up().await?;
        look_up().await
    }

    /// Fails if this node is a cluster member whose ledger may lack acknowledged changes.
    pub fn follows_cluster(&self) -> Result<(), Error> {
        if !self.ledger.is_replicated() {
            return Ok(());
        }
        match self.ledger.check() {
            Ok(()) | Err(LedgerError::Full) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// The group of a blob, less than [`FILE_LOCKS`].
pub(crate) fn file_group(digest: &Digest) -> usize {
    digest.bytes().next().map_or(0, usize::from)
}
