//! A prefix in a bucket that all members of a cluster use together (ADR 22).
//!
//! A *generation* is a random number in the names of a blob's objects, and the ledger (the metadata database) records
//! which generation is current. An object is written only after its generation was recorded, and deleted only after the
//! generation was retired. A retired generation never returns, so a delete request may arrive arbitrarily late.
//!
//! A push first *claims* its blob in the ledger. The claim records the generation, and protects the blob from garbage
//! collection. The *owner marker* is an object whose id shows which registry owns the prefix.

mod moving;
mod ownership;
mod sweep;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use dockless_meta::{Command, Ledger, RETIRED_MAX, SharedBlob, SharedChange, View};
use dockless_oci::digest::Digest;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path;
use parking_lot::Mutex;

pub use self::ownership::forget_cluster;
pub(super) use self::ownership::is_foreign;

use super::{BucketAccess, encode_list, failed, of_ledger};
use crate::blob::Blob;
use crate::chain::piece_bytes;
use crate::error::StoreError;

/// The maximum number of attempts of a push. A push starts again if its generation was retired or its object is
/// missing.
const TRIES_MAX: usize = 5;

/// The maximum number of concurrent delete requests. This allows 4,000 deletions a second with a round trip of 30 ms.
const DELETED_AT_ONCE: usize = 128;

/// How long pushes trust the last read of the owner marker. A deletion always reads the marker again.
const OWNED_FOR_PUSHES: Duration = Duration::from_secs(5);

/// One member's access to the shared prefix.
pub(super) struct Shared {
    access: Arc<BucketAccess>,
    ledger: Arc<dyn Ledger>,
    /// The id of the data directory.
    node: String,
    /// The id that the owner marker had when it was last read, and the time of that read.
    confirmed: Mutex<Option<(String, Duration)>>,
}

/// One generation of a blob.
pub(super) struct Generation {
    number: u64,
    shared: Arc<Shared>,
}

impl Generation {
    /// The text that follows the digest in the object names of this generation.
    pub(super) fn suffix(&self) -> String {
        format!(".{:016x}", self.number)
    }

    /// Gives up a damaged generation. Afterwards its objects may be deleted.
    pub(super) async fn discard(&self, digest: &Digest) -> Result<(), StoreError> {
        let shared = &self.shared;
        shared.confirm_ownership(Duration::ZERO).await?;
        shared.change(SharedChange::Discard { digest: digest.clone(), generation: self.number }).await?;
        shared.confirm_ownership(Duration::ZERO).await.map(drop)
    }
}

/// Parses the name of an object, `HEX.GENERATION`, into the digest and the generation.
pub(super) fn parse_name(place: &Path) -> Option<(Digest, u64)> {
    let (hex, generation) = place.filename()?.split_once('.').filter(|(_, number)| number.len() == 16)?;
    Some((Digest::parse(&format!("sha256:{hex}")).ok()?, u64::from_str_radix(generation, 16).ok()?))
}

impl Shared {
    pub(super) fn new(access: Arc<BucketAccess>, ledger: Arc<dyn Ledger>, node: &str) -> Arc<Self> {
        Arc::new(Self { access, ledger, node: node.to_owned(), confirmed: Mutex::default() })
    }

    fn view(&self) -> Result<View, StoreError> {
        self.ledger.view().map_err(of_ledger)
    }

    fn row(&self, digest: &Digest) -> Result<Option<SharedBlob>, StoreError> {
        self.view()?.shared_blob(digest).map_err(of_ledger)
    }

    /// Submits a change; false if the ledger refused it.
    async fn change(&self, change: SharedChange) -> Result<bool, StoreError> {
        Ok(self.ledger.submit(Command::ChangeShared(change)).await.map_err(of_ledger)?.outcome.is_ok())
    }

