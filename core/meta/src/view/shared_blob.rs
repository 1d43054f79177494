//! Looks up where blobs are stored in the shared bucket: the object storage bucket that all members of a cluster use.

use dockless_oci::Digest;

use super::View;
use crate::error::LedgerError;
use crate::field::RecordError;
use crate::shared_blob::{ROWS, SharedBlob};
use crate::tables::TableError;

impl View {
    /// The record of the object that stores a blob in the shared bucket, if there is one.
    pub fn shared_blob(&self, digest: &Digest) -> Result<Option<SharedBlob>, LedgerError> {
        Ok(SharedBlob::find(self.tables(), digest)?)
    }

    /// Up to `limit` blobs that are stored in the shared bucket, starting after the digest `after`.
    pub fn shared_blobs(
        &self,
        after: Option<&Digest>,
        limit: usize,
    ) -> Result<Vec<(Digest, SharedBlob)>, LedgerError> {
        // The records are rows of the accounts table. Each key is the prefix `ROWS`, followed by the blob's digest.
        let read = |(key, value): (String, String)| -> Result<_, TableError> {
            let digest = Digest::parse(&key[ROWS.len()..]).map_err(|_| RecordError::Invalid("digest"))?;
            Ok((digest, SharedBlob::decode(&value)?))
        };
        let rows = self.accounts(ROWS, after.map(SharedBlob::key).as_deref(), limit)?;
        Ok(rows.into_iter().map(read).collect::<Result<_, _>>()?)
    }
}
