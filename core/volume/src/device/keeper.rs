//! The background task of an open volume: it watches and renews the lease, and compacts the log of writes.
//!
//! A node may write a volume only while it holds the volume's lease. The leases are recorded in the catalog, which
//! lists all volumes.
//!
//! Writes go to a log first. Compaction applies the log to the volume's chunk files, and the result is the new *base*
//! of the volume. A small change is stored as a patch beside its chunk, and is merged into the chunk later.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_runtime::timeout;

use super::{OpenVolume, Parts, PinnedBase, RETRY_AFTER};
use crate::catalog::{Base, Command};
use crate::error::Error;
use crate::extents::Extents;

/// How often the task checks whether the log needs compaction.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// A log that has not grown for this long is compacted.
const IDLE: Duration = Duration::from_secs(30);

/// A log that zeroes this many bytes of the volume is compacted early, so that their space is freed.
const ZEROED_BYTES: u64 = 8 << 20;
/// The number of checks by which that early compaction is delayed.
const ZEROED_CHECKS: u32 = 3;

/// Limits the log segments that failed compactions create. Each attempt normally begins a new segment. Once the log has
/// this many segments, a retry reuses the records of the previous attempt instead.
const SEGMENTS_MAX: usize = 8;

/// The pause after a failed compaction, unless the cause was an unavailable cluster.
const FAILED_PAUSE: Duration = Duration::from_secs(2);

impl OpenVolume {
    pub(super) async fn run_background_task(self: Arc<Self>) {
        let work = async {
            tokio::select! {
                biased;
                why = self.watch_lease() => Err::<(), _>(why),
                why = self.keep_renewing() => Err(why),
                why = self.keep_compacting() => Err(why),
            }
        };
        let Err(why) = self.while_open(work).await else { return };
        if self.is_in_use() {
            // `self.fence` identifies the volume and this node's lease on it.
            tracing::warn!(volume = %self.fence.name, "{why}");
        }
        self.end(why);
    }

    async fn watch_lease(&self) -> Error {
        let _ = self.storage.state.subscribe().wait_for(|state| state.has_ended(&self.fence)).await;
        self.lease_lost()
    }

    /// Renews the lease whenever another node asks for it. If this node took the lease before it joined a cluster, the
    /// renewal also registers the lease with the cluster.
    async fn keep_renewing(&self) -> Error {
        let mut state = self.storage.state.subscribe();
        loop {
            let is_due = state.wait_for(|state| {
                let lease = state.catalog().leased(&self.fence).and_then(|entry| entry.lease.as_ref());
                let member = state.replicas.as_ref().map(|replicas| replicas.member());
                lease.zip(member).is_some_and(|(lease, member)| {
                    // Renew if another node wants the lease, if the lease was taken without a cluster, or if the lease
                    // does not have this node's current member id.
                    lease.challenge.is_some() || lease.is_local || lease.member != Some(member)
                })
            });
            if is_due.await.is_err() {
                return self.lease_lost();
            }
            match self.renew().await {
                Ok(()) => {}
                Err(Error::Unavailable(_)) => self.storage.runtime.clock.sleep(RETRY_AFTER).await,
                Err(why) => return why,
            }
        }
    }

    /// Whether synced writes may be only in this node's log, because they were made without a cluster.
    fn is_local(&self) -> bool {
        let state = self.storage.state.borrow();
        let lease = state.catalog().leased(&self.fence).and_then(|entry| entry.lease.as_ref());
        lease.is_none_or(|lease| lease.is_local)
    }

    pub(super) async fn renew_if_local(&self) -> Result<(), Error> {
        if self.is_local() { self.renew().await } else { Ok(()) }
    }

    async fn renew(&self) -> Result<(), Error> {
        let Some(replicas) = self.storage.replicas() else { return Ok(()) };
        if self.is_local() {
            let log = self.parts()?.log;
            self.replicate(&log, log.last()).await?;
        }
        self.submit(Command::Renew { fence: self.fence.clone(), member: replicas.member() }, Bytes::new())
            .await
    }

