//! Background work on all volumes: runs garbage collection, copies the files that this member lacks, releases leases
//! that were not resumed, and scrubs (verifies) the chunk store.
//!
//! The *catalog* lists the volumes. A *lease* is the right of one node to write a volume, and a *device* is a volume
//! that is open under a lease. A *root* lists the files of a volume, in *pages*. A new root is *staged* (protected from
//! garbage collection) while its files are copied to a quorum.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dockless_registry::RequestContext;
use dockless_runtime::{StateFile, Worker, timeout};
use futures_util::{StreamExt as _, stream};

use crate::catalog::Command;
use crate::chunk::{ChunkId, FILE_BYTES_MAX};
use crate::device::Handle;
use crate::engine::Engine;
use crate::error::Error;
use crate::name::VolumeName;
use crate::storage::{CHUNKS_AT_ONCE, Need, Storage};
use crate::store::Store;

/// The minimum pause between two rounds of garbage collection. After a slow collection, the pause is twenty times the
/// duration of that collection.
const PAUSE: Duration = Duration::from_secs(1);

/// The time between two rounds while the catalog does not change.
const IDLE_PAUSE: Duration = Duration::from_secs(20);

/// How long a lease of this node may be without a device before the lease is released. After a restart, the node
/// resumes its mounts within this time.
const RESUMED_WITHIN: Duration = Duration::from_secs(60);

/// How long a root may stay staged, in milliseconds: enough to copy the largest volume to a quorum.
const STAGED_MAX_MS: u64 = 12 * 3_600_000;

/// The pause after each file, which limits the scrub to about 20 MiB a second.
const SCRUB_PAUSE: Duration = Duration::from_millis(50);

/// The file that records when the last scrub ended, in milliseconds since 1970.
const SCRUB_FILE: &str = "scrubbed";

impl Storage {
    /// Verifies all files if the last scrub ended at least `every` ago.
    async fn scrub(self: &Arc<Self>, every: Duration) -> Result<(), Error> {
        let runtime = &self.runtime;
        let scrubbed = StateFile::<u64>::text(self.settings.directory.join(SCRUB_FILE), 64);
        let last_ms = scrubbed.load_async(runtime).await.ok().flatten().unwrap_or(0);
        if Duration::from_millis(runtime.clock.unix_ms().abs_diff(last_ms)) < every {
            return Ok(());
        }
        let this = self.clone();
        let files = runtime.blocking("volumes-scrub", move || this.store.list()).await??;
        for file in files.iter().copied() {
            let this = self.clone();
            // Drop the result: the store remembers which files are damaged.
            runtime.blocking("volumes-scrub", move || drop(this.store.get(file))).await?;
            runtime.clock.sleep(SCRUB_PAUSE).await;
        }
        if !files.is_empty() {
            scrubbed.save_async(runtime, &runtime.clock.unix_ms()).await?;
            // Wake garbage collection, which finds the damaged files and starts their repair.
            self.state.send_modify(|_| {});
        }
        Ok(())
    }
}

impl Engine {
    pub(crate) fn start_maintenance(self: &Arc<Self>) {
        let storage = self.storage.clone();
        let runtime = &self.storage.runtime;
        runtime.spawn("volume chunks", self.clone().keep_collecting_and_repairing());
        runtime.spawn("volume backups", storage.clone().keep_removing_abandoned());
        if !storage.settings.read_only {
            runtime.spawn("volume leases", self.clone().keep_releasing_unused_leases());
        }
        if let Some(every) = storage.settings.scrub_every {
            let period = every.clamp(PAUSE, Duration::from_secs(3_600));
            Worker::every(runtime, "verifying the chunks of volumes", period)
                .first_after(period)
                .spawn(&storage, move |storage| async move { storage.scrub(every).await });
        }
    }