    /// A `BucketAccess` that addresses the objects of one generation.
    fn access_to(self: &Arc<Self>, number: u64) -> Arc<BucketAccess> {
        let BucketAccess { runtime, disk, bucket, prefix, signer, read_ahead, .. } = &*self.access;
        Arc::new(BucketAccess {
            runtime: runtime.clone(),
            disk: disk.clone(),
            bucket: bucket.clone(),
            prefix: prefix.clone(),
            owner: None,
            signer: signer.clone(),
            generation: Some(Generation { number, shared: self.clone() }),
            read_ahead: read_ahead.clone(),
            opened: Mutex::default(),
        })
    }

    /// Whether the ledger is known to record an object for a blob.
    pub(super) fn is_stored(&self, digest: &Digest) -> bool {
        matches!(self.row(digest), Ok(Some(row)) if row.is_stored)
    }

    /// The generation of the object that the ledger records for a blob.
    pub(super) fn generation(&self, digest: &Digest) -> Result<Option<u64>, StoreError> {
        Ok(self.row(digest)?.filter(|row| row.is_stored).map(|row| row.generation))
    }

    /// A `BucketAccess` that addresses the object that the ledger records for a blob.
    pub(super) fn stored(self: &Arc<Self>, digest: &Digest) -> Result<Option<Arc<BucketAccess>>, StoreError> {
        Ok(self.generation(digest)?.map(|generation| self.access_to(generation)))
    }

    /// Makes sure that the bucket has a blob and that the ledger records it. If the blob `is_pushed`, it stays claimed,
    /// and so safe from garbage collection, until it is linked to a repository.
    pub(super) async fn store(
        self: &Arc<Self>,
        digest: &Digest,
        blob: &Blob,
        is_pushed: bool,
    ) -> Result<(), StoreError> {
        self.confirm_ownership(OWNED_FOR_PUSHES).await?;
        if !is_pushed
            && let Some(stored) = self.stored(digest)?
            && stored.size(digest).await? == Some(blob.size)
        {
            return Ok(());
        }
        // A generation whose object turned out to be missing, and which the next claim replaces.
        let mut replaces = None;
        for _ in 0..TRIES_MAX {
            let mut random = [0; 8];
            self.access.runtime.entropy.fill(&mut random);
            let size = blob.size;
            let generation = u64::from_le_bytes(random);
            self.change(SharedChange::Claim { digest: digest.clone(), size, generation, replaces }).await?;
            // Read the row back, because a blob that already has a generation keeps it.
            let Some(SharedBlob { generation, is_stored, .. }) = self.row(digest)? else { continue };
            let access = self.access_to(generation);
            if is_stored {
                if access.size(digest).await? == Some(size) {
                    return Ok(());
                }
                // Upload under a new generation: whoever deleted the object may repeat the delete request.
                replaces = Some(generation);
                continue;
            }
            if let Some(list) = access.send(digest, blob).await? {
                access.put(&access.chain(digest), encode_list(&list)).await?;
            }
            let confirm =
                SharedChange::Confirm { digest: digest.clone(), generation, keeps_claim: is_pushed };
            if self.change(confirm).await? {
                return Ok(());
            }
            // The generation was retired meanwhile. Delete its objects again, because the first delete request may have
            // arrived before the upload.
            self.remove_all(self.places(digest, generation, size)).await?;
        }
        Err(StoreError::Unavailable(format!("{digest} was collected while it was being stored: try again")))
    }

    /// Deletes the given blobs unless they are claimed or linked to a repository. Returns the freed bytes.
    pub(super) async fn delete(self: &Arc<Self>, digests: &[Digest]) -> Result<u64, StoreError> {
        let mut freed = 0;
        for digests in digests.chunks(RETIRED_MAX) {
            let finding: Vec<_> = digests.iter().map(|digest| self.rows_to_delete(digest).boxed()).collect();
            let rows = stream::iter(finding).buffer_unordered(DELETED_AT_ONCE).try_concat().await?;
            freed += self.delete_rows(rows, 0).await?.iter().map(|row| row.size).sum::<u64>();
        }
        Ok(freed)
    }

