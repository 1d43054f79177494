//! The file with the pieces of a blob that were received so far.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use dockless_oci::Digest;
use dockless_runtime::disk::{read_exact_at, write_all_at};
use dockless_runtime::{DiskFile, OpenMode, Runtime};
use dockless_store::piece_bytes;

/// A sparse file. It stays on the disk while pieces are missing, so that a later download can go on with it.
pub(super) struct PieceFile {
    runtime: Runtime,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    piece_bytes: u64,
    /// Whether another download, or the store, needs it.
    is_needed: AtomicBool,
}

impl PieceFile {
    /// Opens the file in `directory` for a blob of `size` bytes, and returns its length. It may have pieces of an interrupted
    /// download.
    pub(super) async fn open(
        runtime: &Runtime,
        directory: PathBuf,
        digest: &Digest,
        size: u64,
    ) -> io::Result<(Self, u64)> {
        let (disk, path) = (runtime.disk.clone(), directory.join(digest.hex()));
        let opened = path.clone();
        let open = move || {
            disk.create_dir_all(&directory)?;
            let file = match disk.open(&opened, OpenMode::ReadWrite) {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    disk.open(&opened, OpenMode::CreateNewPrivate)?
                }
                file => file?,
            };
            let length = file.stat()?.size;
            Ok::<_, io::Error>((file, length))
        };
        let (file, length) =
            runtime.blocking("open a file for pieces", open).await.map_err(io::Error::other)??;
        let is_needed = AtomicBool::new(true);
        let piece_bytes = piece_bytes(size);
        Ok((Self { runtime: runtime.clone(), path, file, piece_bytes, is_needed }, length))
    }

    /// No later download needs the file.
    pub(super) fn discard(&self) {
        self.is_needed.store(false, Ordering::Relaxed);
    }

    /// Where it is, unless it was moved.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The store has moved the file. It can still be read here.
    pub(super) fn moved(&self) {
        self.is_needed.store(true, Ordering::Relaxed);
    }

    /// The runtime of the machine.
    pub(super) fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// Writes a piece.
    pub(super) async fn write(&self, piece: usize, bytes: Bytes) -> io::Result<()> {
        let (file, offset) = (self.file.clone(), piece as u64 * self.piece_bytes);
        let write = move || write_all_at(&*file, &bytes, offset);
        self.runtime.blocking("write a piece", write).await.map_err(io::Error::other)?
    }

    /// Reads a range that was written before.
    pub(super) async fn read(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        let file = self.file.clone();
        let read = move || {
            let mut bytes = vec![0; length];
            read_exact_at(&*file, &mut bytes, offset)?;
            Ok(bytes.into())
        };
        self.runtime.blocking("read a piece", read).await.map_err(io::Error::other)?
    }
}

impl Drop for PieceFile {
    fn drop(&mut self) {
        if self.is_needed.load(Ordering::Relaxed) {
            return;
        }
        let (disk, path) = (self.runtime.disk.clone(), self.path.clone());
        let remove = move || {
            if let Err(error) = disk.remove(&path) {
                tracing::debug!(path = %path.display(), %error, "a file with pieces was not deleted");
            }
        };
        self.runtime.spawn.spawn_blocking("remove a file of pieces", Box::new(remove));
    }
}
