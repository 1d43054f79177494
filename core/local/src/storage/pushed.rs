//! The local files of layers that were just pushed to a node that stores its blobs in an S3 bucket.
//!
//! The files stay open until the layers are indexed for random access, so that indexing need not download the layers
//! from the bucket. The files are already unlinked, so a crash leaves nothing behind.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::Digest;
use dockless_runtime::{CacheEntry, Clock, Evictable, Runtime, async_trait};
use dockless_store::Blob;
use parking_lot::Mutex;

/// The maximum number of open files, each of which takes a file descriptor. Beyond it, the oldest is closed.
const FILES_MAX: usize = 128;

/// How long a file is kept open. Indexing begins only when the image's manifest arrives, so this time must cover the
/// push of a large image.
const KEPT_FOR: Duration = Duration::from_secs(30 * 60);

struct PushedFile {
    digest: Digest,
    blob: Blob,
    /// When the file was added, on the monotonic clock.
    at: Duration,
}

/// The open files, the oldest first.
pub struct PushedFiles {
    clock: Arc<dyn Clock>,
    files: Mutex<VecDeque<PushedFile>>,
}

impl PushedFiles {
    pub(crate) fn new(runtime: &Runtime) -> Arc<Self> {
        let files = Arc::new(Self { clock: runtime.clock.clone(), files: Mutex::default() });
        runtime.budget.register(Arc::<Self>::downgrade(&files));
        files
    }

    pub(crate) fn keep(&self, digest: Digest, blob: Blob) {
        self.close(&digest);
        let mut files = self.files.lock();
        files.push_back(PushedFile { digest, blob, at: self.clock.monotonic() });
        let oldest = if files.len() > FILES_MAX { files.pop_front() } else { None };
        // Unlock first: freeing a large file takes a while.
        drop(files);
        drop(oldest);
    }

    pub fn get(&self, digest: &Digest) -> Option<Blob> {
        self.files.lock().iter().find(|file| file.digest == *digest).map(|file| file.blob.clone())
    }

    /// Closes a file; returns whether it was open.
    pub fn close(&self, digest: &Digest) -> bool {
        let mut files = self.files.lock();
        let file = files.iter().position(|file| file.digest == *digest).and_then(|at| files.remove(at));
        drop(files);
        file.is_some()
    }

    pub fn close_expired(&self) {
        let now = self.clock.monotonic();
        let mut files = self.files.lock();
        let count = files.iter().take_while(|file| now.saturating_sub(file.at) > KEPT_FOR).count();
        let expired: Vec<_> = files.drain(..count).collect();
        drop(files);
        drop(expired);
    }
}

#[async_trait]
impl Evictable for PushedFiles {
    async fn entries(self: Arc<Self>) -> Vec<CacheEntry> {
        let entry = |file: &PushedFile| {
            let this = self.clone();
            let digest = file.digest.clone();
            // Give 0 as the time of last use, so that these files are evicted before all other caches. A file saves
            // only one download.
            CacheEntry::new(0, file.blob.size, async move { this.close(&digest) })
        };
        self.files.lock().iter().map(entry).collect()
    }
}
