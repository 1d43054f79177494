//! Makes room by evicting the least recently used entries of all caches.

use std::cmp::Reverse;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _};
use tokio::sync::oneshot;

use super::{Allocation, DiskBudget, Priority};
use crate::async_trait;
use crate::clock::timeout;
use crate::runtime::Runtime;
use crate::worker::Worker;

/// How long a writer waits for evictions. Clients give up on a request that is silent for much longer.
const EVICTED_WITHIN: Duration = Duration::from_secs(15);

/// How long a list of entries is used. Listing reads all cached images.
const LISTED_FOR: Duration = Duration::from_secs(60);

/// While there is too little to evict, listing takes at most one part in so many of the time.
const LISTING_SHARE: u32 = 10;

/// Some file systems count deleted files as free only after a moment.
const FREED_AFTER: Duration = Duration::from_millis(250);

/// How often the free space is measured, and how long the next eviction waits if one did not free enough.
const WATCH_EVERY: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// A cache on the disk.
#[async_trait]
pub trait Evictable: Send + Sync {
    /// The entries that nothing needs now.
    async fn entries(self: Arc<Self>) -> Vec<CacheEntry>;
}

/// Something that can be deleted to make room.
pub struct CacheEntry {
    /// Its last use, in milliseconds since 1970.
    pub used_ms: u64,
    /// About how much it takes.
    pub bytes: u64,
    /// Whether it cannot be fetched or made again. Such an entry goes after all others, and only if a write then fits.
    pub is_irreplaceable: bool,
    /// Deletes its files unless it was used since it was listed, and returns the freed bytes. It must not allocate, nor
    /// wait for somebody who does.
    pub evict: BoxFuture<'static, u64>,
}

impl CacheEntry {
    /// An entry that frees all its `bytes` or none. `remove` returns whether it has deleted the entry.
    pub fn new(used_ms: u64, bytes: u64, remove: impl Future<Output = bool> + Send + 'static) -> Self {
        let evict = Box::pin(remove.map(move |is_removed| if is_removed { bytes } else { 0 }));
        Self { used_ms, bytes, is_irreplaceable: false, evict }
    }
}

/// The entries of all caches.
#[derive(Default)]
pub(super) struct EvictionQueue {
    /// The next to go is the last.
    entries: Vec<CacheEntry>,
    bytes: u64,
    listed_at: Duration,
    listing_took: Duration,
    /// Until when the caches are not listed again, because they had too little.
    exhausted_until: Duration,
}

/// What an eviction is for.
#[derive(Clone, Copy)]
enum Goal {
    /// Entries go only if all of them together make a write fit.
    Write,
    /// Entries go even if they are not enough, but irreplaceable ones stay.
    Headroom,
}

impl DiskBudget {
    /// Lets a cache give way for as long as it exists.
    pub fn register(&self, cache: Weak<dyn Evictable>) {
        let mut caches = self.caches.lock();
        caches.retain(|cache| cache.strong_count() > 0);
        caches.push(cache);
    }

