//! Starts a [`Registry`], with the worker that continues its interrupted [operations](crate::operations).

use std::sync::Arc;
use std::time::Duration;

use dockless_local::Error;
use dockless_runtime::Backoff;

use crate::gate::rename;
use crate::registry::{Parts, Registry};

/// How often the worker looks for recorded operations.
const RESUMED_EVERY: Duration = Duration::from_secs(5);

/// The worker's back-off. It stays short, because pushes may be waiting.
const BACKOFF: Backoff = Backoff::new(RESUMED_EVERY, Duration::from_secs(30));

impl Registry {
    /// Creates a registry. Its background tasks run until [`Registry::stop`], or until the last handle is dropped.
    pub fn new(parts: Parts<'_>) -> Self {
        let mut registry = Self::build(parts);
        let resumer = Arc::new(registry.clone());
        let worker = registry.local.worker("continuing interrupted operations", RESUMED_EVERY);
        worker.first_after(Duration::from_secs(1)).retrying(BACKOFF).spawn(&resumer, |registry| async move {
            let result = Box::pin(registry.resume_operations()).await;
            registry.local.ignoring_outage(result)
        });
        registry.resumer = Some(resumer);
        registry
    }

    async fn resume_operations(&self) -> Result<(), Error> {
        let renamed = rename::resume(self).await;
        let Some(workers) = self.shared.members.known()? else { return renamed };
        let purged = self.bin().resume_purges(&workers).await;
        renamed.and(purged).and(Box::pin(self.bin().repeat_missed_purges()).await)
    }
}
