//! Watches the disk of a node, and keeps its caches within the free space and within their limit.

use std::time::Duration;

use dockless_config::Settings;
use dockless_registry::Registry;
use dockless_runtime::Runtime;
use dockless_store::DataDirectory;

/// The least pause between two checks of `limits.copies_bytes_max`.
const CHECK_EVERY: Duration = Duration::from_secs(2);

/// The checks take at most one part in so many of the time.
const CHECKING_SHARE: u32 = 20;

/// Starts the background tasks.
pub(super) fn watch(runtime: &Runtime, settings: &Settings, registry: &Registry, directory: &DataDirectory) {
    // Each may be on a disk of its own.
    runtime.spawn("watch the disk", runtime.clone().watch_disk(vec![directory.ledger(), directory.store()]));
    runtime.spawn("watch the free space", runtime.budget.clone().watch());
    let Some(bytes_max) = settings.limits.copies_bytes_max.map(|size| size.0) else { return };
    let (clock, registry) = (runtime.clock.clone(), registry.clone());
    runtime.spawn("limit the cache of mirrors", async move {
        loop {
            let began = clock.monotonic();
            if let Err(error) = registry.collector().evict_copies(bytes_max).await {
                tracing::debug!(%error, "evicting cached images of mirrored registries failed; retrying");
            }
            clock.sleep(CHECK_EVERY.max(clock.monotonic().saturating_sub(began) * CHECKING_SHARE)).await;
        }
    });
}
