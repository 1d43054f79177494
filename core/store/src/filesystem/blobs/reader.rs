//! Reading a blob, with verification of everything that is returned.

use std::io;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use dockless_runtime::{Stat, async_trait};

use super::files::BlobFiles;
use super::open_file::{OpenFile, ReadResult, Verification};
use crate::blob::{BlobRead, Sent};
use crate::error::StoreError;
use crate::progress::RunningHashes;

/// An unverified blob of up to this size is hashed before its first byte is returned, which takes 0.1 s. A larger one
/// is hashed while it is read, so that the client does not wait for minutes.
const HASH_FIRST_BYTES_MAX: u64 = 128 << 20;

/// A reader of a blob, shared by its clones.
pub(crate) struct Reader(Arc<Inner>);

struct Inner {
    files: Arc<BlobFiles>,
    file: Arc<OpenFile>,
    hashed: Mutex<Option<HashedRead>>,
}

/// The state of a blob that is hashed while it is read in order. The last bytes are held back.
struct HashedRead {
    identity: Stat,
    progress: RunningHashes,
}

impl Reader {
    pub(crate) fn new(files: Arc<BlobFiles>, file: Arc<OpenFile>) -> Self {
        Self(Arc::new(Inner { files, file, hashed: Mutex::default() }))
    }
}

#[async_trait]
impl BlobRead for Reader {
    fn try_read(&self, offset: u64, max: usize) -> Option<Result<Bytes, StoreError>> {
        self.0.file.read_cached(offset, max).map(Ok)
    }

    fn sendable(&self, offset: u64, max: usize) -> usize {
        self.0.file.sendable(offset, max)
    }

    fn try_send(&self, socket: BorrowedFd<'_>, offset: u64, max: usize) -> io::Result<Option<Sent>> {
        self.0.file.try_send(socket, offset, max)
    }

    fn verifies_ranges(&self) -> bool {
        self.0.file.size <= HASH_FIRST_BYTES_MAX || self.0.file.knows(0)
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        let inside = self.0.clone();
        let runtime = &self.0.files.context().runtime;
        // Only one reader verifies; the other readers wait without blocking a thread.
        let turn = if inside.file.knows(offset) {
            None
        } else {
            Some(inside.file.verifying.clone().lock_owned().await)
        };
        let read = runtime
            .blocking("read a blob", move || {
                let _turn = turn;
                inside.read(offset, max)
            })
            .await?;
        if !matches!(read, Err(StoreError::Damaged(_))) {
            return read;
        }
        let inside = self.0.clone();
        let alone = inside.files.lock(&inside.file.digest).await;
        let put_aside = runtime.blocking("put a damaged blob aside", move || {
            let _alone = alone;
            inside.files.quarantine(&inside.file.digest, inside.file.identity())
        });
        if let Err(error) = put_aside.await? {
            tracing::error!(digest = %self.0.file.digest, %error, "cannot move a damaged blob into quarantine");
        }
        read
    }
}

impl Inner {
    fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        let mut look = self.file.read(offset, max)?;
        if let ReadResult::Changed = look
            && let Some(list) = self.files.list(&self.file)
        {
            self.file.relearn(list);
            look = self.file.read(offset, max)?;
        }
        match look {
            ReadResult::Verified(bytes) => return Ok(bytes),
            ReadResult::Completed(bytes, identity, list) => {
                self.files.remember(&self.file.digest, identity, Some(Arc::unwrap_or_clone(list)));
                return Ok(bytes);
            }
            ReadResult::Unknown => {
                if let Some(bytes) = self.read_on_the_way(offset, max)? {
                    return Ok(bytes);
                }
            }
            ReadResult::Changed | ReadResult::Doubtful | ReadResult::Damaged => {}
        }
        self.conclude(self.file.verify()?)?;
        match self.file.read(offset, max)? {
            ReadResult::Verified(bytes) => Ok(bytes),
            _ => Err(StoreError::Io("a blob's file changed while it was read".into())),
        }
    }

    /// Reads and hashes in order. `None` if this reader does not read in order, or the blob is small.
    fn read_on_the_way(&self, offset: u64, max: usize) -> Result<Option<Bytes>, StoreError> {
        let mut held = self.hashed.lock();
        let mut hash = match held.take() {
            Some(hash) if hash.progress.length() == offset => hash,
            _ if offset == 0 && self.file.size > HASH_FIRST_BYTES_MAX => {
                HashedRead { identity: self.file.identity(), progress: self.file.progress() }
            }
            _ => return Ok(None),
        };
        let (bytes, now) = self.file.read_plain(offset, max)?;
        if now != hash.identity {
            return Ok(None);
        }
        hash.progress.update(&bytes, |_| ());
        if hash.progress.length() < self.file.size {
            *held = Some(hash);
        } else {
            self.conclude(self.file.learn(hash.identity, &hash.progress))?;
        }
        Ok(Some(bytes))
    }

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
