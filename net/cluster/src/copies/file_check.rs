//! Finds and copies the blobs that the ledger (the registry's metadata) lists, but whose files this node lacks. The
//! check runs after the node has started or has installed a raft snapshot. The blobs of new pushes are copied
//! concurrently, and do not wait for the check.
//!
//! A cursor file records how far the check has come. After an interruption, the next check begins at the cursor and
//! wraps around. It cannot skip the blobs that the earlier check has seen, because files may have been lost while the
//! node was stopped. So any cursor value is safe, and every blob gets its turn even if the node restarts often.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::Digest;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use tokio::sync::oneshot;

use super::BlobCopies;

/// The number of blobs in a page, the batch that is read from the ledger and checked together.
const PAGE: usize = 256;

/// The number of files that are looked up at the same time. In object storage, each lookup takes a round trip.
const AT_ONCE: usize = 32;

/// The maximum number of blobs that are remembered because no member could send them. If there are more, the check is
/// repeated.
const UNCOPIED_MAX: usize = 10_000;

/// The pause before the check is repeated, and after a page has failed.
const REPEAT_AFTER: Duration = Duration::from_secs(5);

/// How often the cursor is saved.
const SAVE_EVERY: Duration = Duration::from_secs(5);

/// A running check, whose result is the blobs that no member could send. Dropping the receiver ends the check.
pub(crate) type FileCheck = oneshot::Receiver<BTreeSet<Digest>>;

/// Begins to check all blobs that the ledger has now.
pub(crate) fn begin(copies: &Arc<BlobCopies>) -> FileCheck {
    let (mut done, check) = oneshot::channel();
    let task_copies = copies.clone();
    copies.member.runtime.spawn("cluster file check", async move {
        let uncopied = tokio::select! {
            () = task_copies.member.stopping.requested() => return,
            () = done.closed() => return,
            uncopied = check_all(&task_copies).boxed() => uncopied,
        };
        // Ignore a failed send: a later check may have replaced this one.
        let _ = done.send(uncopied);
    });
    check
}

async fn check_all(copies: &BlobCopies) -> BTreeSet<Digest> {
    let member = &copies.member;
    let job = member.runtime.job("copies of the cluster's blobs");
    loop {
        job.begin_step("blobs checked", member.replica.view().totals().ok().map(|totals| totals.blobs));
        let start = copies.check_cursor.load_async(&member.runtime).await.ok().flatten();
        let clock = &member.runtime.clock;
        let mut uncopied = BTreeSet::new();
        let mut after = start.clone();
        let mut saved_at = clock.monotonic();
        let mut has_overflowed = false;
        let mut has_wrapped = false;
        loop {
            let Some(page) = copies.check_page(after.as_ref()).await else {
                member.pause(REPEAT_AFTER).await;
                continue;
            };
            let failed = copies.copy_all(page.missing.into_iter().collect(), Some(&job)).await;
            has_overflowed |= uncopied.len() + failed.len() > UNCOPIED_MAX;
            if !has_overflowed {
                uncopied.extend(failed);
            }
            job.advance(page.checked);
            after = page.last;
            // At the end of the table, wrap around once. Then stop at the blob where the check started.
            match (&after, &start) {
                (None, Some(_)) if !has_wrapped => has_wrapped = true,
                (None, _) => break,
                // Compare only digests of one algorithm: the table may order the algorithms differently from their
                // text.
                (Some(last), Some(start))
                    if has_wrapped && last.algorithm() == start.algorithm() && last >= start =>
                {
                    break;
                }
                _ => {}
            }
            if clock.monotonic() >= saved_at + SAVE_EVERY {
                save_cursor(copies, after.clone()).await;
                saved_at = clock.monotonic();
            }
        }
        save_cursor(copies, None).await;
        if !has_overflowed {
            return uncopied;
        }
        member.pause(REPEAT_AFTER).await;
    }
}

async fn save_cursor(copies: &BlobCopies, cursor: Option<Digest>) {
    let runtime = &copies.member.runtime;
    let saving = match cursor {
        Some(cursor) => copies.check_cursor.save_async(runtime, &cursor),
        None => copies.check_cursor.remove_async(runtime),
    };
    if let Err(error) = saving.await {
        tracing::debug!(%error, "cannot save how far the check of the blobs is");
    }
}

/// The result of checking one page of blobs.
pub(crate) struct CheckedPage {
    pub(crate) checked: usize,
    pub(crate) missing: Vec<Digest>,
    /// The last blob of the page; `None` if the page is empty, which ends the list.
    pub(crate) last: Option<Digest>,
}

impl BlobCopies {
    /// Looks for the files of the page of blobs that follows `after`. Returns `None` if the ledger cannot be read, or
    /// the blob store is unavailable.
    pub(crate) async fn check_page(&self, after: Option<&Digest>) -> Option<CheckedPage> {
        let blobs = &self.member.content.get()?.blobs;
        // Take a new view for each page, because an old view keeps the ledger's database from reusing freed space.
        let page = self.member.replica.view().blobs(after, PAGE).ok()?;
        let checked = page.len();
        let last = page.last().map(|(digest, _)| digest.clone());
        // Yield to other tasks: if the members share their object storage, the code below never waits.
        tokio::task::yield_now().await;
        let mut opening = Vec::new();
        for (digest, _) in page {
            let open = async move {
                let is_here = if self.shares(&digest) {
                    Ok(true)
                } else {
                    blobs.open(&digest).await.map(|blob| blob.is_some())
                };
                (digest, is_here)
            };
            opening.push(open.boxed());
        }
        let opened: Vec<_> = stream::iter(opening).buffer_unordered(AT_ONCE).collect().await;
        // If all of several lookups fail, blame the store rather than the individual files.
        let is_store_down = checked > 1 && opened.iter().all(|(_, is_here)| is_here.is_err());
        if is_store_down {
            return None;
        }
        let missing = opened.into_iter().filter(|(_, is_here)| *is_here != Ok(true));
        Some(CheckedPage { checked, missing: missing.map(|(digest, _)| digest).collect(), last })
    }
}
