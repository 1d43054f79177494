//! Errors of the blob store.

use std::io;

use dockless_oci::digest::Digest;
use dockless_runtime::TaskLost;

/// Errors of the blob store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The upload never existed, or no longer exists.
    #[error("no such upload")]
    UploadUnknown,
    /// A later append, seal or cancel has replaced this writer.
    #[error("another request has taken over this upload")]
    Fenced,
    /// The upload does not have the length that the caller expected.
    #[error("the upload holds {held} bytes")]
    OffsetMismatch {
        /// Its length in bytes, where the next append must begin.
        held: u64,
    },
    /// The bytes do not have the expected digest.
    #[error("the bytes have the digest {computed}")]
    DigestMismatch {
        /// The digest of the bytes, with the requested algorithm.
        computed: Digest,
    },
    /// The upload is too large.
    #[error("an upload may hold {limit} bytes")]
    TooLarge {
        /// The maximum size in bytes.
        limit: u64,
    },
    /// A check outside the store, such as a quota, refused further bytes. The text is for the client.
    #[error("{0}")]
    Refused(String),
    /// There are too many unfinished uploads.
    #[error("too many open uploads")]
    TooManyUploads,
    /// The disk is full or nearly full.
    #[error("the disk is full")]
    DiskFull,
    /// The file of this blob is damaged. It is no longer served.
    #[error("the blob {0} is damaged")]
    Damaged(Digest),
    /// The upload was not sealed (verified and made durable) before the attempt to publish it.
    #[error("the upload is not sealed with this digest")]
    NotSealed,
    /// The cluster cannot currently agree on a change to its shared bucket, or the configured prefix in the bucket
    /// belongs to another registry. The text is for the client.
    #[error("{0}")]
    Unavailable(String),
    /// The disk failed, or the node is stopping. The text is for the log.
    #[error("{0}")]
    Io(String),
}

impl From<io::Error> for StoreError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::DiskFull,
            _ => Self::Io(error.to_string()),
        }
    }
}

impl From<TaskLost> for StoreError {
    fn from(error: TaskLost) -> Self {
        Self::Io(error.to_string())
    }
}
