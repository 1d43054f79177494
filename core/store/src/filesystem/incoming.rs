//! Stores blobs that need no upload: existing files that are moved into the store, and bytes in memory. Both are kept
//! in the directory `incoming` until they are renamed to their digest.
//!
//! A chain list holds the SHA-256 states that verify single pieces of a blob. The identity of a file is its inode, size
//! and change time. A shard is the directory of the blobs whose digests begin with the same byte.

use std::io::{self, ErrorKind};
use std::path::Path;

use bytes::Bytes;
use dockless_oci::digest::{Algorithm, Digest};
use dockless_runtime::disk::write_all_at;
use dockless_runtime::{OpenMode, Stat};

use super::FilesystemStore;
use super::blobs::files::BlobFiles;
use super::context::Context;
use super::prepare::Shards;
use super::reading::each_chunk;
use crate::blob_store::VerifiedFile;
use crate::chain::ChainList;
use crate::error::StoreError;
use crate::progress::RunningHashes;
use crate::upload::UploadId;

impl FilesystemStore {
    /// Implements [`BlobStore::store`](crate::BlobStore::store) in one blocking job. An upload would need three jobs,
    /// and a directory with two files.
    pub(super) async fn store_bytes(&self, digest: &Digest, bytes: Bytes) -> Result<(), StoreError> {
        let id = UploadId::random(&*self.context.runtime.entropy);
        let digest_lock = self.files.lock(digest).await;
        let files = self.files.clone();
        let shards = self.shards.clone();
        let digest = digest.clone();
        let job = move || {
            let _digest_lock = digest_lock;
            let mut progress = RunningHashes::new(Some(digest.algorithm()));
            progress.update(&bytes, |_| {});
            let computed = progress.digest(digest.algorithm()).ok_or(StoreError::NotSealed)?;
            if computed != digest {
                return Err(StoreError::DigestMismatch { computed });
            }
            let context = files.context();
            let _allocation = context.try_allocate(bytes.len() as u64)?;
            let path = context.layout.incoming_files().join(id.as_str());
            let list = if digest.algorithm() == Algorithm::Sha256 { progress.chain() } else { None };
            let stored = write(context, &path, &bytes)
                .map_err(StoreError::from)
                .and_then(|()| publish(&files, &shards, &path, &digest, list));
            if stored.is_err() {
                // Remove the temporary file, unless it was renamed already. If this fails, the next start removes it.
                let _ = context.disk().remove(&path);
            }
            stored
        };
        self.context.runtime.blocking("store a small blob", job).await?
    }

    /// As [`BlobStore::take_over`](crate::BlobStore::take_over).
    pub(super) async fn take_over_file(&self, digest: &Digest) -> Result<Option<u64>, StoreError> {
        let context = self.context.clone();
        let expected = digest.clone();
        let hashed =
            self.context.runtime.blocking("hash a file", move || hash(&context, &expected)).await??;
        let Some((found, list)) = hashed else { return Ok(None) };
        let digest_lock = self.files.lock(digest).await;
        let files = self.files.clone();
        let shards = self.shards.clone();
        let digest = digest.clone();
        let job = move || {
            let _digest_lock = digest_lock;
            let context = files.context();
            let disk = context.disk();
            let path = context.layout.incoming(&digest);
            if disk.stat(&path)? != found {
                return Err(StoreError::Io("the file changed while it was imported".to_owned()));
            }
            publish(&files, &shards, &path, &digest, list)?;
            Ok(Some(found.size))
        };
        self.context.runtime.blocking("take over a file", job).await?
    }

