//! An open blob of a bucket: fetched in pieces, each verified before any of its bytes is returned.
//!
//! The chain list of a blob holds the SHA-256 state between each two pieces, so that every piece can be verified by
//! itself.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use dockless_oci::digest::Digest;
use object_store::path::Path;

use super::{BucketAccess, inconsistent_reads};
use crate::chain::{ChainList, piece_bytes};
use crate::error::StoreError;

/// Consecutive pieces of a blob; `None` stands for a damaged piece.
pub(super) type Pieces = Arc<[Option<Bytes>]>;

/// What all readers of a blob share.
pub(super) struct Object {
    pub(super) access: Arc<BucketAccess>,
    pub(super) digest: Digest,
    pub(super) size: u64,
    /// `None` if the blob has only one piece, because the digest verifies that piece.
    pub(super) list: Option<ChainList>,
    /// Set if the blob is deleted while it has readers: the name of a temporary copy, from which they continue to read.
    pub(super) copy: OnceLock<Path>,
}

impl Object {
    /// Fetches whole pieces with one request. A piece counts as damaged only if a second response has the same bytes,
    /// because the service or a proxy may have corrupted the first response.
    pub(super) async fn fetch(self: Arc<Self>, range: Range<u64>) -> Result<Pieces, StoreError> {
        let (first_bytes, first) = self.fetch_once(range.clone()).await?;
        if first.iter().all(Option::is_some) {
            return Ok(first);
        }
        let (second_bytes, second) = self.fetch_once(range).await?;
        let length = piece_bytes(self.size) as usize;
        let responses = first_bytes.chunks(length).zip(second_bytes.chunks(length));
        let mut pieces = Vec::with_capacity(first.len());
        for (index, (first_response, second_response)) in responses.enumerate() {
            let intact = first[index].clone().or_else(|| second[index].clone());
            if intact.is_none() && first_response != second_response {
                return Err(inconsistent_reads(&self.digest));
            }
            pieces.push(intact);
        }
        Ok(pieces.into())
    }

    async fn fetch_once(self: &Arc<Self>, range: Range<u64>) -> Result<(Bytes, Pieces), StoreError> {
        let place = self.copy.get().cloned().unwrap_or_else(|| self.access.blob(&self.digest));
        // If the blob was deleted during the request, its copy has the bytes.
        let bytes = match (self.access.range(&place, range.clone()).await, self.copy.get()) {
            (Err(_), Some(copy)) if *copy != place => self.access.range(copy, range.clone()).await,
            (fetched, _) => fetched,
        }?;
        let object = self.clone();
        let response = bytes.clone();
        let verify = move || object.verify(range.start, &response);
        Ok((bytes, self.access.runtime.blocking("verify pieces", verify).await?))
    }

    fn verify(&self, offset: u64, bytes: &Bytes) -> Pieces {
        let length = piece_bytes(self.size);
        let pieces = bytes.chunks(length as usize).zip((offset / length) as usize..);
        let is_intact = |piece: &[u8], index| match &self.list {
            Some(list) => list.accepts(&self.digest, index, piece),
            None => Digest::sha256(piece) == self.digest,
        };
        pieces.map(|(piece, index)| is_intact(piece, index).then(|| bytes.slice_ref(piece))).collect()
    }

    /// Quarantines the blob because a piece is damaged, and returns the error for its reader.
    pub(super) async fn damaged(&self) -> StoreError {
        if self.copy.get().is_none() {
            self.access.quarantine(&self.digest).await;
        }
        StoreError::Damaged(self.digest.clone())
    }
}

impl Drop for Object {
    fn drop(&mut self) {
        let Some(place) = self.copy.take() else { return };
        let access = self.access.clone();
        self.access.runtime.spawn("remove a deleted blob", async move {
            // If this fails, the node removes the copy at its next start.
            if let Err(error) = access.remove(&place).await {
                tracing::debug!(%error, "cannot remove a deleted blob from the bucket yet");
            }
        });
    }
}
