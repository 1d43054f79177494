//! Moves blobs to the store that receives new blobs, for example from the disk to object storage. The registry keeps
//! serving requests meanwhile.

use std::time::Duration;

use dockless_local::Error;
use dockless_oci::Digest;
use dockless_runtime::BoxFuture;
use dockless_store::StoreError;
use futures_util::{StreamExt as _, stream};

use crate::stored::Stored;

/// The name of the job that moves blobs to another store.
pub const MOVE_JOB: &str = "move of blobs";

/// The number of blobs that are moved at the same time. Most are small, and each costs a few requests.
const AT_ONCE: usize = 8;

/// The number of blobs that are read from the ledger (the metadata database) at once.
const PAGE: usize = 64;

/// What a run moved.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settled {
    /// Blobs that were moved.
    pub blobs: u64,
    /// The total size of the moved blobs.
    pub bytes: u64,
    /// Blobs that are damaged and stay where they are.
    pub damaged: u64,
    /// The last blob that was looked at. The next run begins after it.
    pub after: Option<Digest>,
    /// Whether all blobs were looked at.
    pub complete: bool,
}

impl Stored {
    /// Moves blobs to the store that receives new blobs. Begins behind the digest `after`, and stops when about the
    /// time `limit` has passed.
    pub fn settle_blobs(
        &self,
        after: Option<Digest>,
        limit: Duration,
    ) -> BoxFuture<'_, Result<Settled, Error>> {
        Box::pin(async move {
            let until = self.local.runtime.clock.monotonic() + limit;
            let job = self.local.runtime.job(MOVE_JOB);
            job.begin_step("blobs checked", None);
            let mut settled = Settled { after, ..Settled::default() };
            while self.local.runtime.clock.monotonic() < until {
                let page = self.local.view()?.blobs(settled.after.as_ref(), PAGE)?;
                let Some((last, _)) = page.last().cloned() else {
                    settled.complete = true;
                    break;
                };
                let moving = page.into_iter().map(|(digest, _)| self.settle_blob(digest));
                let mut moving = stream::iter(moving).buffer_unordered(AT_ONCE);
                while let Some(moved) = moving.next().await {
                    job.advance(1);
                    match moved {
                        Ok(Some(bytes)) => {
                            settled.blobs += 1;
                            settled.bytes += bytes;
                        }
                        Ok(None) => {}
                        Err(StoreError::Damaged(_)) => settled.damaged += 1,
                        Err(error) => return Err(error.into()),
                    }
                }
                settled.after = Some(last);
            }
            Ok(settled)
        })
    }

    /// Moves one blob and returns its size; `None` if there was nothing to move.
    async fn settle_blob(&self, digest: Digest) -> Result<Option<u64>, StoreError> {
        // The lock keeps garbage collection from deleting the blob during the move.
        let _moving = self.local.file_lock(&digest).read().await;
        self.local.blobs.settle(&digest).await
    }
}
