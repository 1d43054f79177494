//! Where an open layer gets its spans (the parts that can be fetched one by one). They come from this node's blob
//! store, or from the sources of a repository that has the layer. A source is, for example, another node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::Digest;
use dockless_store::Blob;
use parking_lot::Mutex;

use crate::Layers;
use crate::error::SpanError;
use crate::repository::Repository;
use crate::request::{LayerPart, PartRequest};

/// The minimum time between two searches for another repository. Each search reads the list of all repositories.
const SEARCH_EVERY: Duration = Duration::from_secs(2);

/// The origin of a layer for one reader. Clones share their state.
#[derive(Clone)]
pub(crate) struct Origin {
    pub(crate) layers: Arc<Layers>,
    /// The blob in this node's store. An open blob stays readable even if garbage collection deletes it.
    pub(crate) local: Arc<Mutex<Option<Blob>>>,
    current: Arc<Mutex<Current>>,
}

struct Current {
    repository: Arc<dyn Repository>,
    /// The earliest monotonic time of the next search for another repository.
    next_search: Duration,
}

impl Layers {
    pub(crate) async fn origin(
        self: &Arc<Self>,
        repository: &Arc<dyn Repository>,
        digest: &Digest,
    ) -> Origin {
        let local = repository.stored_blob(digest).await.ok().flatten();
        let current = Current { repository: repository.clone(), next_search: Duration::ZERO };
        Origin { layers: self.clone(), local: Arc::new(local.into()), current: Arc::new(current.into()) }
    }
}

impl Origin {
    pub(crate) fn repository(&self) -> Arc<dyn Repository> {
        self.current.lock().repository.clone()
    }

    /// The blob in the store, even if it arrived only after the layer was opened.
    pub(crate) async fn stored(&self, digest: &Digest) -> Option<Blob> {
        let open = self.local.lock().clone();
        if open.is_some() {
            return open;
        }
        self.repository().stored_blob(digest).await.ok()?
    }

    /// Fails unless the node can get the whole layer right now, without the credentials of a client.
    pub(crate) async fn check_reachable(&self, digest: &Digest) -> Result<(), SpanError> {
        if self.stored(digest).await.is_some() {
            return Ok(());
        }
        let repository = self.repository();
        if repository.needs_client_login() {
            return Err(SpanError::NeedsClientLogin(digest.clone()));
        }
        if has_source(&*repository, digest).await? {
            Ok(())
        } else {
            Err(SpanError::NoSource(digest.clone()))
        }
    }

    /// Switches to another repository that can send the layer, and returns whether it found one. Called after a fetch
    /// has failed.
    pub(crate) async fn relocate(&self, digest: &Digest) -> bool {
        let now = self.layers.runtime.clock.monotonic();
        {
            let mut current = self.current.lock();
            if now < current.next_search {
                return false;
            }
            current.next_search = now + SEARCH_EVERY;
        }
        for other in self.repository().others_with(digest).await.unwrap_or_default() {
            if matches!(other.stored_blob(digest).await, Ok(Some(_)))
                || matches!(has_source(&*other, digest).await, Ok(true))
            {
                tracing::info!(layer = %digest, repository = %other.name(), "fetching a layer failed; another repository has it");
                self.current.lock().repository = other;
                return true;
            }
        }
        false
    }
}

/// Whether a source has the whole layer. The test is a request for one byte, because a source that has only some spans
/// refuses any range that is not a whole span.
async fn has_source(repository: &dyn Repository, digest: &Digest) -> Result<bool, SpanError> {
    let request = PartRequest::new(repository, digest, LayerPart::Range { range: 0..1, is_urgent: false });
    Ok(repository.ask_sources(&request, &|bytes: &Bytes| bytes.len() == 1).await?.is_some())
}
