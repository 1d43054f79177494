//! One side of a copy: repeats requests that may work a moment later, and gives up on a registry that is down.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::{CopyEndpoint, SourceError};
use dockless_runtime::{Backoff, BoxFuture, Lru, Runtime};
use parking_lot::Mutex;

/// How often a request, or a transfer that makes no progress, is tried.
pub(super) const ATTEMPTS_MAX: usize = 4;

/// The delays between the attempts. Together they outlast the restart of a registry.
pub(super) const RETRY: Backoff = Backoff::new(Duration::from_millis(400), Duration::from_secs(2));

/// How long requests fail at once after a registry has not answered at all, so that the remaining images do not each
/// wait for it.
const OUTAGE_HOLDS: Duration = Duration::from_secs(5);

/// The repositories whose tag lists are remembered.
const LISTS_MAX: usize = 100;

pub(crate) struct Side<E: ?Sized> {
    runtime: Runtime,
    pub(crate) endpoint: Arc<E>,
    /// The latest outage, and until when it holds.
    outage: Mutex<Option<(SourceError, Duration)>>,
    /// The tag lists that were read after a tag could not be; `None` if they were denied.
    lists: Lru<RepositoryName, Option<Arc<HashSet<Tag>>>>,
}

impl<E: CopyEndpoint + ?Sized> Side<E> {
    pub(super) fn new(runtime: Runtime, endpoint: Arc<E>) -> Self {
        Self { runtime, endpoint, outage: Mutex::default(), lists: Lru::new(LISTS_MAX) }
    }

    /// Sends a request, several times if necessary.
    pub(crate) async fn ask<'a, T>(
        &'a self,
        request: impl Fn(&'a E) -> BoxFuture<'a, Result<T, SourceError>>,
    ) -> Result<T, SourceError> {
        self.repeat(|| request(&self.endpoint)).await
    }

    /// As [`Side::ask`], for a caller that knows more abilities of the endpoint.
    pub(crate) async fn repeat<'a, T>(
        &self,
        request: impl Fn() -> BoxFuture<'a, Result<T, SourceError>>,
    ) -> Result<T, SourceError> {
        let mut backoff = RETRY;
        let mut attempts = 0;
        loop {
            let outage = self.outage.lock().clone();
            if let Some((outage, _)) = outage.filter(|(_, until)| self.runtime.clock.monotonic() < *until) {
                return Err(outage);
            }
            attempts += 1;
            let error = match request().await {
                Err(error @ SourceError::Unavailable(_)) => error,
                answer => return answer,
            };
            if attempts == ATTEMPTS_MAX {
                self.is_reachable().await;
                return Err(error);
            }
            self.runtime.clock.sleep(backoff.next_delay(&*self.runtime.entropy)).await;
        }
    }

    /// Whether the registry did not answer at all when that was last checked.
    pub(super) fn is_down(&self) -> bool {
        self.outage.lock().is_some()
    }

    /// Whether the registry answers now.
    pub(super) async fn is_reachable(&self) -> bool {
        let outage =
            self.endpoint.check().await.err().filter(|error| matches!(error, SourceError::Unavailable(_)));
        let is_reachable = outage.is_none();
        *self.outage.lock() = outage.map(|outage| (outage, self.runtime.clock.monotonic() + OUTAGE_HOLDS));
        is_reachable
    }

    /// The image of a tag that may not exist. Some registries deny such a tag, so after a denial its tag list decides.
    /// If that is refused too, the denial stands only if the caller `needs_proof`.
    pub(crate) async fn find_tag(
        &self,
        (repository, tag): (&RepositoryName, &Tag),
        is_stored: bool,
        needs_proof: bool,
    ) -> Result<Option<Digest>, SourceError> {
        let name = Reference::Tag(tag.clone());
        let denial = match self.ask(|side| side.resolve(repository, &name, is_stored)).await {
            Err(denial @ SourceError::Denied(_)) => denial,
            found => return found,
        };
        if self.is_listed(repository, tag).await?.unwrap_or(needs_proof) { Err(denial) } else { Ok(None) }
    }

    /// Whether the tag list has a tag that could not be read; `None` if the list is denied. An incomplete list is an error.
    pub(crate) async fn is_listed(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
    ) -> Result<Option<bool>, SourceError> {
        let incomplete = self.endpoint.incomplete_lists();
        let listed = match self.lists.get(repository) {
            Some(listed) => listed,
            None => match self.ask(|side| side.tags(repository)).await {
                Err(SourceError::Denied(_)) => None,
                listed => Some(Arc::new(listed?.into_iter().flatten().collect())),
            },
        };
        self.check_lists_since(incomplete)?;
        self.lists.insert(repository.clone(), listed.clone());
        Ok(listed.map(|listed| listed.contains(tag)))
    }

    /// Fails if the registry has warned of more incomplete lists than `before`.
    pub(crate) fn check_lists_since(&self, before: u64) -> Result<(), SourceError> {
        if self.endpoint.incomplete_lists() == before {
            return Ok(());
        }
        let name = self.endpoint.name();
        Err(SourceError::Unavailable(format!(
            "the lists of {name} may be incomplete: a member does not answer"
        )))
    }
}
