//! A volume on the node that holds its lease: reads, writes and syncs. Writes are appended to a log, which overlays the
//! compacted *base*. The background work is in `device/keeper.rs`.
//!
//! A *lease* is the right of one node to write a volume; a `Fence` identifies the lease. The *catalog* lists all
//! volumes with their leases and bases. In a cluster it also has the *tail* of each volume: the records of the log that
//! are replicated. An open volume is also called a *device*.

mod keeper;
mod space;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_runtime::disk::create_dir_durable;
use dockless_runtime::{Allocation, Priority, async_trait, timeout};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::space::LogSpace;
use crate::api::{BLOCK_BYTES, Device, IO_BYTES_MAX};
use crate::catalog::{Command, Fence, Tail};
use crate::chunk::CHUNK_BLOCKS;
use crate::error::Error;
use crate::lease_file::{LeaseFile, lock_directory};
use crate::log::Log;
use crate::name::VolumeName;
use crate::storage::Storage;
use crate::store::Pin;

/// How long a call waits for a quorum or for a chunk. The wait is longer than the restart of a machine, because one
/// error makes ext4 read-only.
///
/// The wait is limited because processes that wait for a disk cannot be killed.
const UNAVAILABLE_MAX: Duration = Duration::from_secs(120);

const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The approximate limit for the bytes of records in one `Append` command.
const APPEND_BYTES: u64 = 1 << 20;

/// If a sync has at least this many bytes of dense writes, it compacts them and replicates the resulting chunks instead
/// of the records. That way the data is sent only once.
const BULK_BYTES: u64 = 16 << 20;

/// How long a release waits for the last compaction, which continues in the background after that time.
const RELEASE_WAIT: Duration = Duration::from_millis(400);

/// The pause between attempts to lock a log that the previous device still has open.
const LOCK_RETRY: Duration = Duration::from_millis(5);

/// The progress of compaction.
#[derive(Clone, Default)]
struct CompactionProgress {
    /// The last record whose compaction was requested.
    wanted: u64,
    /// The last record that is compacted.
    compacted: u64,
    failures: u64,
    /// Why the last attempt failed, unless one has succeeded since.
    problem: Option<Error>,
}

#[derive(Clone, Default)]
struct Lifecycle {
    is_released: bool,
    /// Why the device has ended; `None` while it is open.
    ended: Option<Error>,
}

/// The compacted state that reads use besides the log, pinned against garbage collection.
struct PinnedBase {
    lease: LeaseFile,
    _pin: Pin,
}

/// The two places that have the blocks of an open volume.
#[derive(Clone)]
struct Parts {
    log: Arc<Log>,
    base: Arc<PinnedBase>,
}

/// The part of a log that awaits compaction.
pub(crate) struct LogStatus {
    pub(crate) bytes: u64,
    /// Why the last compaction failed.
    pub(crate) problem: Option<Error>,
}

pub(crate) struct OpenVolume {
    storage: Arc<Storage>,
    pub(crate) fence: Fence,
    /// The log and the base. `None` once the device has ended, so that a remaining handle does not keep the directory
    /// locked.
    parts: Mutex<Option<Parts>>,
    lifecycle: watch::Sender<Lifecycle>,
    progress: watch::Sender<CompactionProgress>,
    /// The last record that a quorum has. The mutex is held while more records are sent, so that waiting syncs share
    /// the next command.
    replicated: tokio::sync::Mutex<u64>,
    space: LogSpace,
}

/// The volumes that this node has open.
#[derive(Default)]
pub(crate) struct OpenVolumes(Mutex<BTreeMap<VolumeName, Arc<OpenVolume>>>);

