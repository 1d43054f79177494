//! Lets a cluster move from one shared prefix in a bucket to another.
//!
//! A member that finds an empty prefix cannot simply claim it. The prefix may be mistyped, and the claim would lock the
//! other members out of the prefix that they use. So a member that leaves the old prefix records that in a row of the
//! ledger (the metadata database). Every member that still uses the old prefix deletes that row.

use dockless_meta::{AccountChange, Command, SharedChange};
use futures_util::future::try_join_all;

use super::Shared;
use super::ownership::owner_id;
use crate::bucket::of_ledger;
use crate::bucket::owner::refused;
use crate::error::StoreError;

/// The key of the row that says that the cluster has left its prefix. Its value is the id under which the cluster owned
/// the prefix.
const ROW: &str = dockless_meta::RowKind::BucketLeft.prefix();

/// The number of blobs that are read from the ledger, or submitted to it, in one batch.
const PAGE: usize = 256;

impl Shared {
    /// The id of the prefix that the cluster has left.
    pub(super) fn left_id(&self) -> Result<Option<String>, StoreError> {
        // The row is stored in the table of accounts, which also holds other key-value rows.
        let row = self.view()?.accounts(ROW, None, 1).map_err(of_ledger)?.pop();
        Ok(row.filter(|(key, _)| key == ROW).map(|(_, id)| id))
    }

    pub(super) async fn set_left_id(&self, after: Option<String>) -> Result<(), StoreError> {
        let before = self.left_id()?;
        if before != after {
            let changes = vec![AccountChange { key: ROW.to_owned(), before, after }];
            // Ignore a refusal: the ledger refuses only if another member has changed the row first.
            self.ledger.submit(Command::ChangeAccounts { changes }).await.map_err(of_ledger)?;
        }
        Ok(())
    }

    /// Makes the ledger forget the objects in the old prefix, which the cluster owned under `id`. Their blobs then
    /// count as stored on the disks of the members.
    pub(super) async fn forget_objects(&self, id: &str) -> Result<(), StoreError> {
        // Read from one view throughout, because another member may finish first and record objects in the new prefix.
        let view = self.view()?;
        if owner_id(&view).map_err(of_ledger)?.as_deref() != Some(id) {
            return Ok(());
        }
        // The first pass checks that every blob is stored elsewhere. Only the second pass discards rows.
        for is_second_pass in [false, true] {
            let mut page = view.blobs(None, PAGE).map_err(of_ledger)?;
            while let Some((last, _)) = page.last().cloned() {
                let mut discarding = Vec::new();
                for (digest, _) in page {
                    let Some(row) = view.shared_blob(&digest).map_err(of_ledger)? else { continue };
                    if is_second_pass {
                        discarding
                            .push(self.change(SharedChange::Discard { digest, generation: row.generation }));
                    } else if self.access.disk.open(&digest).await?.is_none() {
                        return Err(refused(format!(
                            "{digest} is still only in the former bucket: configure that one again, and run `dockless \
                             storage move` with `storage.driver = \"filesystem\"` on every member"
                        )));
                    }
                }
                try_join_all(discarding).await?;
                page = view.blobs(Some(&last), PAGE).map_err(of_ledger)?;
            }
        }
        Ok(())
    }
}
