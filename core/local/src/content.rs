//! The content that clients can pull: manifests, and blobs that are ready to be sent.

use bytes::Bytes;
use dockless_oci::Descriptor;
use dockless_oci::Digest;
use dockless_store::{Blob, READ_BYTES_MAX, StoreError};

use crate::error::Error;

/// A manifest as it was pushed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The digest it was pushed with.
    pub digest: Digest,
    /// The media type it was pushed with.
    pub media_type: String,
    /// Its bytes, verified.
    pub bytes: Bytes,
}

impl Manifest {
    #[must_use]
    pub fn descriptor(&self) -> Descriptor {
        Descriptor::new(&self.media_type, self.digest.clone(), self.bytes.len() as u64)
    }
}

/// The properties of a manifest that a HEAD request returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManifestHead {
    /// The digest it was pushed with.
    pub digest: Digest,
    /// The media type it was pushed with.
    pub media_type: String,
    /// Its size in bytes.
    pub size: u64,
}

/// A blob that is ready to be sent.
#[derive(Clone, Debug)]
pub struct BlobContent {
    /// Its size in bytes.
    pub size: u64,
    /// Where its bytes are.
    pub body: BlobBody,
}

impl BlobContent {
    /// Its bytes as a [`Blob`], wherever they are.
    #[must_use]
    pub fn into_blob(self) -> Blob {
        match self.body {
            BlobBody::Cached(bytes) => bytes.into(),
            BlobBody::File(blob) => blob,
        }
    }

    /// The next bytes from `offset`, which must be before the end.
    pub async fn read(&self, offset: u64) -> Result<Bytes, Error> {
        let bytes = match &self.body {
            BlobBody::Cached(bytes) => {
                let offset = usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
                bytes.slice(offset..)
            }
            BlobBody::File(blob) => blob.read(offset, READ_BYTES_MAX).await?,
        };
        if bytes.is_empty() {
            return Err(StoreError::Io("a blob is shorter than its size".to_owned()).into());
        }
        Ok(bytes)
    }
}

/// Where the bytes of a blob are.
#[derive(Clone, Debug)]
pub enum BlobBody {
    /// In memory and verified.
    Cached(Bytes),
    /// In the blob store, or at an external source such as a container engine. The bytes are verified while they are
    /// read.
    File(Blob),
}

/// Where bytes came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The memory of this node.
    Memory,
    /// The disk of this node.
    Store,
    /// An external source, identified by its position in this node's list of sources.
    Source(usize),
}
