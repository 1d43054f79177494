//! Reads the data of an upload while it is written, without verification.

use std::io;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

use bytes::Bytes;
use dockless_runtime::disk::read_exact_at;
use dockless_runtime::{DiskFile, Runtime, async_trait};

use crate::blob::{BlobRead, Sent};
use crate::error::StoreError;

/// The open file of a blob that is arriving. Its bytes were just written, so they are usually in the page cache.
pub struct UploadReader {
    /// Runs the reads that wait for the disk.
    pub runtime: Runtime,
    pub file: Arc<dyn DiskFile>,
}

#[async_trait]
impl BlobRead for UploadReader {
    fn try_read(&self, offset: u64, max: usize) -> Option<Result<Bytes, StoreError>> {
        let mut bytes = vec![0; max];
        let length = self.file.read_cached_at(&mut bytes, offset).ok()?.filter(|length| *length > 0)?;
        bytes.truncate(length);
        Some(Ok(bytes.into()))
    }

    fn sendable(&self, offset: u64, max: usize) -> usize {
        // Test only the first byte. The oldest bytes leave the page cache first, so the later bytes are probably cached
        // too.
        if matches!(self.file.read_cached_at(&mut [0], offset), Ok(Some(1))) { max } else { 0 }
    }

    fn try_send(&self, socket: BorrowedFd<'_>, offset: u64, max: usize) -> io::Result<Option<Sent>> {
        let sent = self.file.send_to(socket, offset, max)?.filter(|bytes| *bytes > 0);
        // Report the bytes as verified, because reading them again would prove nothing. The caller holds back the end
        // of the blob until the digest matches.
        Ok(sent.map(|bytes| Sent { bytes, verified: true }))
    }

    fn verifies_ranges(&self) -> bool {
        false
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        let file = self.file.clone();
        let mut bytes = vec![0; max];
        let read = move || read_exact_at(&*file, &mut bytes, offset).map(|()| Bytes::from(bytes));
        Ok(self.runtime.blocking("read an upload", read).await??)
    }
}
