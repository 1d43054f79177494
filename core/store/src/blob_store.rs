//! The trait [`BlobStore`]: storage of blobs and uploads.
//!
//! A large blob is divided into pieces. Its chain list holds the SHA-256 state between each two pieces, so that every
//! piece can be verified by itself. A bucket is a bucket of an object storage service, such as Amazon S3.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use dockless_oci::digest::{Algorithm, Digest};
use dockless_runtime::{Stat, async_trait};

use crate::blob::{Blob, BlobRead};
use crate::chain::ChainList;
use crate::error::StoreError;
use crate::packing::Packing;
use crate::upload::{NewUpload, UploadId, UploadStatus, UploadWriter};

/// A file outside the store whose digest is proven, because all of its pieces were verified against a chain list.
#[derive(Clone, Debug)]
pub struct VerifiedFile {
    /// The path of the file.
    pub path: PathBuf,
    /// The file's metadata after the last piece was written. Up to that time, only verified pieces were written to the
    /// file.
    pub identity: Stat,
    /// The chain list against which all pieces were verified.
    pub list: ChainList,
}

/// Whether a blob belongs in a bucket that all members of a cluster share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// The blob is not shared: each node keeps its own copy.
    Own,
    /// The blob belongs in the shared bucket, but the ledger (the metadata database) records no object for it.
    Absent,
    /// The blob belongs in the shared bucket, and the ledger records its object.
    Stored,
}

/// Storage of blobs by digest.
///
/// Bytes are verified when a blob is added ([`BlobStore::seal`], then [`BlobStore::publish`]) and when it is read
/// ([`Blob::read`]). Access is not checked here. Futures can be dropped at any time; work that has begun is completed.
#[async_trait]
pub trait BlobStore: Send + Sync {
    /// Opens a blob, if it exists, without reading it.
    async fn open(&self, digest: &Digest) -> Result<Option<Blob>, StoreError>;

    /// The size that the file or object of a blob has now, if it exists. Cheaper than [`BlobStore::open`], which may also
    /// return a file that readers keep open after its removal.
    async fn size(&self, digest: &Digest) -> Result<Option<u64>, StoreError> {
        Ok(self.open(digest).await?.map(|blob| blob.size))
    }

    /// Whether the file of a blob has readers, so that deleting it would free no space yet.
    fn is_open(&self, _digest: &Digest) -> bool {
        false
    }

    /// Whether blobs are kept on the disk of this node.
    fn is_on_disk(&self) -> bool {
        false
    }

    /// The packed layers on the disk of this node. A store in a bucket has only those from before its move.
    fn packing(&self) -> Option<Arc<dyn Packing>> {
        None
    }

    /// The SHA-256 blobs in buckets whose digests begin with the byte `first`, with their sizes.
    ///
    /// # Errors
    /// [`StoreError::Io`]; [`StoreError::Unavailable`] if the configured prefix in the bucket belongs to another
    /// registry.
    async fn list_buckets(&self, _first: u8) -> Result<HashMap<Digest, u64>, StoreError> {
        Ok(HashMap::new())
    }

    /// Whether a blob is in a shared bucket. Reads only the ledger, and sends no request to the bucket.
    fn sharing(&self, _digest: &Digest) -> Sharing {
        Sharing::Own
    }

    /// The chain list of a blob (the hash states that verify its pieces), if the blob exists and has one.
    async fn chain_list(&self, digest: &Digest) -> Result<Option<ChainList>, StoreError>;

    /// Begins an empty upload. It may be gone after a power failure.
    ///
    /// # Errors
    /// [`StoreError::TooManyUploads`], [`StoreError::DiskFull`], [`StoreError::Io`].
    async fn begin(&self, upload: NewUpload) -> Result<UploadId, StoreError>;

    /// The status of an upload.
    ///
    /// # Errors
    /// [`StoreError::UploadUnknown`], [`StoreError::Io`].
    async fn upload(&self, id: &UploadId) -> Result<UploadStatus, StoreError>;

    /// All unfinished uploads, ordered by id.
    async fn uploads(&self) -> Result<Vec<UploadStatus>, StoreError>;

    /// Returns a writer that continues an upload. `at` is the length that the caller expects the upload to have.
    ///
    /// Older writers of the upload are fenced: their buffered bytes are dropped, and their next call fails.
    ///
    /// # Errors
    /// [`StoreError::OffsetMismatch`] if the length is not `at` (older writers are fenced first, so the reported length
    /// is final), [`StoreError::UploadUnknown`], [`StoreError::Io`].
    async fn append(&self, id: &UploadId, at: Option<u64>) -> Result<Box<dyn UploadWriter>, StoreError>;

    /// Reads between one and `max` bytes of an unfinished upload. The bytes are not verified.
    ///
    /// This is for readers that stream a blob while it is still arriving. They hold back its last bytes until it is
    /// verified.
    ///
    /// # Errors
    /// [`StoreError::UploadUnknown`] if the upload has no byte at `offset` or is finished, [`StoreError::Io`].
    async fn read_upload(&self, id: &UploadId, offset: u64, max: usize) -> Result<Bytes, StoreError>;

