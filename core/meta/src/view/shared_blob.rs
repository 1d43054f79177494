//! Reads which objects of a shared bucket hold the blobs.

use dockless_oci::Digest;

use super::View;
use crate::error::LedgerError;
use crate::field::RecordError;
use crate::shared_blob::{ROWS, SharedBlob};
use crate::tables::TableError;

impl View {
    /// The object of a blob in the shared bucket.
    pub fn shared_blob(&self, digest: &Digest) -> Result<Option<SharedBlob>, LedgerError> {
        Ok(SharedBlob::find(self.tables(), digest)?)
    }

    /// The blobs that have an object in the shared bucket.
    pub fn shared_blobs(
        &self,
        after: Option<&Digest>,
        limit: usize,
    ) -> Result<Vec<(Digest, SharedBlob)>, LedgerError> {
        let read = |(key, value): (String, String)| -> Result<_, TableError> {
            let digest = Digest::parse(&key[ROWS.len()..]).map_err(|_| RecordError::Invalid("digest"))?;
            Ok((digest, SharedBlob::decode(&value)?))
        };
        let rows = self.accounts(ROWS, after.map(SharedBlob::key).as_deref(), limit)?;
        Ok(rows.into_iter().map(read).collect::<Result<_, _>>()?)
    }
}