impl OpenVolumes {
    /// The device of a volume, unless it has ended.
    pub(crate) fn get(&self, name: &VolumeName) -> Option<Arc<OpenVolume>> {
        self.0.lock().get(name).filter(|device| !device.has_ended()).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<OpenVolume>> {
        let mut open = self.0.lock();
        open.retain(|_, device| !device.has_ended());
        open.values().cloned().collect()
    }
}

/// How a log is opened.
pub(crate) enum Opening {
    /// The kernel relies on every acknowledged write, so the log must be complete.
    Resume,
    /// The log is rebuilt from the replicated tail if the tail has more records, or if the log is damaged. With
    /// `is_local`, synced writes may be only in this log, so damage is an error instead.
    Acquire { is_local: bool },
}

impl OpenVolume {
    /// Opens the log of a lease of this node. `pin` protects the files of the base and of `tail`.
    pub(crate) async fn open(
        storage: &Arc<Storage>,
        devices: &OpenVolumes,
        lease: LeaseFile,
        tail: Tail,
        pin: Pin,
        opening: Opening,
    ) -> Result<Arc<Self>, Error> {
        if let Some(previous) = devices.get(&lease.fence.name) {
            previous.lose();
        }
        let base = lease.base.sequence;
        let end = tail.end.max(lease.base.sequence);
        let may_rebuild = matches!(opening, Opening::Acquire { .. });
        let is_replicated = matches!(opening, Opening::Acquire { is_local: false });
        let log = loop {
            let runtime = storage.runtime.clone();
            let directory = storage.logs().join(lease.directory());
            let lease = lease.clone();
            let open = move || {
                let disk = &*runtime.disk;
                create_dir_durable(disk, directory.parent().unwrap_or(&directory))?;
                create_dir_durable(disk, &directory)?;
                let Some(lock) = lock_directory(disk, &directory)? else { return Ok(None) };
                lease.write(disk, &directory)?;
                // Use the log if it has all records up to `end`. Otherwise fail, or clear it so that it is rebuilt.
                match Log::open(&runtime, &directory, lock.clone(), base) {
                    Ok(log) if log.last() >= end => return Ok(Some(log)),
                    Ok(_) if !may_rebuild => return Err(Error::LeaseLost(lease.fence.name)),
                    Err(error) if !is_replicated => return Err(error),
                    _ => Log::clear(disk, &directory)?,
                }
                Log::open(&runtime, &directory, lock, base).map(Some)
            };
            match storage.runtime.blocking("volumes-open", open).await?? {
                Some(log) => break Arc::new(log),
                None => storage.runtime.clock.sleep(LOCK_RETRY).await,
            }
        };
        if log.last() < end {
            storage.replay(&tail, &log).await?;
        }
        let base_pin = storage.store.pin(lease.base.root.clone(), Vec::new());
        let budget = storage.runtime.budget.clone();
        let backlog = log.backlog().bytes;
        let space = storage.runtime.blocking("volumes-open", move || LogSpace::new(&budget, backlog)).await?;
        let device = Arc::new(Self {
            storage: storage.clone(),
            fence: lease.fence.clone(),
            parts: Mutex::new(Some(Parts { log, base: Arc::new(PinnedBase { lease, _pin: base_pin }) })),
            lifecycle: watch::Sender::default(),
            progress: watch::Sender::new(CompactionProgress {
                compacted: base,
                ..CompactionProgress::default()
            }),
            replicated: tokio::sync::Mutex::new(end),
            space,
        });
        drop(pin);
        devices.0.lock().insert(device.fence.name.clone(), device.clone());
        storage.runtime.spawn("volume keeper", device.clone().run_background_task());
        Ok(device)
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.lifecycle.borrow().ended.is_some()
    }

    /// Whether the volume may still be written through this device.
    pub(crate) fn is_in_use(&self) -> bool {
        self.check().is_ok()
    }

    fn lease_lost(&self) -> Error {
        Error::LeaseLost(self.fence.name.clone())
    }

    /// Ends the device as if its lease was lost. The log stays.
    pub(crate) fn lose(&self) {
        self.end(self.lease_lost());
    }

    /// Ends the device. Returns `why`, or the earlier reason if the device had ended already.
    fn end(&self, why: Error) -> Error {
        let mut first_reason = why.clone();
        self.lifecycle.send_modify(|lifecycle| first_reason = lifecycle.ended.get_or_insert(why).clone());
        self.parts.lock().take();
        self.keep_room_for_compaction();
        first_reason
    }

    fn check(&self) -> Result<(), Error> {
        let lifecycle = self.lifecycle.borrow();
        match &lifecycle.ended {
            Some(why) => Err(why.clone()),
            None if lifecycle.is_released => Err(self.lease_lost()),
            None => Ok(()),
        }
    }

