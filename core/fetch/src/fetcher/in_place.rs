//! Blobs that are read directly from the files of a source, such as a container engine, without a copy in this node's
//! store.

use std::sync::Arc;

use bytes::Bytes;
use dockless_oci::Digest;
use dockless_runtime::{Clock, async_trait};
use dockless_store::{Blob, BlobRead, StoreError};

use crate::download::verify;
use crate::lookup::LookupKey;
use crate::sources::tracked::TrackedSource;

/// Reads a blob from a source. Read errors are blamed on the source and not reported as a damaged blob, because pushing
/// the blob again would not help.
pub(super) struct InPlace {
    pub(super) blob: Blob,
    pub(super) digest: Digest,
    pub(super) key: LookupKey,
    pub(super) tracked: Arc<TrackedSource>,
    pub(super) clock: Arc<dyn Clock>,
}

impl InPlace {
    /// Wraps the blob, so that its read errors are recorded for the source.
    pub(super) fn watched(self) -> Blob {
        Blob::new(self.blob.size, Arc::new(self))
    }

    /// Records a read error for the source, and returns an error that names the source.
    fn record_error(&self, error: StoreError) -> StoreError {
        let problem = verify::of_read(error, &self.digest);
        let label = &self.tracked.traits.label;
        let message = format!("{label}: {problem}");
        self.tracked.failed_in_place(&self.key, self.clock.monotonic(), &problem);
        StoreError::Io(message)
    }
}

#[async_trait]
impl BlobRead for InPlace {
    fn try_read(&self, offset: u64, max: usize) -> Option<Result<Bytes, StoreError>> {
        Some(self.blob.try_read(offset, max)?.map_err(|error| self.record_error(error)))
    }

    fn verifies_ranges(&self) -> bool {
        false
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        self.blob.read(offset, max).await.map_err(|error| self.record_error(error))
    }
}