    async fn keep_collecting_and_repairing(self: Arc<Self>) {
        let storage = &self.storage;
        let clock = &*self.storage.runtime.clock;
        let mut state = storage.state.subscribe();
        let mut worker =
            Worker::every(&storage.runtime, "deleting unused chunks of volumes", PAUSE).first_after(PAUSE);
        while worker.next_round().await {
            state.mark_unchanged();
            let is_current = storage.is_current() || storage.catch_up().await.is_ok();
            let began = clock.monotonic();
            let collected = storage.collect().await;
            let pause = PAUSE.max(clock.monotonic().saturating_sub(began) * 20);
            worker.record(&collected);
            worker.set_period(pause);
            let Ok(lacking) = collected else { continue };
            if !is_current {
                // Only count the lacking files and fetch none, because the catalog may be outdated.
                continue;
            }
            let fetching: Vec<_> = lacking.iter().map(|file| self.repair(*file)).collect();
            let mut fetching = stream::iter(fetching).buffer_unordered(CHUNKS_AT_ONCE);
            let mut has_repaired = false;
            let recount_at = clock.monotonic() + 5 * pause;
            while let Some(is_repaired) = fetching.next().await {
                has_repaired |= is_repaired;
                // Stop to count again, so that the status shows the progress of a long copy.
                if has_repaired && clock.monotonic() > recount_at {
                    worker.set_period(Duration::ZERO);
                    break;
                }
            }
            drop(fetching);
            if has_repaired {
                // Do not wait for a change of the catalog: a page that has arrived may list more files to fetch.
                let _ = storage.sync_files().await;
            } else {
                let _ = timeout(clock, IDLE_PAUSE, state.changed()).await;
            }
        }
    }

    /// Gets a file from another member, or from a snapshot in the registry. Returns whether that succeeded.
    async fn repair(&self, file: ChunkId) -> bool {
        if self.storage.obtain(file, Need::Copy).await.is_ok() {
            return true;
        }
        let from_snapshot = async {
            let registry = self.registry().ok()?;
            let digest = file.digest();
            let repository = registry.stored().view().ok()?.blob_holders(&digest, None, 1).ok()?.pop()?;
            let context = RequestContext::by_owner(&repository);
            let bytes = registry.blob_bytes(&context, &digest, FILE_BYTES_MAX).await.ok()??;
            let store =
                move |store: &Store| Ok(ChunkId::of(&bytes) == file && store.put(file, &bytes).is_ok());
            self.storage.with_files(store).await.ok()
        };
        from_snapshot.await.unwrap_or(false)
    }

    /// Releases the leases of this node that have no device. A release also compacts the volume's log of writes.
    async fn keep_releasing_unused_leases(self: Arc<Self>) {
        let storage = &self.storage;
        let clock = &*self.storage.runtime.clock;
        // The key is the name of a volume and the fencing token of its lease.
        let mut closed_since: BTreeMap<(VolumeName, u64), Duration> = BTreeMap::new();
        let mut worker = Worker::every(&storage.runtime, "releasing unused leases of volumes", 5 * PAUSE)
            .first_after(5 * PAUSE);
        while worker.next_round().await {
            if !storage.is_current() {
                continue;
            }
            let now = clock.monotonic();
            let now_ms = clock.unix_ms();
            let catalog = storage.state.borrow().catalog().clone();

            // Track since when each lease of this node has been without a device.
            let mut still_closed = BTreeMap::new();
            for (name, entry) in &catalog.volumes {
                let is_own = entry.lease.as_ref().is_some_and(|lease| self.is_own(lease));
                if is_own && self.devices.get(name).is_none() {
                    let lease = (name.clone(), entry.token);
                    let since = closed_since.get(&lease).copied().unwrap_or(now);
                    still_closed.insert(lease, since);
                }
            }
            closed_since = still_closed;

            for ((name, token), since) in &mut closed_since {
                if now < *since + RESUMED_WITHIN {
                    continue;
                }
                *since = now;
                if let Err(error) = self.release_closed(name, *token).await {
                    tracing::warn!(volume = %name, %error, "cannot release the unused lease of a volume");
                }
            }

            // Give up the roots that were staged too long ago.
            for (name, (_, at_ms)) in catalog.staged {
                if now_ms > at_ms + STAGED_MAX_MS {
                    // Ignore a failure: the next round tries again.
                    let _ = storage.submit(Command::Unstage { name, at_ms }).await;
                }
            }
        }
    }

    async fn release_closed(&self, name: &VolumeName, token: u64) -> Result<(), Error> {
        let _locked = self.lock_volume(name).await;
        if self.devices.get(name).is_some() || self.storage.entry(name)?.token != token {
            return Ok(());
        }
        let device = Handle(self.open_own(name).await?);
        let released = timeout(&*self.storage.runtime.clock, 5 * PAUSE, device.0.release()).await;
        released.unwrap_or_else(|_| Err(Error::Unavailable("the cluster does not answer".to_owned())))
    }
}
