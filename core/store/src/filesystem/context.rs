//! What all parts of the filesystem storage driver share: the runtime, the paths, the limits and the allocation of
//! space.

use std::sync::Arc;

use dockless_runtime::disk::DirectIo;
use dockless_runtime::{Allocation, Disk, Priority, Runtime};

use super::layout::Layout;
use crate::error::StoreError;
use crate::settings::Settings;

/// How often the progress of an upload is recorded, and which disks count as fast.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    /// The progress is synced after this many bytes, so a power failure loses at most this much of an upload.
    ///
    /// The default is 64 MiB, because a fast client resends that in a fraction of a second, and each durable record
    /// costs two syncs.
    pub(crate) durable_every_bytes: u64,
    /// The progress is recorded without a sync after this many bytes, so a killed process loses at most this much of an
    /// unfinished request.
    ///
    /// With the default of 8 MiB, a record adds one small write to every eight large writes.
    pub(crate) record_every_bytes: u64,
    /// Blobs bypass the page cache on a disk that writes this many bytes per second.
    ///
    /// With the default of 800 MB/s, the disk reads about as fast as a link of 10 Gbit/s carries, so a pull right after a
    /// push does not wait for it.
    pub(crate) direct_rate_min: u64,
}

impl Default for Pace {
    fn default() -> Self {
        Self { durable_every_bytes: 64 << 20, record_every_bytes: 8 << 20, direct_rate_min: 800_000_000 }
    }
}

pub(crate) struct Context {
    pub(crate) runtime: Runtime,
    pub(crate) layout: Layout,
    pub(crate) settings: Settings,
    pub(crate) pace: Pace,
    pub(crate) direct_io: Arc<DirectIo>,
}

impl Context {
    pub(crate) fn new(runtime: Runtime, layout: Layout, settings: Settings, pace: Pace) -> Self {
        Self { runtime, layout, settings, pace, direct_io: DirectIo::new(pace.direct_rate_min) }
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        &*self.runtime.disk
    }

    /// Allocates disk space, but only if it is free now. Blocks.
    pub(crate) fn try_allocate(&self, bytes: u64) -> Result<Allocation, StoreError> {
        Ok(self.runtime.budget.try_allocate(Priority::Push, bytes)?)
    }

    /// Allocates disk space, and evicts cache entries if necessary. This costs a thread switch, so blocking jobs call
    /// `try_allocate` first.
    pub(crate) async fn allocate(&self, bytes: u64) -> Result<Allocation, StoreError> {
        Ok(self.runtime.budget.allocate(Priority::Push, bytes).await?)
    }

    /// Runs work that allocates `bytes`. If the disk is full, evicts cache entries to free that space, and runs the
    /// work once more.
    pub(crate) async fn with_room<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        bytes: u64,
        work: impl Fn() -> F,
    ) -> Result<T, StoreError> {
        match work().await {
            Err(StoreError::DiskFull) => drop(self.allocate(bytes).await?),
            done => return done,
        }
        work().await
    }
}
