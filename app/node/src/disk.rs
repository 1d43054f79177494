//! Watches the disk of a node, and keeps its caches within the free space and within their limit.

use std::path::Path;
use std::time::Duration;

use dockless_config::Settings;
use dockless_registry::{Error, Registry};
use dockless_runtime::{Backoff, BoxFuture, Runtime, Worker};
use dockless_store::DataDirectory;

/// The least pause between two checks of `limits.copies_bytes_max`.
const CHECK_EVERY: Duration = Duration::from_secs(2);

/// The longest pause between two checks of distribution's `proxy.ttl`.
const EXPIRE_EVERY_MAX: Duration = Duration::from_secs(3600);

/// A check may be an hour away, but its problem must end soon after the cause.
const RETRY: Backoff = Backoff::new(CHECK_EVERY, Duration::from_secs(60));

/// The checks take at most one part in so many of the time.
const CHECKING_SHARE: u32 = 20;

/// Starts the background tasks.
pub(super) fn watch(runtime: &Runtime, settings: &Settings, registry: &Registry, directory: &DataDirectory) {
    // Each may be on a disk of its own.
    runtime.spawn("watch the disk", runtime.clone().watch_disk(vec![directory.ledger(), directory.store()]));
    runtime.spawn("watch the free space", runtime.budget.clone().watch());
    if let Some(bytes_max) = settings.limits.copies_bytes_max {
        repeat(runtime, registry, CHECK_EVERY, move |registry| {
            registry.collector().evict_copies(bytes_max.0)
        });
    }
    if !settings.read_only
        && let Some(ttl) = settings.distribution.cache_ttl
    {
        let every = (ttl / 10).clamp(CHECK_EVERY, EXPIRE_EVERY_MAX);
        repeat(runtime, registry, every, move |registry| registry.collector().expire_copies(ttl));
    }
}

/// Runs an eviction regularly.
fn repeat(
    runtime: &Runtime,
    registry: &Registry,
    every: Duration,
    evict: impl Fn(&Registry) -> BoxFuture<'_, Result<u64, Error>> + Send + 'static,
) {
    let (clock, registry) = (runtime.clock.clone(), registry.clone());
    let mut worker =
        Worker::every(runtime, "evicting cached images of mirrored registries", every).retrying(RETRY);
    runtime.spawn("limit the cache of mirrors", async move {
        while worker.next_round().await {
            let began = clock.monotonic();
            let evicted = match evict(&registry).await {
                // A missing quorum is a problem of its own.
                Err(Error::Unavailable(_)) => Ok(0),
                evicted => evicted,
            };
            worker.record(&evicted);
            worker.set_period(every.max(clock.monotonic().saturating_sub(began) * CHECKING_SHARE));
        }
    });
}

/// The bytes that pushes leave free on the disk of a data directory, which need not exist yet.
pub(super) fn reserve(settings: &Settings, data: &Path) -> u64 {
    let disk = data.ancestors().find_map(|folder| rustix::fs::statvfs(folder).ok());
    // Some file systems report no size.
    let bytes = disk.map(|disk| disk.f_blocks.saturating_mul(disk.f_frsize)).filter(|bytes| *bytes > 0);
    settings.reserve_of(bytes.unwrap_or(u64::MAX)).0
}
