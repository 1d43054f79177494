//! Reading a blob, with verification of everything that is returned.
//!
//! A file is verified either by hashing all of it, or piece by piece with its chain list (the SHA-256 states between
//! the pieces). The result holds as long as the file keeps its identity: its inode, size and change time.

use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;

use dockless_runtime::{Stat, async_trait};

use super::direct_reader::DirectReader;
use super::files::BlobFiles;
use super::open_file::{OpenFile, ReadResult, Verification};
use crate::blob::{BlobRead, Sent};
use crate::error::StoreError;
use crate::progress::RunningHashes;

/// An unverified blob of up to this size is hashed before its first byte is returned, which takes 0.1 s. A larger one
/// is hashed while it is read, so that the client does not wait for minutes.
const HASH_FIRST_BYTES_MAX: u64 = 128 << 20;

/// The reader behind a `Blob`. All clones of the `Blob` share it.
pub(crate) struct Reader(Arc<Inner>);

struct Inner {
    files: Arc<BlobFiles>,
    file: Arc<OpenFile>,
    hashed: Mutex<Option<HashedRead>>,
    direct: OnceLock<DirectReader>,
    /// Whether this reader ignores earlier verifications. It then returns no byte before it is verified.
    verifies_anew: bool,
}

/// The state of a blob that is hashed while it is read in order. The last bytes are returned only if the digest
/// matches.
struct HashedRead {
    identity: Stat,
    progress: RunningHashes,
}

impl Reader {
    pub(crate) fn new(files: Arc<BlobFiles>, file: Arc<OpenFile>) -> Self {
        Self::with(files, file, false)
    }

    fn with(files: Arc<BlobFiles>, file: Arc<OpenFile>, verifies_anew: bool) -> Self {
        Self(Arc::new(Inner {
            files,
            file,
            hashed: Mutex::default(),
            direct: OnceLock::new(),
            verifies_anew,
        }))
    }

    fn direct_at(&self, offset: u64) -> Option<&DirectReader> {
        self.0.direct.get().filter(|direct| direct.covers(offset))
    }
}

#[async_trait]
impl BlobRead for Reader {
    fn try_read(&self, offset: u64, max: usize) -> Option<Result<Bytes, StoreError>> {
        match self.direct_at(offset) {
            Some(direct) => direct.try_read(offset, max).map(Ok),
            None => self.0.file.read_cached(offset, max).map(Ok),
        }
    }

    fn will_read(&self, range: Range<u64>) {
        if let Some(direct) = DirectReader::new(self.0.files.context(), &self.0.file, range) {
            self.0.direct.get_or_init(|| direct);
        }
    }

    fn sendable(&self, offset: u64, max: usize) -> usize {
        // Looking into the page cache would make the kernel read ahead.
        if self.direct_at(offset).is_some() { 0 } else { self.0.file.sendable(offset, max) }
    }

    fn try_send(&self, socket: BorrowedFd<'_>, offset: u64, max: usize) -> io::Result<Option<Sent>> {
        self.0.file.try_send(socket, offset, max)
    }

    fn verifies_ranges(&self) -> bool {
        self.0.verifies_anew || self.0.file.size <= HASH_FIRST_BYTES_MAX || self.0.file.is_verified_at(0)
    }

    fn verifying_anew(&self) -> Option<Arc<dyn BlobRead>> {
        Some(Arc::new(Self::with(self.0.files.clone(), Arc::new(self.0.file.unverified()), true)))
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        if let Some(direct) = self.direct_at(offset)
            && let Some(bytes) = direct.read(offset, max).await
        {
            return Ok(bytes);
        }
        let inner = self.0.clone();
        let runtime = &self.0.files.context().runtime;
        // Only one reader verifies; the other readers wait without blocking a thread.
        let verifying = if inner.file.is_verified_at(offset) {
            None
        } else {
            Some(inner.file.verifying.clone().lock_owned().await)
        };
        let read = runtime
            .blocking("read a blob", move || {
                let _verifying = verifying;
                inner.read(offset, max)
            })
            .await?;
        if !matches!(read, Err(StoreError::Damaged(_))) {
            return read;
        }
        let inner = self.0.clone();
        // The blob is damaged, so move its file to quarantine.
        let digest_lock = inner.files.lock(&inner.file.digest).await;
        let put_aside = runtime.blocking("put a damaged blob aside", move || {
            let _digest_lock = digest_lock;
            inner.files.quarantine(&inner.file.digest, inner.file.identity())
        });
        if let Err(error) = put_aside.await? {
            tracing::error!(digest = %self.0.file.digest, %error, "cannot move a damaged blob into quarantine");
        }
        read
    }
}

impl Inner {
    fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        let mut result = self.file.read(offset, max)?;
        if let ReadResult::Changed = result
            && let Some(list) = self.files.list(&self.file)
        {
            self.file.restart_verification(list);
            result = self.file.read(offset, max)?;
        }
        match result {
            ReadResult::Verified(bytes) => return Ok(bytes),
            // Otherwise each such download would write the derived file.
            ReadResult::Completed(bytes, ..) if self.verifies_anew => return Ok(bytes),
            ReadResult::Completed(bytes, identity, list) => {
                self.files.remember(&self.file.digest, identity, Some(Arc::unwrap_or_clone(list)));
                return Ok(bytes);
            }
            ReadResult::Unknown => {
                if let Some(bytes) = self.read_while_hashing(offset, max)? {
                    return Ok(bytes);
                }
            }
            ReadResult::Changed | ReadResult::Doubtful | ReadResult::Damaged => {}
        }
        // No verified bytes are available, so hash the whole file and then read again.
        self.conclude(self.file.verify()?)?;
        match self.file.read(offset, max)? {
            ReadResult::Verified(bytes) => Ok(bytes),
            _ => Err(StoreError::Io("a blob's file changed while it was read".into())),
        }
    }

    /// Reads the next bytes and adds them to the running hash. Returns `None` if the whole file must be hashed first:
    /// the read is out of order, the blob is small, or the file has changed.
    fn read_while_hashing(&self, offset: u64, max: usize) -> Result<Option<Bytes>, StoreError> {
        let mut slot = self.hashed.lock();
        let mut hash = match slot.take() {
            Some(hash) if hash.progress.length() == offset => hash,
            _ if offset == 0 && self.file.size > HASH_FIRST_BYTES_MAX => {
                HashedRead { identity: self.file.identity(), progress: self.file.progress() }
            }
            _ => return Ok(None),
        };
        let (bytes, current_identity) = self.file.read_unverified(offset, max)?;
        if current_identity != hash.identity {
            return Ok(None);
        }
        hash.progress.update(&bytes, |_| ());
        if hash.progress.length() < self.file.size {
            *slot = Some(hash);
        } else {
            self.conclude(self.file.finish_verification(hash.identity, &hash.progress))?;
        }
        Ok(Some(bytes))
    }

    /// Records a successful verification, or returns the error for a damaged blob.
    fn conclude(&self, verification: Verification) -> Result<(), StoreError> {
        match verification {
            Verification::Verified(identity, list) => {
                self.files.remember(&self.file.digest, identity, list);
                Ok(())
            }
            Verification::Damaged => Err(StoreError::Damaged(self.file.digest.clone())),
        }
    }
}