    /// Allocates space, and evicts from caches if that makes it fit.
    ///
    /// # Errors
    /// `StorageFull`.
    pub fn allocate(
        self: &Arc<Self>,
        priority: Priority,
        bytes: u64,
    ) -> BoxFuture<'_, io::Result<Allocation>> {
        Box::pin(async move {
            let Some(disk) = &self.disk else { return self.try_allocate(priority, bytes) };
            if let Ok(allocation) = self.attempt(&disk.runtime, priority, bytes).await {
                return Ok(allocation);
            }
            let evicting = self.evict_for(&disk.runtime, priority, bytes, Goal::Write);
            let allocated = timeout(&*disk.runtime.clock, EVICTED_WITHIN, evicting).await;
            allocated.ok().flatten().ok_or_else(|| ErrorKind::StorageFull.into())
        })
    }

    /// Keeps the ballast, and makes caches give way to whatever else fills the disk. Never returns if there is a disk.
    pub async fn watch(self: Arc<Self>) {
        let Some(runtime) = self.disk.as_ref().map(|disk| &disk.runtime) else { return };
        let mut worker = Worker::every(runtime, "keeping room on the disk", WATCH_EVERY);
        while worker.next_round().await {
            let this = self.clone();
            // Only log this failure: a full disk is a problem already.
            if let Ok(Err(error)) =
                runtime.blocking("write the ballast", move || this.restore_ballast()).await
            {
                tracing::debug!(%error, "writing the ballast file failed; retrying");
            }
            let has_room = self.evict_for(runtime, Priority::Cache, 0, Goal::Headroom).await.is_some();
            // Restore the reserve now: a node below it may get no push that would trigger this eviction.
            if !has_room && self.queue.lock().await.bytes > 0 {
                drop(self.evict_for(runtime, Priority::Push, 0, Goal::Write).await);
            }
            worker.set_period(if has_room { WATCH_EVERY } else { RETRY_AFTER });
        }
    }

    async fn attempt(
        self: &Arc<Self>,
        runtime: &Runtime,
        priority: Priority,
        bytes: u64,
    ) -> Result<Allocation, u64> {
        let this = self.clone();
        runtime.blocking("free space", move || this.decide(priority, bytes)).await.unwrap_or(Err(u64::MAX))
    }

    async fn evict_for(
        self: &Arc<Self>,
        runtime: &Runtime,
        priority: Priority,
        bytes: u64,
        goal: Goal,
    ) -> Option<Allocation> {
        let (mut is_listed, mut freed, mut expected) = (false, 0, None);
        loop {
            // Taken for each entry, so that a long eviction does not hold up a writer that needs little.
            let mut queue = self.queue.lock().await;
            let now = runtime.clock.monotonic();
            if now > queue.listed_at + LISTED_FOR {
                (queue.entries, queue.bytes) = (Vec::new(), 0);
            }
            let lacking = match self.attempt(runtime, priority, bytes).await {
                Ok(allocation) => return Some(allocation),
                Err(lacking) => lacking,
            };
            if freed >= *expected.get_or_insert(lacking) {
                drop(queue);
                runtime.clock.sleep(FREED_AFTER).await;
                (freed, expected) = (0, None);
                continue;
            }
            let is_used_up =
                queue.bytes < lacking || queue.entries.last().is_some_and(|next| next.is_irreplaceable);
            if is_used_up && !is_listed && now >= queue.exhausted_until {
                (*queue, is_listed) = (self.list(runtime).await, true);
            }
            let is_enough = queue.bytes >= lacking;
            let may_go = |entry: &mut CacheEntry| match goal {
                Goal::Write => is_enough,
                Goal::Headroom => !entry.is_irreplaceable,
            };
            let Some(entry) = queue.entries.pop_if(may_go) else {
                if is_listed {
                    queue.exhausted_until = queue.listed_at + queue.listing_took * LISTING_SHARE;
                }
                return None;
            };
            queue.bytes -= entry.bytes;
            let (done, evicted) = oneshot::channel();
            // It runs to its end even if the writer gives up.
            runtime.spawn("evict from a cache", async move {
                let _ = done.send(entry.evict.await);
            });
            freed += evicted.await.unwrap_or(0);
        }
    }

    async fn list(&self, runtime: &Runtime) -> EvictionQueue {
        let caches = self.caches.lock().clone();
        let (began, mut entries) = (runtime.clock.monotonic(), Vec::new());
        for cache in caches {
            if let Some(cache) = cache.upgrade() {
                entries.extend(cache.entries().await);
            }
        }
        entries.sort_by_key(|entry| Reverse((entry.is_irreplaceable, entry.used_ms)));
        let (bytes, listed_at) = (entries.iter().map(|entry| entry.bytes).sum(), runtime.clock.monotonic());
        let listing_took = listed_at.saturating_sub(began);
        EvictionQueue { entries, bytes, listed_at, listing_took, exhausted_until: Duration::ZERO }
    }
}
