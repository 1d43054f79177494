//! One side of a copy: repeats requests that may work a moment later, and gives up on a registry that is down.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dockless_registry::{CopyEndpoint, SourceError};
use dockless_runtime::{Backoff, BoxFuture, Runtime};

/// How often a request, or a transfer that makes no progress, is tried.
pub(super) const ATTEMPTS_MAX: usize = 4;

/// The delays between the attempts. Together they outlast the restart of a registry.
pub(super) const RETRY: Backoff = Backoff::new(Duration::from_millis(400), Duration::from_secs(2));

pub(crate) struct Side {
    runtime: Runtime,
    pub(crate) endpoint: Arc<dyn CopyEndpoint>,
    /// Set once the registry does not answer at all. The remaining images then fail without waiting for it.
    outage: OnceLock<SourceError>,
}

impl Side {
    pub(super) fn new(runtime: Runtime, endpoint: Arc<dyn CopyEndpoint>) -> Self {
        Self { runtime, endpoint, outage: OnceLock::new() }
    }

    /// Sends a request, several times if necessary.
    pub(crate) async fn ask<'a, T>(
        &'a self,
        request: impl Fn(&'a dyn CopyEndpoint) -> BoxFuture<'a, Result<T, SourceError>>,
    ) -> Result<T, SourceError> {
        let (mut backoff, mut attempts) = (RETRY, 0);
        loop {
            if let Some(outage) = self.outage.get() {
                return Err(outage.clone());
            }
            attempts += 1;
            let error = match request(&*self.endpoint).await {
                Err(error @ SourceError::Unavailable(_)) => error,
                answer => return answer,
            };
            if attempts == ATTEMPTS_MAX {
                if let Err(outage @ SourceError::Unavailable(_)) = self.endpoint.check().await {
                    self.outage.get_or_init(|| outage);
                }
                return Err(error);
            }
            self.runtime.clock.sleep(backoff.next_delay(&*self.runtime.entropy)).await;
        }
    }
}
