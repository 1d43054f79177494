//! Blobs as response bodies.

use bytes::Bytes;
use dockless_registry::Registry;
use dockless_store::{Blob, StoreError};

use crate::body::BoxError;

/// A blob could not be read to its end. The connection is cut, so that the client does not take the body for complete.
#[derive(Debug, thiserror::Error)]
#[error("the body cannot be completed: {0}")]
pub struct ResponseBodyError(String);

impl ResponseBodyError {
    /// With the reason for the log.
    pub fn new(reason: impl Into<String>) -> Self {
        Self(reason.into())
    }
}

impl From<BoxError> for ResponseBodyError {
    fn from(error: BoxError) -> Self {
        Self(error.to_string())
    }
}

/// A blob that is being sent.
#[derive(Clone)]
pub struct ServedBlob {
    /// Informed when the blob turns out to be damaged.
    registry: Box<Registry>,
    /// The open blob.
    pub blob: Blob,
}

impl ServedBlob {
    /// Reports damage of `blob` to `registry`.
    pub fn new(registry: Registry, blob: Blob) -> Self {
        Self { registry: Box::new(registry), blob }
    }

    /// Reads at least one and at most `max` bytes from `offset`.
    pub async fn read(&self, offset: u64, max: usize) -> Result<Bytes, ResponseBodyError> {
        self.check(self.blob.read(offset, max).await)
    }

    /// Checks the result of a read.
    pub fn check(&self, read: Result<Bytes, StoreError>) -> Result<Bytes, ResponseBodyError> {
        let bytes = read.map_err(|error| {
            if let StoreError::Damaged(digest) = &error {
                self.registry.report_damaged(digest);
            }
            ResponseBodyError(error.to_string())
        })?;
        if bytes.is_empty() {
            return Err(ResponseBodyError("the blob is shorter than its size".to_owned()));
        }
        Ok(bytes)
    }
}
