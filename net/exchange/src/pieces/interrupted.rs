//! Lets the files of interrupted downloads be evicted when the disk is full.
//!
//! Each file has the pieces of one blob that were received so far. Its name is the blob's SHA-256 digest in
//! hexadecimal.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::Digest;
use dockless_runtime::{CacheEntry, Evictable, async_trait, timeout};

use super::Pieces;

/// How long an eviction waits for the lock that a download holds while it opens its file.
const OPENED_WITHIN: Duration = Duration::from_secs(2);

impl Pieces {
    /// Deletes the file of a blob unless an exchange uses it; returns whether it did.
    async fn evict(self: Arc<Self>, digest: Digest) -> bool {
        let runtime = &self.peers.runtime;
        let opening = timeout(&*runtime.clock, OPENED_WITHIN, self.opening.lock()).await;
        if opening.is_err() || self.find(&digest).is_some() {
            return false;
        }
        let disk = runtime.disk.clone();
        let path = self.directory.join(digest.hex());
        matches!(runtime.blocking("delete pieces", move || disk.remove(&path)).await, Ok(Ok(())))
    }
}

#[async_trait]
impl Evictable for Pieces {
    async fn entries(self: Arc<Self>) -> Vec<CacheEntry> {
        let runtime = self.peers.runtime.clone();
        let list = move || -> io::Result<Vec<CacheEntry>> {
            let disk = &self.peers.runtime.disk;
            let mut entries = Vec::new();
            for file in disk.list(&self.directory)? {
                let path = self.directory.join(&file.name);
                if let Ok(digest) = Digest::parse(&format!("sha256:{}", file.name.display()))
                    && self.find(&digest).is_none()
                    && let (Ok(stat), Ok(bytes)) = (disk.stat(&path), disk.used_bytes(&path))
                {
                    let used_ms = u64::try_from(stat.changed_ns / 1_000_000).unwrap_or(0);
                    entries.push(CacheEntry::new(used_ms, bytes, self.clone().evict(digest)));
                }
            }
            Ok(entries)
        };
        // Treat an error as an empty list, because the directory does not exist before the first download.
        runtime.blocking("list pieces", list).await.ok().and_then(Result::ok).unwrap_or_default()
    }
}