    /// The ledger row of a blob. If there is no row, returns a made-up row for each of the blob's objects in the
    /// bucket, because an earlier deletion may have retired them and then failed.
    async fn rows_to_delete(&self, digest: &Digest) -> Result<Vec<(Digest, SharedBlob)>, StoreError> {
        if let Some(row) = self.row(digest)? {
            return Ok(vec![(digest.clone(), row)]);
        }
        let name = self.access.blob(digest);
        let mut rows = Vec::new();
        let mut listed = self.access.bucket.list_with_offset(name.parent().as_ref(), &name);
        while let Some(object) = listed.try_next().await.map_err(failed)? {
            let is_of_this_blob = object.location.as_ref().starts_with(name.as_ref());
            let Some((_, generation)) = parse_name(&object.location) else { break };
            if !is_of_this_blob {
                break;
            }
            let row = SharedBlob { generation, size: object.size, is_stored: false, claimed_ms: 0 };
            rows.push((digest.clone(), row));
        }
        Ok(rows)
    }

    /// Retires generations and deletes their objects; returns the rows that were retired.
    ///
    /// Claims made up to `claimed_until_ms` count as abandoned. With 0, every claim protects its blob.
    async fn delete_rows(
        self: &Arc<Self>,
        rows: Vec<(Digest, SharedBlob)>,
        claimed_until_ms: u64,
    ) -> Result<Vec<SharedBlob>, StoreError> {
        let objects = rows.iter().map(|(digest, row)| (digest.clone(), row.generation)).collect();
        let is_gone = self.retire(objects, claimed_until_ms).await?;
        let gone: Vec<_> =
            rows.into_iter().zip(is_gone).filter_map(|(row, gone)| gone.then_some(row)).collect();
        let places =
            gone.iter().flat_map(|(digest, row)| self.places(digest, row.generation, row.size)).collect();
        self.remove_all(places).await?;
        Ok(gone.into_iter().map(|(_, row)| row).collect())
    }

    /// Asks the ledger to retire generations. Each of them must have been recorded in the ledger at some time. Returns
    /// for each generation whether its objects may be deleted.
    async fn retire(
        &self,
        objects: Vec<(Digest, u64)>,
        claimed_until_ms: u64,
    ) -> Result<Vec<bool>, StoreError> {
        if objects.is_empty() {
            return Ok(Vec::new());
        }
        self.confirm_ownership(OWNED_FOR_PUSHES).await?;
        self.change(SharedChange::Retire { objects: objects.clone(), claimed_until_ms }).await?;
        // The local rows are now up to date: this node has applied the `Retire` command, and therefore every earlier
        // claim.
        let is_gone = |(digest, generation): &(Digest, u64)| -> Result<bool, StoreError> {
            Ok(self.row(digest)?.is_none_or(|row| row.generation != *generation))
        };
        let is_gone: Vec<bool> = objects.iter().map(is_gone).collect::<Result<_, _>>()?;
        // Check the owner last, because this node may have left its cluster meanwhile. In that case only its own ledger
        // has retired the generations, and the cluster may still need the objects.
        self.confirm_ownership(Duration::ZERO).await?;
        Ok(is_gone)
    }

    /// The object names for one generation of a blob: the blob itself and, for a large blob, its chain list (the hash
    /// states that verify its pieces).
    fn places(self: &Arc<Self>, digest: &Digest, generation: u64, size: u64) -> Vec<Path> {
        let access = self.access_to(generation);
        let chain = (size > piece_bytes(size)).then(|| access.chain(digest));
        std::iter::once(access.blob(digest)).chain(chain).collect()
    }

    /// Deletes objects concurrently. After an error, the next deletion or the periodic sweep finds the remaining
    /// objects.
    async fn remove_all(&self, places: Vec<Path>) -> Result<(), StoreError> {
        let removing: Vec<_> = places.iter().map(|place| self.access.remove(place).boxed()).collect();
        stream::iter(removing).buffer_unordered(DELETED_AT_ONCE).try_collect().await
    }
}
