//! The files of blobs: opens them, remembers which were verified, and moves damaged ones to quarantine.
//!
//! A verification holds as long as the file keeps its identity: its inode, size and change time. The result is also
//! saved in a *derived file*, together with the blob's chain list (the SHA-256 states that verify single pieces of the
//! blob).

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use dockless_oci::digest::Digest;
use dockless_runtime::{OpenMode, Stat};
use tokio::sync::OwnedMutexGuard;

use super::buffers::Buffers;
use super::derived::{self, Derived};
use super::open_file::{OpenFile, OpenFiles};
use super::verified::VerifiedFiles;
use crate::chain::ChainList;
use crate::error::StoreError;
use crate::filesystem::context::Context;

/// The number of locks over which all digests are spread. It is large enough that 64 concurrent pushes rarely share a
/// lock.
const DIGEST_LOCKS: usize = 1024;

/// The files of all blobs.
pub(crate) struct BlobFiles {
    context: Arc<Context>,
    open: Arc<OpenFiles>,
    buffers: Arc<Buffers>,
    verified: VerifiedFiles,
    locks: Vec<Arc<tokio::sync::Mutex<()>>>,
}

impl BlobFiles {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        let locks = (0..DIGEST_LOCKS).map(|_| Arc::default()).collect();
        Self { context, open: Arc::default(), buffers: Arc::default(), verified: VerifiedFiles::new(), locks }
    }

    pub(crate) fn context(&self) -> &Arc<Context> {
        &self.context
    }

    /// Locks the file of a digest against changes.
    pub(crate) async fn lock(&self, digest: &Digest) -> OwnedMutexGuard<()> {
        let mut hasher = DefaultHasher::new();
        digest.hash(&mut hasher);
        let index =
            usize::try_from(hasher.finish() % DIGEST_LOCKS as u64).expect("less than the number of locks");
        self.locks[index].clone().lock_owned().await
    }

    /// The file of a blob if it is already open and verified. Never blocks.
    pub(crate) fn opened(&self, digest: &Digest) -> Option<Arc<OpenFile>> {
        self.open.get(digest).filter(|file| file.is_verified())
    }

    /// Whether a blob has readers. Never blocks.
    pub(crate) fn is_open(&self, digest: &Digest) -> bool {
        self.open.get(digest).is_some()
    }

    /// Opens the file of a blob, if there is one. Blocks.
    pub(crate) fn open(&self, digest: &Digest) -> Result<Option<Arc<OpenFile>>, StoreError> {
        let disk = self.context.disk();
        let file = match disk.open(&self.context.layout.blob(digest), OpenMode::Read) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let identity = file.stat()?;
        if let Some(shared) = self.open.get(digest).filter(|shared| shared.identity() == identity) {
            return Ok(Some(shared));
        }
        let mut verified = self.verified.has(digest, &identity);
        let mut list = None;
        if !verified && let Some(known) = derived::read(disk, &self.context.layout, digest, identity.size) {
            verified = known.identity == identity;
            list = known.list;
        }
        if verified {
            self.verified.insert(digest.clone(), identity);
        }
        let file = OpenFile::new(
            digest.clone(),
            file,
            identity,
            verified,
            list,
            self.open.clone(),
            self.buffers.clone(),
        );
        let file = Arc::new(file);
        self.open.insert(&file);
        Ok(Some(file))
    }

    /// Reads the stored chain list of a blob. Blocks.
    pub(crate) fn list(&self, file: &OpenFile) -> Option<ChainList> {
        derived::read(self.context.disk(), &self.context.layout, &file.digest, file.size)?.list
    }

    /// Records that the file of `digest` was verified. Blocks.
    pub(crate) fn remember(&self, digest: &Digest, identity: Stat, list: Option<ChainList>) {
        self.verified.insert(digest.clone(), identity);
        // A failure is harmless: without the derived file, the blob is hashed again after a restart.
        if let Err(error) =
            derived::write(self.context.disk(), &self.context.layout, digest, &Derived { identity, list })
        {
            tracing::debug!(%digest, %error, "cannot store the verification data of a blob");
        }
    }

    /// Whether `digest` has a file that was verified and has not changed since. Blocks.
    pub(crate) fn has_verified(&self, digest: &Digest) -> io::Result<bool> {
        match self.context.disk().stat(&self.context.layout.blob(digest)) {
            Ok(identity) => Ok(self.verified.has(digest, &identity)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Records a new and verified file of `digest`. Blocks.
    pub(crate) fn published(&self, digest: &Digest, list: Option<ChainList>) -> io::Result<()> {
        // Current readers keep the old file; new readers open the new file.
        self.open.forget(digest);
        let identity = self.context.disk().stat(&self.context.layout.blob(digest))?;
        self.remember(digest, identity, list);
        Ok(())
    }

    /// Deletes the file of `digest` and its quarantined file, if any, and returns the freed bytes. The caller has the
    /// lock of the digest. Blocks.
    pub(crate) fn remove(&self, digest: &Digest) -> io::Result<u64> {
        let disk = self.context.disk();
        let layout = &self.context.layout;
        self.open.forget(digest);
        self.verified.remove(digest);
        let remove = |path: &Path| dockless_runtime::disk::remove_file_counting(disk, path);
        let bytes = remove(&layout.blob(digest))? + remove(&layout.quarantined(digest))?;
        // The few bytes of the derived file are not counted.
        remove(&layout.chain(digest))?;
        Ok(bytes)
    }

    /// Moves the file of `digest` to quarantine if the file still has the identity `damaged`. The caller has the lock
    /// of the digest. Blocks.
    pub(crate) fn quarantine(&self, digest: &Digest, damaged: Stat) -> io::Result<()> {
        let disk = self.context.disk();
        let layout = &self.context.layout;
        let path = layout.blob(digest);
        match disk.stat(&path) {
            // The file was replaced by a push or moved away meanwhile.
            Ok(now) if now != damaged => return Ok(()),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            stat => stat?,
        };
        tracing::error!(%digest, "a blob is damaged and was moved into quarantine; push it again to repair it");
        self.open.forget(digest);
        self.verified.remove(digest);
        disk.rename(&path, &layout.quarantined(digest))?;
        match disk.remove(&layout.chain(digest)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}