    fn parts(&self) -> Result<Parts, Error> {
        let parts = self.parts.lock().clone();
        parts.ok_or_else(|| self.end(self.lease_lost()))
    }

    pub(crate) fn log_status(&self) -> LogStatus {
        let bytes = self.parts().map_or(0, |parts| parts.log.backlog().bytes);
        let problem = self.progress.borrow().problem.clone();
        LogStatus { bytes, problem }
    }

    /// Runs `work`, but cancels it with an error if the device ends first.
    async fn while_open<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let mut lifecycle = self.lifecycle.subscribe();
        let ended =
            async { lifecycle.wait_for(|lifecycle| lifecycle.ended.is_some()).await.ok()?.ended.clone() };
        tokio::select! {
            biased;
            done = work => done,
            why = ended => Err(why.unwrap_or_else(|| self.lease_lost())),
        }
    }

    /// Repeats `work` while the cluster is unavailable, for at most [`UNAVAILABLE_MAX`].
    async fn retry_while_unavailable<T, F: Future<Output = Result<T, Error>>>(
        &self,
        work: impl Fn() -> F,
    ) -> Result<T, Error> {
        let clock = &self.storage.runtime.clock;
        let mut since = None;
        self.while_open(async {
            loop {
                match work().await {
                    Err(Error::Unavailable(why))
                        if clock.monotonic() > *since.get_or_insert(clock.monotonic()) + UNAVAILABLE_MAX =>
                    {
                        let name = &self.fence.name;
                        return Err(Error::Failed(format!(
                            "the volume {name} timed out after two minutes: {why}"
                        )));
                    }
                    Err(Error::Unavailable(_)) => clock.sleep(RETRY_AFTER).await,
                    done => return done,
                }
            }
        })
        .await
    }

    /// Submits a command that needs the lease, and ends the device if the command is refused.
    async fn submit(&self, command: Command, raw: Bytes) -> Result<(), Error> {
        self.storage.submit_with(command, raw).await?.map_err(|_| self.end(self.lease_lost()))
    }

    fn size(&self) -> u64 {
        let known = self.storage.state.borrow().catalog().leased(&self.fence).map(|entry| entry.volume.size);
        known.unwrap_or(0).max(self.parts().map_or(0, |parts| parts.base.lease.size))
    }

    async fn read(&self, offset: u64, length: usize) -> Result<Bytes, Error> {
        self.check()?;
        if length > IO_BYTES_MAX {
            return Err(Error::Invalid(format!("a read may have {IO_BYTES_MAX} bytes, not {length}")));
        }
        let end = offset.saturating_add(length as u64).min(self.size());
        if end <= offset {
            return self.check().map(|()| Bytes::new());
        }
        let blocks = (offset / BLOCK_BYTES) as u32..end.div_ceil(BLOCK_BYTES) as u32;
        let read = self.retry_while_unavailable(|| async {
            // Read the log before the base: a compaction replaces the base before it trims the log.
            let newer = self.parts()?.log.find(&blocks);
            let base = self.parts()?.base;
            let blocks = blocks.clone();
            self.storage.with_files(move |store| store.read(&base.lease.base.root, &newer, &blocks)).await
        });
        let skipped = (offset % BLOCK_BYTES) as usize;
        Ok(Bytes::from(read.await?).slice(skipped..skipped + (end - offset) as usize))
    }

    /// Converts a range of bytes to a range of blocks. Fails unless it has whole blocks within the volume.
    fn blocks(&self, offset: u64, length: u64) -> Result<Range<u32>, Error> {
        let size = self.size();
        self.check()?;
        let is_whole = offset.is_multiple_of(BLOCK_BYTES) && length.is_multiple_of(BLOCK_BYTES);
        match offset.checked_add(length).filter(|end| *end <= size && is_whole) {
            Some(end) => Ok((offset / BLOCK_BYTES) as u32..(end / BLOCK_BYTES) as u32),
            None => Err(Error::Invalid(format!(
                "{length} bytes at {offset} are not whole blocks of {BLOCK_BYTES} bytes within the {size} of the volume"
            ))),
        }
    }

