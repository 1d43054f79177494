//! Tracks the tags that have moved upstream to an image that is not complete here yet. The new image is the tag's
//! successor; a handover downloads it and then moves the stored tag.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_runtime::Lru;
use tokio::sync::Semaphore;

/// The maximum number of unfinished handovers. An evicted handover begins again at the next pull.
const HANDOVERS_MAX: usize = 10_000;

/// The number of successors that are downloaded at once, so that pulls keep most of the bandwidth.
const DOWNLOADS_MAX: usize = 2;

/// The unfinished handovers.
pub(crate) struct Successors {
    handovers: Lru<(RepositoryName, Tag), Arc<Handover>>,
    pub(crate) downloads: Semaphore,
}

/// One attempt to complete a successor.
pub(crate) struct Handover {
    pub(crate) repository: RepositoryName,
    pub(crate) tag: Tag,
    /// The manifest that the stored tag still points to; `None` if the tag is not stored.
    pub(crate) previous: Option<Digest>,
    pub(crate) successor: Digest,
    /// The images of the successor that must become complete. Empty if the handover only waits for room on the disk.
    pub(crate) images: Vec<Digest>,
    /// Whether the latest request to the upstream registry confirmed the successor.
    pub(crate) is_confirmed: AtomicBool,
    /// Whether an earlier attempt for the same successor has failed.
    pub(crate) is_retry: bool,
    /// When this attempt failed, on the monotonic clock.
    pub(crate) failed_at: OnceLock<Duration>,
}

impl Handover {
    /// A first attempt, with a successor that the upstream registry has just confirmed.
    pub(crate) fn new(
        repository: &RepositoryName,
        tag: &Tag,
        previous: Option<Digest>,
        successor: Digest,
        images: Vec<Digest>,
    ) -> Self {
        Self {
            repository: repository.clone(),
            tag: tag.clone(),
            previous,
            successor,
            images,
            is_confirmed: AtomicBool::new(true),
            is_retry: false,
            failed_at: OnceLock::new(),
        }
    }

    /// Whether clients get the successor. After a failed download, they get the previous image until the successor is
    /// complete.
    pub(crate) fn is_offered(&self) -> bool {
        self.is_confirmed.load(Ordering::Relaxed) && !self.is_retry && self.failed_at.get().is_none()
    }
}

impl Default for Successors {
    fn default() -> Self {
        Self { handovers: Lru::new(HANDOVERS_MAX), downloads: Semaphore::new(DOWNLOADS_MAX) }
    }
}

impl Successors {
    pub(crate) fn find(&self, repository: &RepositoryName, tag: &Tag) -> Option<Arc<Handover>> {
        self.handovers.get(&(repository.clone(), tag.clone()))
    }

    /// Replaces the handover of a tag.
    pub(crate) fn insert(&self, handover: Arc<Handover>) {
        self.handovers.insert((handover.repository.clone(), handover.tag.clone()), handover);
    }

    /// Serves the previous image until the upstream registry confirms the successor again.
    pub(crate) fn withdraw(&self, repository: &RepositoryName, tag: &Tag) {
        if let Some(handover) = self.find(repository, tag) {
            handover.is_confirmed.store(false, Ordering::Relaxed);
        }
    }

    /// Ends the handover of a tag.
    pub(crate) fn remove(&self, repository: &RepositoryName, tag: &Tag) {
        self.handovers.remove(&(repository.clone(), tag.clone()));
    }

    /// Whether `handover` is still the handover of its tag: it has been neither ended nor replaced.
    pub(crate) fn is_current(&self, handover: &Arc<Handover>) -> bool {
        self.find(&handover.repository, &handover.tag).is_some_and(|current| Arc::ptr_eq(&current, handover))
    }
}
