//! The blobs of a registry that is reached over HTTP.

use std::ops::Range;

use crate::protocol::blob::BlobName;
use dockless_oci::Digest;
use dockless_oci::digest::Algorithm;
use dockless_runtime::async_trait;
use dockless_upstream::PublicBlobs;

use super::{BlobParts, Part, PartError};

/// Reads what the registry gives to everybody: without a login.
pub struct RegistryParts {
    blobs: PublicBlobs,
}

impl RegistryParts {
    /// Reads from a registry.
    #[must_use]
    pub fn new(blobs: PublicBlobs) -> Self {
        Self { blobs }
    }
}

#[async_trait]
impl BlobParts for RegistryParts {
    async fn part(&self, blob: &BlobName, range: Range<u64>) -> Result<Option<Part>, PartError> {
        let Some(digest) = Digest::from_bytes(Algorithm::Sha256, &blob.sha256) else { return Ok(None) };
        let part = self.blobs.part(&blob.repository, digest.as_str(), range).await?;
        Ok(part.map(|(total, bytes)| Part { total, bytes }))
    }
}