    /// Appends a write, or zeros if `data` is empty.
    async fn append(self: &Arc<Self>, blocks: Range<u32>, data: Bytes) -> Result<(), Error> {
        if blocks.is_empty() {
            return Ok(());
        }
        let storage = self.storage.clone();
        let log = self.parts()?.log;
        let bytes = data.len() as u64;
        let backlog = log.backlog().bytes;
        // The oldest record that is not compacted yet.
        let oldest = log.last().min(self.progress.borrow().compacted + 1);
        if backlog >= storage.settings.compact_bytes {
            self.request_compaction(oldest);
            if backlog >= 4 * storage.settings.compact_bytes {
                self.retry_while_unavailable(|| self.wait_until_compacted(oldest)).await?;
            }
        }
        let mut appended = self.write_record(log.clone(), blocks.clone(), data.clone(), None).await;
        if matches!(appended, Err(Error::Full(_))) {
            let mut allocated = self.allocate(&blocks).await;
            // Wait for compaction and try again: a running compaction holds its space twice, as an allocation and as
            // new chunks.
            if matches!(allocated, Err(Error::Full(_)))
                && backlog > 0
                && self.wait_until_compacted(log.last()).await.is_ok()
            {
                allocated = self.allocate(&blocks).await;
            }
            appended = match allocated {
                Ok(allocation) => self.write_record(log, blocks, data, Some(allocation)).await,
                Err(error) => Err(error),
            };
        }
        if matches!(appended, Err(Error::Full(_))) {
            // Request a compaction, which frees the space of overwritten blocks.
            self.request_compaction(oldest);
        }
        appended?;
        self.storage.counters.written_bytes.inc_by(bytes);
        Ok(())
    }

    /// Appends one record to the log. Without an `allocation`, it allocates disk space without waiting. Zeros need no
    /// allocation, since they free space.
    async fn write_record(
        self: &Arc<Self>,
        log: Arc<Log>,
        blocks: Range<u32>,
        data: Bytes,
        mut allocation: Option<Allocation>,
    ) -> Result<(), Error> {
        let this = self.clone();
        let write = move || {
            if allocation.is_none() && !data.is_empty() {
                let budget = &this.storage.runtime.budget;
                allocation = Some(budget.try_allocate(Priority::Volume, space::needed_for(&blocks))?);
            }
            log.append(&blocks, &data)?;
            this.keep_room_for_compaction();
            drop(allocation);
            Ok(())
        };
        self.storage.runtime.blocking_in_place("volumes-write", write).await?
    }

    /// Asks the background task to compact the records up to `sequence`.
    fn request_compaction(&self, sequence: u64) {
        self.progress.send_if_modified(|progress| {
            let is_more = sequence > progress.wanted;
            progress.wanted = progress.wanted.max(sequence);
            is_more
        });
    }

    /// Waits until the records up to `sequence` are compacted, or an attempt has failed.
    async fn wait_until_compacted(&self, sequence: u64) -> Result<(), Error> {
        let mut progress = self.progress.subscribe();
        let failures = progress.borrow().failures;
        self.request_compaction(sequence);
        let attempt_ended = progress.wait_for(|current| {
            let has_failed = current.failures > failures && current.problem.is_some();
            current.compacted >= sequence || has_failed
        });
        let current = self
            .while_open(async { Ok(attempt_ended.await.map_err(|_| self.lease_lost())?.clone()) })
            .await?;
        match current.problem {
            Some(problem) if current.compacted < sequence => Err(problem),
            _ => Ok(()),
        }
    }

    /// Compacts all acknowledged writes into the base in the catalog.
    pub(crate) async fn compact_all(&self) -> Result<(), Error> {
        self.wait_until_compacted(self.parts()?.log.last()).await
    }

