//! The last step of garbage collection: deletes the files of orphans, the blobs that no repository has. Files whose
//! digests have the same first byte form a group, which shares one lock.
//!
//! The ledger (the metadata database) lists the orphans. Their files are on a disk or in an S3 bucket.

use dockless_meta::OrphanBlob;
use dockless_oci::Digest;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use tokio::sync::Semaphore;

use super::{DeletedFiles, Run, Wait, millis, push_pause};
use crate::error::Error;
use crate::storage::file_group;

/// The number of orphans that are read from the ledger at once.
const PAGE: usize = 1_000;

/// The maximum number of files that are deleted concurrently, in all groups together. Their groups stay locked
/// meanwhile, for a few milliseconds on a disk or for two round trips to a bucket.
const FILES_AT_ONCE: usize = 128;

/// The maximum number of groups that are processed concurrently. It equals the limit for files, because in a small
/// registry each group has only a few files.
const GROUPS_AT_ONCE: usize = FILES_AT_ONCE;

impl Run<'_> {
    /// Deletes the files whose waiting time is over. Starts after the cursor `after`, and advances the cursor. Returns
    /// whether the end of the list was reached.
    pub(super) async fn remove_files(&mut self, after: &mut Option<Digest>) -> Result<bool, Error> {
        self.job.begin_step("unreferenced files checked", None);
        let permits = Semaphore::new(FILES_AT_ONCE);
        loop {
            let page = self.local.view()?.orphans(after.as_ref(), PAGE)?;
            let Some(last) = page.last().map(|orphan| orphan.digest.clone()) else { return Ok(true) };
            let due: Vec<Digest> = page
                .iter()
                .filter(|orphan| self.is_file_due(orphan))
                .map(|orphan| orphan.digest.clone())
                .collect();
            self.job.advance(page.len() - due.len());
            let groups = due.chunk_by(|a, b| file_group(a) == file_group(b));
            let removing: Vec<_> = groups.map(|group| self.remove_group(group, &permits).boxed()).collect();
            // Wait for all groups even after an error, because a request to a bucket must not outlive the lock of its
            // group.
            let removed: Vec<_> = stream::iter(removing).buffer_unordered(GROUPS_AT_ONCE).collect().await;
            for deleted in removed {
                let DeletedFiles { files, bytes } = deleted?;
                self.done.files += files;
                self.done.bytes += bytes;
            }
            if self.local.stopping().is_requested() {
                return Ok(false);
            }
            *after = Some(last);
            if self.must_stop() {
                return Ok(false);
            }
            tokio::task::yield_now().await;
        }
    }

    /// Whether the file of a blob without a repository may be deleted.
    fn is_file_due(&self, orphan: &OrphanBlob) -> bool {
        let wait = match self.wait {
            Wait::Full => self.local.settings.gc_grace,
            // Wait briefly for a file that was announced but never added to a repository. It may come from a source
            // that restricts access, and a client may still be reading it.
            Wait::None if orphan.expected => push_pause(&self.local.settings),
            Wait::None => return true,
        };
        orphan.since_ms + millis(wait) <= self.now_ms
    }

    /// Deletes the files of those blobs in `group` that are still orphans.
    async fn remove_group(&self, group: &[Digest], permits: &Semaphore) -> Result<DeletedFiles, Error> {
        let mut total = DeletedFiles::default();
        for digests in group.chunks(FILES_AT_ONCE) {
            // `acquire_many` cannot fail: the semaphore is never closed.
            let _permits = permits.acquire_many(digests.len() as u32).await;
            if self.local.stopping().is_requested() {
                break;
            }
            let group_lock = self.local.file_lock(&digests[0]).write().await;
            // Check again, because this node may have lost contact with its cluster since the run began.
            self.local.writable()?;
            let deleted =
                self.gc.delete_files(group_lock, digests, |orphan| self.is_file_due(orphan)).await?;
            total.files += deleted.files;
            total.bytes += deleted.bytes;
            self.job.advance(digests.len());
        }
        Ok(total)
    }
}