    async fn keep_compacting(&self) -> Error {
        let clock = &*self.storage.runtime.clock;
        let mut progress = self.progress.subscribe();
        let mut last_seen = 0;
        let mut grew_at = clock.monotonic();
        let mut zeroed_checks = 0;
        // The records that a failed compaction covered. The retry may reuse them.
        let mut frozen = None;
        let mut space_checked_at = clock.monotonic();
        // The numbers of the pages (1 GiB ranges of the volume) that still have patches to merge.
        let mut unmerged = BTreeSet::new();
        loop {
            let (log, base_sequence) = match self.parts() {
                Ok(Parts { log, base }) => (log, base.lease.base.sequence),
                Err(why) => return why,
            };

            // Notice new records.
            let last = log.last();
            if last != last_seen {
                last_seen = last;
                grew_at = clock.monotonic();
                if clock.monotonic() >= space_checked_at + CHECK_EVERY {
                    space_checked_at = clock.monotonic();
                    if self.is_short_of_room(&log).await {
                        self.request_compaction(last_seen);
                    }
                }
            }

            // Decide whether the log needs compaction.
            zeroed_checks = if log.backlog().zeroed >= ZEROED_BYTES { zeroed_checks + 1 } else { 0 };
            let is_released = self.lifecycle.borrow().is_released;
            let is_wanted = progress.borrow_and_update().wanted > base_sequence;
            let must_finish = is_released || frozen.is_some();
            // An urgent compaction runs before pending merges. A requested compaction is urgent only while the log is
            // smaller than `compact_bytes`. Otherwise constant writes would keep the merges from ever running.
            let is_urgent =
                must_finish || (is_wanted && log.backlog().bytes < self.storage.settings.compact_bytes);
            let is_due = is_wanted
                || must_finish
                || zeroed_checks > ZEROED_CHECKS
                || clock.monotonic() >= grew_at + IDLE;

            // Take the first action that applies: adopt a newer base, merge patches, compact, close the lease, or wait.
            let done = match self.adopt().await {
                Ok(true) => Ok(()),
                Ok(false) if !unmerged.is_empty() && !is_urgent => {
                    unmerged = self.merge(unmerged).await.unwrap_or_else(|error| {
                        tracing::warn!(volume = %self.fence.name, %error, "cannot merge the patches of a volume; a later compaction tries again");
                        BTreeSet::new()
                    });
                    Ok(())
                }
                Ok(false) if is_due && last_seen > base_sequence => {
                    self.compact(&mut frozen, &mut unmerged).await
                }
                Ok(false) if is_released => {
                    match self.submit(Command::Close(self.fence.clone()), Bytes::new()).await {
                        Ok(()) => return self.lease_lost(),
                        failed => failed,
                    }
                }
                Ok(false) => {
                    frozen = None;
                    drop(log);
                    let _ = timeout(clock, CHECK_EVERY, progress.changed()).await;
                    continue;
                }
                Err(error) => Err(error),
            };

            // Report a failure, and back off.
            let Err(error) = done else { continue };
            let pause = if matches!(error, Error::Unavailable(_)) { RETRY_AFTER } else { FAILED_PAUSE };
            self.progress.send_modify(|progress| {
                if progress.problem.is_none() {
                    tracing::warn!(volume = %self.fence.name, %error, "cannot compact the log of a volume");
                }
                progress.failures += 1;
                progress.problem = Some(error);
            });
            clock.sleep(pause).await;
        }
    }

