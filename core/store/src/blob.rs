//! A blob that is open for reading.

use std::fmt;
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

use bytes::Bytes;
use dockless_runtime::async_trait;

use crate::error::StoreError;

/// The maximum length of one read. Larger reads were not faster in measurements.
pub const READ_BYTES_MAX: usize = 256 * 1024;

/// The length of a read while the speed of the client is unknown.
///
/// A blocked reader then holds 32 KiB. Together with the buffers of its connection, a slow client costs less than 64
/// KiB.
pub const READ_BYTES_FIRST: usize = 32 * 1024;

/// An open blob. Clones read the same file. A blob that is deleted or replaced meanwhile can still be read.
#[derive(Clone)]
pub struct Blob {
    /// Its size in bytes.
    pub size: u64,
    reader: Arc<dyn BlobRead>,
}

/// The result of [`Blob::try_send`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sent {
    /// Bytes that the socket accepted, at least one.
    pub bytes: usize,
    /// Whether the file was verified and did not change while it was sent.
    ///
    /// If not, these bytes must be read again with [`Blob::read`] before more is sent, and the response must be aborted
    /// if that read fails.
    pub verified: bool,
}

/// The trait that a storage driver implements to supply the bytes of a [`Blob`].
#[async_trait]
pub trait BlobRead: Send + Sync {
    /// As [`Blob::try_read`]; `max` is at least 1 and at most [`READ_BYTES_MAX`], and `offset + max` is within the
    /// blob.
    fn try_read(&self, offset: u64, max: usize) -> Option<Result<Bytes, StoreError>>;

    /// As [`Blob::will_read`].
    fn will_read(&self, _range: Range<u64>) {}

    /// As [`Blob::sendable`]; `max` is at least 1, and `offset + max` is within the blob.
    fn sendable(&self, _offset: u64, _max: usize) -> usize {
        0
    }

    /// As [`Blob::try_send`], with the same bounds as [`BlobRead::sendable`].
    ///
    /// # Errors
    /// As [`Blob::try_send`].
    fn try_send(&self, _socket: BorrowedFd<'_>, _offset: u64, _max: usize) -> io::Result<Option<Sent>> {
        Ok(None)
    }

    /// As [`Blob::verifies_ranges`].
    fn verifies_ranges(&self) -> bool {
        true
    }

    /// The reader for [`Blob::verified_anew`]; `None` if this one relies on no earlier verification.
    fn verifying_anew(&self) -> Option<Arc<dyn BlobRead>> {
        None
    }

    /// As [`Blob::signed_url`].
    async fn signed_url(&self) -> Option<String> {
        None
    }

    /// As [`Blob::read`], with the same bounds as [`BlobRead::try_read`].
    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError>;
}

impl Blob {
    /// A blob of `size` bytes that `reader` reads.
    #[must_use]
    pub fn new(size: u64, reader: Arc<dyn BlobRead>) -> Self {
        Self { size, reader }
    }

    /// Announces that `range` will be read in order, so that a driver can read ahead that far. Reads nothing.
    pub fn will_read(&self, range: Range<u64>) {
        self.reader.will_read(range);
    }

    /// Up to `max` bytes (at most [`READ_BYTES_MAX`]) from `offset`, if they are verified and in memory. Never blocks.
    /// `None` means that [`Blob::read`] must be used. Empty at the end of the blob.
    #[must_use]
    pub fn try_read(&self, offset: u64, max: usize) -> Option<Result<Bytes, StoreError>> {
        match self.clamp(offset, max) {
            0 => Some(Ok(Bytes::new())),
            max => self.reader.try_read(offset, max),
        }
    }

    /// Reads up to `max` bytes from `offset`. The result is empty only at the end of the blob.
    ///
    /// The bytes are verified before they are returned, with one exception. If a blob was never verified and is too
    /// large to be hashed in advance, it is hashed while it is read in order. Its last bytes are held back until the
    /// digest matches, so a damaged blob is never returned completely.
    ///
    /// # Errors
    /// [`StoreError::Damaged`]: the caller must abort the response instead of finishing it. [`StoreError::Io`].
    pub async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        match self.clamp(offset, max) {
            0 => Ok(Bytes::new()),
            max => self.reader.read(offset, max).await,
        }
    }

    /// How many of the `max` bytes from `offset` can probably be sent without waiting for the disk. Never blocks.
    ///
    /// Bytes count if they are verified and a few samples of them are in memory. Returns 0 if the blob does not support
    /// [`Blob::try_send`].
    #[must_use]
    pub fn sendable(&self, offset: u64, max: usize) -> usize {
        match self.left(offset, max) {
            0 => 0,
            max => self.reader.sendable(offset, max),
        }
    }

    /// Sends between one and `max` bytes from `offset` to a non-blocking socket. `sendfile` avoids copying them into
    /// this process.
    ///
    /// `None` means that [`Blob::read`] must be used, or that `offset` is the end of the blob.
    ///
    /// Only verified bytes are sent; [`Sent::verified`] tells whether the file changed meanwhile. This waits for the
    /// disk if the bytes are not in memory: check [`Blob::sendable`] first.
    ///
    /// # Errors
    /// `WouldBlock` if the socket accepts nothing now, `UnexpectedEof` if the file is shorter than the blob, and all
    /// errors of the disk and the socket.
    pub fn try_send(&self, socket: BorrowedFd<'_>, offset: u64, max: usize) -> io::Result<Option<Sent>> {
        match self.left(offset, max) {
            0 => Ok(None),
            max => self.reader.try_send(socket, offset, max),
        }
    }

    /// Whether every part is checked against the digest before it is returned. Otherwise damage may be noticed only by
    /// reading to the end.
    #[must_use]
    pub fn verifies_ranges(&self) -> bool {
        self.reader.verifies_ranges()
    }

    /// The same blob, for a client that cannot check the digest. A file that was verified earlier is not trusted,
    /// because a bit can flip without a change of its metadata: each piece is hashed when it is read.
    #[must_use]
    pub fn verified_anew(self) -> Self {
        Self { size: self.size, reader: self.reader.verifying_anew().unwrap_or(self.reader) }
    }

    /// A short-lived URL from which anybody can download the blob, unverified. `None` unless the store redirects
    /// clients.
    pub async fn signed_url(&self) -> Option<String> {
        self.reader.signed_url().await
    }

    fn clamp(&self, offset: u64, max: usize) -> usize {
        self.left(offset, max).min(READ_BYTES_MAX)
    }

    /// The number of bytes from `offset` to the end of the blob, but at most `max`.
    fn left(&self, offset: u64, max: usize) -> usize {
        usize::try_from(self.size.saturating_sub(offset)).unwrap_or(usize::MAX).min(max)
    }
}

/// A blob in memory. The bytes are not verified.
impl From<Bytes> for Blob {
    fn from(bytes: Bytes) -> Self {
        Self::new(bytes.len() as u64, Arc::new(InMemory(bytes)))
    }
}

struct InMemory(Bytes);

#[async_trait]
impl BlobRead for InMemory {
    fn try_read(&self, offset: u64, max: usize) -> Option<Result<Bytes, StoreError>> {
        let from = usize::try_from(offset).unwrap_or(usize::MAX).min(self.0.len());
        Some(Ok(self.0.slice(from..from.saturating_add(max).min(self.0.len()))))
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        self.try_read(offset, max).unwrap_or_else(|| Ok(Bytes::new()))
    }
}

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Blob").field("size", &self.size).finish_non_exhaustive()
    }
}