    /// As [`BlobStore::take_verified`](crate::BlobStore::take_verified).
    pub(super) async fn take_verified_file(
        &self,
        digest: &Digest,
        file: VerifiedFile,
    ) -> Result<bool, StoreError> {
        let VerifiedFile { path, identity, list } = file;
        if identity.size != list.size() {
            return Ok(false);
        }
        let id = UploadId::random(&*self.context.runtime.entropy);
        let incoming_path = self.context.layout.incoming_files().join(id.as_str());
        let context = self.context.clone();
        let to = incoming_path.clone();
        let move_file = move || move_if_unchanged(&context, &path, &to, identity);
        if !self.context.runtime.blocking("fetch a verified file", move_file).await?? {
            return Ok(false);
        }
        let digest_lock = self.files.lock(digest).await;
        let files = self.files.clone();
        let shards = self.shards.clone();
        let digest = digest.clone();
        let job = move || {
            let _digest_lock = digest_lock;
            let published = publish(&files, &shards, &incoming_path, &digest, Some(list));
            if published.is_err() {
                // Remove the temporary file, unless it was renamed already. If this fails, the next start removes it.
                let _ = files.context().disk().remove(&incoming_path);
            }
            published.map(|()| true)
        };
        self.context.runtime.blocking("take a verified file", job).await?
    }
}

/// Syncs and moves a file, provided that it still has its `identity`. Returns `false` if the file cannot be moved.
///
/// The removal of the old name is synced before the file becomes a blob. Otherwise that name could return after a power
/// failure, and a program that opened it would write to the blob.
fn move_if_unchanged(context: &Context, from: &Path, to: &Path, identity: Stat) -> io::Result<bool> {
    let disk = context.disk();
    let file = match disk.open(from, OpenMode::ReadWrite) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        file => file?,
    };
    if let Err(error) = file.sync_data() {
        // Remove the file: its bytes on the disk are unknown, although reads may still return the right bytes.
        return disk.remove(from).and(Err(error));
    }
    if file.stat()? != identity {
        return Ok(false);
    }
    match disk.rename(from, to) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices => return Ok(false),
        renamed => renamed?,
    }
    let synced = from.parent().map_or(Ok(()), |directory| disk.sync_dir(directory));
    if synced.is_err() {
        // If this fails too, the next start removes the file.
        let _ = disk.remove(to);
    }
    synced.map(|()| true)
}

fn write(context: &Context, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = context.disk().open(path, OpenMode::CreateNewPrivate)?;
    write_all_at(&*file, bytes, 0)?;
    file.sync_data()
}

/// Durably renames a synced file to the path of its blob. If a verified blob already exists, removes the file instead.
/// The caller holds the lock of the digest.
pub(super) fn publish(
    files: &BlobFiles,
    shards: &Shards,
    path: &Path,
    digest: &Digest,
    list: Option<ChainList>,
) -> Result<(), StoreError> {
    let context = files.context();
    let disk = files.context().disk();
    shards.ensure(context, digest)?;
    if files.has_verified(digest)? {
        disk.remove(path)?;
        disk.sync_dir(&context.layout.shard(digest))?;
    } else {
        disk.rename(path, &context.layout.blob(digest))?;
        disk.sync_dir(&context.layout.shard(digest))?;
        files.published(digest, list)?;
    }
    Ok(())
}

/// Hashes and syncs the incoming file of `digest`; `None` if there is no such file. A file with another digest is
/// removed.
fn hash(context: &Context, digest: &Digest) -> Result<Option<(Stat, Option<ChainList>)>, StoreError> {
    let disk = context.disk();
    let path = context.layout.incoming(digest);
    let file = match disk.open(&path, OpenMode::Read) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let found = file.stat()?;
    let mut progress = RunningHashes::new(Some(digest.algorithm()));
    each_chunk(&*file, 0, found.size, |bytes| {
        progress.update(bytes, |_| {});
        Ok(())
    })?;
    let computed = progress.digest(digest.algorithm()).ok_or(StoreError::NotSealed)?;
    if computed != *digest {
        disk.remove(&path)?;
        return Err(StoreError::DigestMismatch { computed });
    }
    file.sync_data()?;
    let list = if digest.algorithm() == Algorithm::Sha256 { progress.chain() } else { None };
    Ok(Some((found, list)))
}
