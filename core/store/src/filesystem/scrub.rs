//! Scrubbing verifies stored blobs again, because disks can lose data over time.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::digest::{Digest, Hasher};
use dockless_runtime::disk::read_exact_at;
use dockless_runtime::{DiskFile, OpenMode, Stat};

use super::FilesystemStore;
use crate::error::StoreError;

/// Bytes that are read before each pause.
const STEP_BYTES: u64 = 1 << 20;

/// For the rate limit, every read counts as at least this many bytes, to account for its disk seek.
const SEEK_BYTES: u64 = 64 << 10;

impl FilesystemStore {
    /// Reads and verifies a blob at `rate` bytes per second, and quarantines it if it is damaged. Implements
    /// [`BlobStore::scrub`](crate::BlobStore::scrub).
    pub(super) async fn read_again(&self, digest: &Digest, rate: u64) -> Result<Option<u64>, StoreError> {
        let disk = self.context.runtime.disk.clone();
        let path = self.context.layout.blob(digest);
        let open = move || match disk.open(&path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            file => file.and_then(|file| file.stat().map(|stat| Some((file, stat)))),
        };
        let opened = self.context.runtime.blocking("check a blob", open).await??;
        let Some((file, before)) = opened else { return Box::pin(self.packing.scrub(digest, rate)).await };
        let mut hasher = Hasher::new(digest.algorithm());
        let mut offset = 0;
        while offset < before.size {
            let length = (before.size - offset).min(STEP_BYTES);
            let step = read_step(file.clone(), hasher, offset, length);
            match self.context.runtime.blocking("check a blob", step).await? {
                Ok(next) => hasher = next,
                Err(error) if error.kind() == io::ErrorKind::InvalidData || is_lost_data(&error) => {
                    return self.quarantine_damaged(digest, before, &error.to_string()).await;
                }
                Err(error) => return Err(error.into()),
            }
            offset += length;
            // `max(1)` avoids a division by zero.
            let pause = Duration::from_micros(length.max(SEEK_BYTES) * 1_000_000 / rate.max(1));
            self.context.runtime.clock.sleep(pause).await;
        }
        if hasher.finish() == *digest {
            return Ok(Some(before.size));
        }
        self.quarantine_damaged(digest, before, "its content does not match its digest").await
    }

    /// Moves the file to quarantine, unless a push replaced it meanwhile.
    async fn quarantine_damaged(
        &self,
        digest: &Digest,
        found: Stat,
        why: &str,
    ) -> Result<Option<u64>, StoreError> {
        tracing::warn!(%digest, why, "a blob failed verification");
        let digest_lock = self.files.lock(digest).await;
        let files = self.files.clone();
        let damaged = digest.clone();
        let put_aside = move || {
            let _digest_lock = digest_lock;
            files.quarantine(&damaged, found)?;
            // Without a sync, the damaged file could be back after a power failure.
            let context = files.context();
            context.disk().sync_dir(&context.layout.quarantine())?;
            context.disk().sync_dir(&context.layout.shard(&damaged))
        };
        self.context.runtime.blocking("put a damaged blob aside", put_aside).await??;
        Err(StoreError::Damaged(digest.clone()))
    }
}

/// Returns a blocking job that adds `length` bytes of the file, from `offset` on, to `hasher`.
fn read_step(
    file: Arc<dyn DiskFile>,
    mut hasher: Hasher,
    offset: u64,
    length: u64,
) -> impl FnOnce() -> io::Result<Hasher> {
    move || {
        let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        read_exact_at(&*file, &mut bytes, offset)?;
        hasher.update(&bytes);
        Ok(hasher)
    }
}

/// Whether the disk cannot read the file, or the file has become shorter.
pub(super) fn is_lost_data(error: &io::Error) -> bool {
    /// `EIO` on Linux.
    const EIO: i32 = 5;
    error.raw_os_error() == Some(EIO) || error.kind() == io::ErrorKind::UnexpectedEof
}