    async fn sync(&self) -> Result<(), Error> {
        let log = self.parts()?.log;
        let began = self.storage.runtime.clock.monotonic();
        // Read `last` before checking for a cluster: if this node has just founded a cluster, it sends that cluster all
        // records that exist at that moment.
        let last = log.last();
        let synced = match self.storage.replicas() {
            Some(_) => self.retry_while_unavailable(|| self.replicate(&log, last)).await,
            None => {
                let sync = move || log.sync(last);
                self.storage.runtime.blocking_in_place("volumes-sync", sync).await?.map_err(|error| {
                    Error::Failed(format!("the log of the volume {} was not synced ({error}): check the disk, then mount it again", self.fence.name))
                })
            }
        };
        let took = self.storage.runtime.clock.monotonic().saturating_sub(began);
        self.storage.counters.sync_seconds.observe(took.as_secs_f64());
        synced.map_err(|why| self.end(why))
    }

    /// Replicates the records up to `last` to a quorum.
    async fn replicate(&self, log: &Arc<Log>, last: u64) -> Result<(), Error> {
        let mut replicated = self.replicated.lock().await;
        let mut is_first_round = true;
        loop {
            *replicated = self.progress.borrow().compacted.max(*replicated);
            let after = *replicated;
            if after >= last {
                return Ok(());
            }
            // Writes are dense if they have at least half the bytes of the chunks that they change.
            let is_dense = |bytes| log.chunk_count() * u64::from(CHUNK_BLOCKS) * BLOCK_BYTES <= 2 * bytes;
            let bytes = log.bytes_after(after);
            let compacts_instead = is_first_round && bytes >= BULK_BYTES && is_dense(bytes);
            is_first_round = false;
            if compacts_instead {
                // If the compaction fails, the records are sent instead.
                let _ = self.wait_until_compacted(last).await;
                continue;
            }
            let job_log = log.clone();
            let read = self
                .storage
                .runtime
                .blocking_in_place("volumes-read", move || job_log.records_after(after, APPEND_BYTES));
            if let Some((records, end)) = read.await?? {
                self.submit(Command::Append(self.fence.clone()), records).await?;
                *replicated = end;
            }
        }
    }

    pub(crate) async fn release(&self) -> Result<(), Error> {
        if self.lifecycle.borrow().is_released {
            return Ok(());
        }
        self.sync().await?;
        self.retry_while_unavailable(|| self.renew_if_local()).await?;
        self.retry_while_unavailable(|| self.submit(Command::Release(self.fence.clone()), Bytes::new()))
            .await?;
        self.lifecycle.send_modify(|lifecycle| lifecycle.is_released = true);
        // Wake the background task, which compacts the rest of the log and closes the lease.
        self.progress.send_modify(|_| {});
        let closed = self.while_open(std::future::pending::<Result<(), Error>>());
        let _ = timeout(&*self.storage.runtime.clock, RELEASE_WAIT, closed).await;
        Ok(())
    }
}

/// The user's handle to an open volume. Dropping it closes the log, unless the volume was released and is being
/// compacted.
pub(crate) struct Handle(pub(crate) Arc<OpenVolume>);

impl Drop for Handle {
    fn drop(&mut self) {
        if self.0.is_in_use() {
            self.0.lose();
        }
    }
}

#[async_trait]
impl Device for Handle {
    fn token(&self) -> u64 {
        self.0.fence.token
    }

    fn size(&self) -> u64 {
        self.0.size()
    }

    async fn read(&self, offset: u64, length: usize) -> Result<Bytes, Error> {
        self.0.read(offset, length).await
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), Error> {
        if data.len() > IO_BYTES_MAX {
            return Err(Error::Invalid(format!("a write may have {IO_BYTES_MAX} bytes, not {}", data.len())));
        }
        self.0.append(self.0.blocks(offset, data.len() as u64)?, data).await
    }

    async fn zero(&self, offset: u64, length: u64) -> Result<(), Error> {
        self.0.append(self.0.blocks(offset, length)?, Bytes::new()).await
    }

    async fn sync(&self) -> Result<(), Error> {
        self.0.check()?;
        self.0.sync().await
    }

    async fn release(&self) -> Result<(), Error> {
        self.0.release().await
    }

    async fn lost(&self) -> Error {
        let mut lifecycle = self.0.lifecycle.subscribe();
        let _ = lifecycle.wait_for(|lifecycle| lifecycle.is_released || lifecycle.ended.is_some()).await;
        self.0.check().err().unwrap_or_else(|| self.0.lease_lost())
    }
}
