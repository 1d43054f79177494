//! Reads a file of containerd without hashing it, for other nodes, which verify each piece themselves.

use std::sync::Arc;

use bytes::Bytes;
use dockless_layers::blocking::{BlockingError, BlockingPool};
use dockless_runtime::async_trait;
use dockless_runtime::disk::ForeignFile;
use dockless_store::{BlobRead, StoreError};

use super::open_blob::READ_TIME_MAX;

pub(super) struct UnverifiedReader {
    pub(super) blocking: BlockingPool,
    pub(super) file: Arc<ForeignFile>,
}

#[async_trait]
impl BlobRead for UnverifiedReader {
    fn try_read(&self, offset: u64, max: usize) -> Option<Result<Bytes, StoreError>> {
        let mut bytes = vec![0; max];
        let length = self.file.read_cached_at(&mut bytes, offset).ok()??;
        bytes.truncate(length);
        (length > 0).then(|| Ok(bytes.into()))
    }

    fn verifies_ranges(&self) -> bool {
        false
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        let file = self.file.clone();
        let read = move || {
            let mut bytes = vec![0; max];
            let length = file.read_at(&mut bytes, offset)?;
            if length == 0 {
                return Err(StoreError::Io("the file of a blob was truncated".to_owned()));
            }
            bytes.truncate(length);
            Ok(bytes.into())
        };
        let read = self.blocking.run("read a blob of an engine", READ_TIME_MAX, read).await;
        read.map_err(|BlockingError(why)| StoreError::Io(why))?
    }
}
