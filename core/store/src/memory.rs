//! A blob store in memory, for tests.
//!
//! An upload becomes a blob in two steps: `seal` verifies its digest, and `publish` makes it readable as a blob.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use dockless_oci::digest::{Algorithm, Digest};
use dockless_runtime::{Runtime, async_trait};
use parking_lot::{Mutex, MutexGuard};

use crate::blob::{Blob, READ_BYTES_MAX};
use crate::blob_store::{BlobStore, VerifiedFile};
use crate::chain::ChainList;
use crate::error::StoreError;
use crate::progress::RunningHashes;
use crate::settings::Settings;
use crate::upload::{NewUpload, UploadId, UploadStatus, UploadWriter};

/// A store in memory. It never returns [`StoreError::DiskFull`].
pub struct MemoryStore {
    runtime: Runtime,
    settings: Settings,
    contents: Arc<Mutex<Contents>>,
}

#[derive(Default)]
struct Contents {
    blobs: HashMap<Digest, Bytes>,
    uploads: BTreeMap<UploadId, Session>,
}

struct Session {
    status: UploadStatus,
    /// Counts the calls of `append` and `seal`. A writer from an earlier generation is *fenced*: its writes fail.
    generation: u64,
    progress: RunningHashes,
    bytes: BytesMut,
    /// The digest that `seal` has verified.
    sealed: Option<Digest>,
}

impl MemoryStore {
    /// Creates an empty store, which uses only the clock and the randomness of `runtime`.
    #[must_use]
    pub fn new(runtime: Runtime, settings: Settings) -> Arc<Self> {
        Arc::new(Self { runtime, settings, contents: Arc::default() })
    }
}

impl fmt::Debug for MemoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryStore").finish_non_exhaustive()
    }
}

#[async_trait]
impl BlobStore for MemoryStore {
    async fn open(&self, digest: &Digest) -> Result<Option<Blob>, StoreError> {
        let bytes = lock(&self.contents).blobs.get(digest).cloned();
        Ok(bytes.map(Blob::from))
    }

    async fn chain_list(&self, digest: &Digest) -> Result<Option<ChainList>, StoreError> {
        let bytes = lock(&self.contents).blobs.get(digest).cloned();
        let mut progress = RunningHashes::new(None);
        if let Some(bytes) = &bytes {
            progress.update(bytes, |_| ());
        }
        if digest.algorithm() == Algorithm::Sha256 { Ok(progress.chain()) } else { Ok(None) }
    }

    async fn begin(&self, upload: NewUpload) -> Result<UploadId, StoreError> {
        let id = UploadId::random(&*self.runtime.entropy);
        let now_ms = self.runtime.clock.unix_ms();
        let status = upload.status(id.clone(), now_ms)?;
        let mut contents = lock(&self.contents);
        if contents.uploads.len() >= self.settings.uploads_max {
            return Err(StoreError::TooManyUploads);
        }
        let progress = RunningHashes::new(status.hint);
        let session = Session { status, generation: 0, progress, bytes: BytesMut::new(), sealed: None };
        contents.uploads.insert(id.clone(), session);
        Ok(id)
    }

    async fn upload(&self, id: &UploadId) -> Result<UploadStatus, StoreError> {
        lock(&self.contents)
            .uploads
            .get(id)
            .map(|session| session.status.clone())
            .ok_or(StoreError::UploadUnknown)
    }

    async fn uploads(&self) -> Result<Vec<UploadStatus>, StoreError> {
        Ok(lock(&self.contents).uploads.values().map(|session| session.status.clone()).collect())
    }

    async fn append(&self, id: &UploadId, at: Option<u64>) -> Result<Box<dyn UploadWriter>, StoreError> {
        let mut contents = lock(&self.contents);
        let session = contents.fence(id)?;
        if at.is_some_and(|at| at != session.status.offset) {
            return Err(StoreError::OffsetMismatch { held: session.status.offset });
        }
        session.sealed = None;
        Ok(Box::new(MemoryWriter {
            runtime: self.runtime.clone(),
            limit: self.settings.upload_bytes_max,
            contents: self.contents.clone(),
            id: id.clone(),
            generation: session.generation,
        }))
    }

    async fn read_upload(&self, id: &UploadId, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        let contents = lock(&self.contents);
        let bytes = &contents.uploads.get(id).ok_or(StoreError::UploadUnknown)?.bytes;
        let rest = usize::try_from(offset).ok().and_then(|offset| bytes.get(offset..));
        let rest = rest.filter(|rest| !rest.is_empty()).ok_or(StoreError::UploadUnknown)?;
        Ok(Bytes::copy_from_slice(&rest[..rest.len().min(max).min(READ_BYTES_MAX)]))
    }

