//! The files of layers that were just pushed into a bucket.
//!
//! The files stay open until the layers are indexed, so that indexing need not download them again. The files have no
//! names, so a crash leaves nothing.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::Digest;
use dockless_runtime::{BoxFuture, CacheEntry, Clock, Evictable, Runtime};
use dockless_store::Blob;
use parking_lot::Mutex;

/// The maximum number of open files, each of which takes a file descriptor. Beyond it, the oldest is closed.
const FILES_MAX: usize = 128;

/// How long a file waits for the manifest of its image: the push of a large image.
const KEPT_FOR: Duration = Duration::from_secs(30 * 60);

struct PushedFile {
    digest: Digest,
    blob: Blob,
    /// On the monotonic clock.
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

    /// Closes a file; returns its size, or 0.
    pub fn close(&self, digest: &Digest) -> u64 {
        let mut files = self.files.lock();
        let file = files.iter().position(|file| file.digest == *digest).and_then(|at| files.remove(at));
        drop(files);
        file.map_or(0, |file| file.blob.size)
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

impl Evictable for PushedFiles {
    fn entries(self: Arc<Self>) -> BoxFuture<'static, Vec<CacheEntry>> {
        let entry = |file: &PushedFile| {
            let this = self.clone();
            let digest = file.digest.clone();
            // Evicted before all other caches, because a file saves only one download.
            CacheEntry {
                used_ms: 0,
                bytes: file.blob.size,
                evict: Box::pin(async move { this.close(&digest) }),
            }
        };
        let entries: Vec<_> = self.files.lock().iter().map(entry).collect();
        Box::pin(std::future::ready(entries))
    }
}