    /// Opens the file of a non-empty upload. `None` if the driver has no files.
    ///
    /// Reading the file is faster than [`BlobStore::read_upload`], and still works after the upload is finished. The
    /// caller must stay within the written bytes.
    ///
    /// # Errors
    /// [`StoreError::UploadUnknown`], [`StoreError::Io`].
    async fn open_upload(&self, _id: &UploadId) -> Result<Option<Arc<dyn BlobRead>>, StoreError> {
        Ok(None)
    }

    /// The digest of the bytes of an upload so far; `None` if computing it would require reading them again. The bytes
    /// need not be durable.
    ///
    /// # Errors
    /// [`StoreError::UploadUnknown`], [`StoreError::Io`].
    async fn upload_digest(&self, id: &UploadId, algorithm: Algorithm) -> Result<Option<Digest>, StoreError>;

    /// The chain list of the bytes that were written so far, for an upload that will have `size` bytes; `None` if the
    /// list is unknown.
    ///
    /// # Errors
    /// [`StoreError::UploadUnknown`], [`StoreError::Io`].
    async fn partial_chain_list(&self, id: &UploadId, size: u64) -> Result<Option<ChainList>, StoreError>;

    /// Fences all writers, verifies the digest of an upload and makes its bytes durable; returns its size. A later
    /// append undoes the seal.
    ///
    /// # Errors
    /// [`StoreError::DigestMismatch`] (the caller should then cancel the upload), [`StoreError::UploadUnknown`],
    /// [`StoreError::DiskFull`], [`StoreError::Io`].
    async fn seal(&self, id: &UploadId, digest: &Digest) -> Result<u64, StoreError>;

    /// Turns a sealed upload into the durable blob of `digest`. This replaces a damaged blob. The upload no longer
    /// exists afterwards.
    ///
    /// # Errors
    /// [`StoreError::NotSealed`] if the upload was not sealed with the same digest before,
    /// [`StoreError::UploadUnknown`], [`StoreError::DiskFull`], [`StoreError::Io`] (the blob may then exist without
    /// being durable).
    async fn publish(&self, id: &UploadId, digest: &Digest) -> Result<(), StoreError>;

    /// Stores bytes as the durable blob of `digest`, without an upload. Meant for small blobs: all bytes stay in memory
    /// until they are stored.
    ///
    /// # Errors
    /// [`StoreError::DigestMismatch`], [`StoreError::DiskFull`], [`StoreError::Io`] (the blob may then exist without
    /// being durable).
    async fn store(&self, digest: &Digest, bytes: Bytes) -> Result<(), StoreError>;

    /// Durably turns the file at [`incoming_path`](crate::incoming_path) into the blob of `digest`.
    ///
    /// Returns its size, or `None` if there is no such file. Nothing is copied, so the file may be a hard link to a
    /// file that stays where it is.
    ///
    /// # Errors
    /// [`StoreError::DigestMismatch`]: the file is removed. [`StoreError::Io`].
    async fn take_over(&self, digest: &Digest) -> Result<Option<u64>, StoreError>;

    /// Whether [`BlobStore::take_verified`] can take a file of `size` bytes.
    fn takes_verified(&self, size: u64) -> bool;

    /// Durably turns a file into the blob of `digest`, without copying or hashing it.
    ///
    /// Returns `false` and leaves the file alone if it has changed since its verification, no longer exists, or is on
    /// another file system.
    ///
    /// # Errors
    /// [`StoreError::Io`]: the file may be gone.
    async fn take_verified(&self, digest: &Digest, file: VerifiedFile) -> Result<bool, StoreError>;

    /// Moves a blob to the storage that receives new blobs, if it is elsewhere. The blob stays readable throughout.
    ///
    /// Returns its size, or `None` if there was nothing to move.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], [`StoreError::Io`]: the blob stays where it is.
    async fn settle(&self, _digest: &Digest) -> Result<Option<u64>, StoreError> {
        Ok(None)
    }

    /// Reads and verifies a whole blob at `rate` bytes per second; returns its size if it exists. A damaged blob is
    /// moved to quarantine.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], [`StoreError::Io`].
    async fn scrub(&self, digest: &Digest, rate: u64) -> Result<Option<u64>, StoreError>;

    /// Deletes blobs durably; returns the freed bytes. Missing blobs are ignored. Current readers can finish. The
    /// bytes of a base stay for its packed layers, until [`Packing::erase_base`].
    ///
    /// # Errors
    /// [`StoreError::Io`]; some of the blobs may be deleted.
    async fn delete(&self, digests: &[Digest]) -> Result<u64, StoreError>;

    /// Deletes an upload and fences its writers.
    ///
    /// # Errors
    /// [`StoreError::UploadUnknown`], [`StoreError::Io`].
    async fn cancel(&self, id: &UploadId) -> Result<(), StoreError>;
}