    async fn upload_digest(&self, id: &UploadId, algorithm: Algorithm) -> Result<Option<Digest>, StoreError> {
        let contents = lock(&self.contents);
        let session = contents.uploads.get(id).ok_or(StoreError::UploadUnknown)?;
        Ok(session.progress.digest(algorithm))
    }

    async fn partial_chain_list(&self, id: &UploadId, size: u64) -> Result<Option<ChainList>, StoreError> {
        Ok(lock(&self.contents)
            .uploads
            .get(id)
            .ok_or(StoreError::UploadUnknown)?
            .progress
            .partial_chain(size))
    }

    async fn seal(&self, id: &UploadId, digest: &Digest) -> Result<u64, StoreError> {
        let mut contents = lock(&self.contents);
        let session = contents.fence(id)?;
        session.sealed = None;
        let known = session.progress.digest(digest.algorithm());
        let computed = known.unwrap_or_else(|| Digest::of(digest.algorithm(), &session.bytes));
        if computed != *digest {
            return Err(StoreError::DigestMismatch { computed });
        }
        session.sealed = Some(computed);
        Ok(session.status.offset)
    }

    async fn publish(&self, id: &UploadId, digest: &Digest) -> Result<(), StoreError> {
        let mut contents = lock(&self.contents);
        let session = contents.uploads.get(id).ok_or(StoreError::UploadUnknown)?;
        if session.sealed.as_ref() != Some(digest) {
            return Err(StoreError::NotSealed);
        }
        if let Some(session) = contents.uploads.remove(id) {
            contents.blobs.insert(digest.clone(), session.bytes.freeze());
        }
        Ok(())
    }

    async fn store(&self, digest: &Digest, bytes: Bytes) -> Result<(), StoreError> {
        let computed = Digest::of(digest.algorithm(), &bytes);
        if computed != *digest {
            return Err(StoreError::DigestMismatch { computed });
        }
        lock(&self.contents).blobs.insert(computed, bytes);
        Ok(())
    }

    /// Always `None`: this store has no files to take over.
    async fn take_over(&self, _: &Digest) -> Result<Option<u64>, StoreError> {
        Ok(None)
    }

    fn takes_verified(&self, _: u64) -> bool {
        false
    }

    async fn take_verified(&self, _: &Digest, _: VerifiedFile) -> Result<bool, StoreError> {
        Ok(false)
    }

    async fn scrub(&self, digest: &Digest, _rate: u64) -> Result<Option<u64>, StoreError> {
        Ok(lock(&self.contents).blobs.get(digest).map(|bytes| bytes.len() as u64))
    }

    async fn delete(&self, digests: &[Digest]) -> Result<u64, StoreError> {
        let mut contents = lock(&self.contents);
        let removed = digests.iter().filter_map(|digest| contents.blobs.remove(digest));
        Ok(removed.map(|bytes| bytes.len() as u64).sum())
    }

    async fn cancel(&self, id: &UploadId) -> Result<(), StoreError> {
        lock(&self.contents).uploads.remove(id).map(drop).ok_or(StoreError::UploadUnknown)
    }
}

impl Contents {
    /// Fences the existing writers of an upload, and returns the upload.
    fn fence(&mut self, id: &UploadId) -> Result<&mut Session, StoreError> {
        let session = self.uploads.get_mut(id).ok_or(StoreError::UploadUnknown)?;
        session.generation += 1;
        Ok(session)
    }
}

/// Locks the contents. Every change is a single step, so they stay valid even after a panic.
fn lock(contents: &Mutex<Contents>) -> MutexGuard<'_, Contents> {
    contents.lock()
}

struct MemoryWriter {
    runtime: Runtime,
    limit: u64,
    contents: Arc<Mutex<Contents>>,
    id: UploadId,
    generation: u64,
}

impl MemoryWriter {
    fn with_session<T>(
        &self,
        work: impl FnOnce(&mut Session) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let mut contents = lock(&self.contents);
        match contents.uploads.get_mut(&self.id) {
            Some(session) if session.generation == self.generation => work(session),
            _ => Err(StoreError::Fenced),
        }
    }
}

#[async_trait]
impl UploadWriter for MemoryWriter {
    async fn write(&mut self, bytes: Bytes) -> Result<(), StoreError> {
        let now_ms = self.runtime.clock.unix_ms();
        self.with_session(|session| {
            let offset = session.status.offset.saturating_add(bytes.len() as u64);
            if offset > self.limit {
                return Err(StoreError::TooLarge { limit: self.limit });
            }
            session.progress.update(&bytes, |_| ());
            session.bytes.extend_from_slice(&bytes);
            session.status.offset = offset;
            session.status.touched_ms = now_ms;
            Ok(())
        })
    }

    async fn close(self: Box<Self>) -> Result<u64, StoreError> {
        self.with_session(|session| Ok(session.status.offset))
    }
}