    /// Compacts the log into a new base of the catalog. After a failed attempt, `frozen` keeps the last sequence number
    /// and the index of the records that the attempt covered.
    async fn compact(
        &self,
        frozen: &mut Option<(u64, Extents)>,
        unmerged: &mut BTreeSet<u32>,
    ) -> Result<(), Error> {
        let storage = &self.storage;
        let Parts { log, base: old } = self.parts()?;
        let earlier = frozen.take().filter(|(sequence, _)| *sequence > old.lease.base.sequence);
        let (sequence, extents) = match earlier {
            // Retry with the same records if the log has too many segments. Otherwise freeze the log, which begins a
            // new segment and returns the records written so far.
            Some(earlier) if log.segment_count() >= SEGMENTS_MAX => frozen.insert(earlier),
            _ => frozen.insert(storage.runtime.blocking("volumes-freeze", move || log.freeze()).await??),
        };
        // After a failure, check for a quorum first: without one, the new chunks would be written in vain.
        if self.progress.borrow().problem.is_some() {
            storage.catch_up().await?;
        }
        *unmerged = self.step(&old.lease.base, *sequence, extents, unmerged.clone()).await?;
        *frozen = None;
        Ok(())
    }

    /// Merges some patches of these pages into their chunks. Returns the pages that need another step.
    async fn merge(&self, pages: BTreeSet<u32>) -> Result<BTreeSet<u32>, Error> {
        // Free the files that the last step has replaced, so that replaced files do not pile up from step to step.
        self.storage.collect().await?;
        let old = self.parts()?.base;
        self.step(&old.lease.base, old.lease.base.sequence, &Extents::default(), pages).await
    }

    /// Replaces the base `old`, which the caller has pinned, by a base that has the records up to `sequence`. Returns
    /// the pages that need another step.
    async fn step(
        &self,
        old: &Base,
        sequence: u64,
        newer: &Extents,
        unmerged: BTreeSet<u32>,
    ) -> Result<BTreeSet<u32>, Error> {
        let storage = &self.storage;
        let name = &self.fence.name;
        let step = storage.next_step(&old.root, unmerged).await?;
        let is_merge = sequence == old.sequence;
        let compacted = storage.compact(&old.root, newer, step).await?;
        if is_merge && compacted.root == old.root {
            return Ok(BTreeSet::new());
        }
        storage.stage(name, Some(self.fence.clone()), &compacted.root, &compacted.new).await?;
        let base = Base { root: compacted.root, sequence, merges: if is_merge { old.merges + 1 } else { 0 } };
        // Make the catalog accept the new base only if `old` is still current, because the two bases share files.
        let after = Some(old.version());
        storage.change(name, Command::Checkpoint { fence: self.fence.clone(), base, after }).await?;
        drop(compacted.pin);
        Ok(compacted.unmerged)
    }

    /// Adopts a newer base or size from the catalog, and trims the log. Returns whether anything was newer.
    async fn adopt(&self) -> Result<bool, Error> {
        let storage = &self.storage;
        let Parts { log, base: old } = self.parts()?;
        let new = {
            let state = storage.state.borrow();
            let mut lease = old.lease.clone();
            if let Some(entry) = state.catalog().leased(&self.fence) {
                lease.update(entry);
            }
            if lease == old.lease {
                return Ok(false);
            }
            Arc::new(PinnedBase { _pin: storage.store.pin(lease.base.root.clone(), Vec::new()), lease })
        };
        let disk = storage.runtime.disk.clone();
        let directory = storage.logs().join(new.lease.directory());
        let sequence = new.lease.base.sequence;
        let lease = new.lease.clone();
        // Keep the log open until the lease file is written, because the log holds the lock of the directory.
        let locked = log.clone();
        let write = move || lease.write(&*disk, &directory).map(|()| drop(locked));
        storage.runtime.blocking("volumes-adopt", write).await??;
        if let Some(parts) = &mut *self.parts.lock() {
            parts.base = new;
        }
        // Report the progress before the trim, so that a sync does not look for the trimmed records.
        self.progress.send_modify(|progress| {
            progress.compacted = sequence;
            progress.problem = None;
        });
        storage.runtime.blocking("volumes-trim", move || log.trim(sequence)).await??;
        self.keep_room_for_compaction();
        // Wake garbage collection: the chunks of the old base can be deleted now.
        storage.state.send_modify(|_| {});
        Ok(true)
    }
}
