//! The file with the pieces of a blob that were received so far, each at its offset in the blob.
//!
//! Each piece is verified before it is written, so the store can take over the complete file without hashing it again.
//! That is safe only if no other program has changed the file, so each write first checks the file's metadata.

use std::io::{self, ErrorKind, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use dockless_oci::Digest;
use dockless_runtime::disk::write_all_vectored_at;
use dockless_runtime::{DiskFile, OpenMode, Priority, Runtime, Stat};
use dockless_store::{BlobRead, UploadReader, piece_bytes};
use parking_lot::Mutex;

/// A sparse file. It stays on the disk while pieces are missing, so that a later download can resume.
pub(super) struct PieceFile {
    runtime: Runtime,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    piece_bytes: u64,
    deletes_on_drop: AtomicBool,
    state: Mutex<WriteState>,
}

struct WriteState {
    /// The metadata after the last write; `None` once another program has changed the file, or a write has failed.
    expected_stat: Option<Stat>,
    /// Whether the file is complete, and is not written any more.
    is_sealed: bool,
}

impl PieceFile {
    /// Opens or creates the file in `directory` for a blob of `size` bytes. Also returns the file's current length, which
    /// is above zero if an interrupted download has left pieces.
    pub(super) async fn open(
        runtime: &Runtime,
        directory: PathBuf,
        digest: &Digest,
        size: u64,
    ) -> io::Result<(Self, u64)> {
        let disk = runtime.disk.clone();
        let path = directory.join(digest.hex());
        let job_path = path.clone();
        let open = move || {
            disk.create_dir_all(&directory)?;
            let file = match disk.open(&job_path, OpenMode::ReadWrite) {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    disk.open(&job_path, OpenMode::CreateNewPrivate)?
                }
                file => file?,
            };
            let stat = file.stat()?;
            Ok::<_, io::Error>((file, stat))
        };
        let (file, stat) =
            runtime.blocking("open a file for pieces", open).await.map_err(io::Error::other)??;
        let deletes_on_drop = AtomicBool::new(false);
        let piece_bytes = piece_bytes(size);
        let state = Mutex::new(WriteState { expected_stat: Some(stat), is_sealed: false });
        Ok((Self { runtime: runtime.clone(), path, file, piece_bytes, deletes_on_drop, state }, stat.size))
    }

    /// Marks the file for deletion on drop, because no later download needs it.
    pub(super) fn discard(&self) {
        self.deletes_on_drop.store(true, Ordering::Relaxed);
    }

    /// The path of the file, unless the store has moved it.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Notes that the store has moved the file, so that nothing is deleted on drop. The open file stays readable.
    pub(super) fn mark_moved(&self) {
        self.deletes_on_drop.store(false, Ordering::Relaxed);
    }

    pub(super) fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// Writes a verified piece, unless the file is sealed. Blocks the thread.
    pub(super) fn write(&self, piece: usize, blocks: &[Bytes]) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.is_sealed {
            return Ok(());
        }
        let length = blocks.iter().map(|block| block.len() as u64).sum();
        let _allocation = self.runtime.budget.try_allocate(Priority::Push, length)?;
        // Take the expected metadata out, so that the field stays `None` if one of the next steps fails.
        let expected_stat = state.expected_stat.take();
        let is_unchanged = expected_stat == Some(self.file.stat()?);
        let mut slices = Vec::from_iter(blocks.iter().map(|block| IoSlice::new(block)));
        write_all_vectored_at(&*self.file, &mut slices, piece as u64 * self.piece_bytes)?;
        let new_stat = self.file.stat()?;
        state.expected_stat = is_unchanged.then_some(new_stat);
        Ok(())
    }

    /// Ends the writes to a complete file. Returns its metadata, unless another program has changed the file.
    ///
    /// Only the first call gets the metadata, because the downloads for several repositories share the file, and only
    /// one of them can move it.
    pub(super) fn seal(&self) -> Option<Stat> {
        let mut state = self.state.lock();
        state.is_sealed = true;
        state.expected_stat.take()
    }

    /// A reader for the pieces that were written. It stays valid after the `PieceFile` is dropped.
    pub(super) fn reader(&self) -> Arc<dyn BlobRead> {
        Arc::new(UploadReader { runtime: self.runtime.clone(), file: self.file.clone() })
    }

    /// Reads a range that was written before.
    pub(super) async fn read(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        self.reader().read(offset, length).await.map_err(io::Error::other)
    }
}

impl Drop for PieceFile {
    fn drop(&mut self) {
        if !self.deletes_on_drop.load(Ordering::Relaxed) {
            return;
        }
        let disk = self.runtime.disk.clone();
        let path = self.path.clone();
        let remove = move || {
            if let Err(error) = disk.remove(&path) {
                tracing::debug!(path = %path.display(), %error, "deleting a file with pieces failed; it expires in an hour");
            }
        };
        self.runtime.spawn.spawn_blocking("remove a file of pieces", Box::new(remove));
    }
}

#[cfg(test)]
mod tests {
    use dockless_runtime::disk::write_all_at;
    use dockless_runtime::simulation::Simulation;

    use super::*;

    #[test]
    fn a_file_that_something_else_has_changed_proves_nothing() {
        for is_changed in [false, true] {
            let simulation = Simulation::new(1);
            let runtime = simulation.runtime();
            let digest = Digest::sha256(b"blob");
            let opened = PieceFile::open(&runtime, PathBuf::from("pieces"), &digest, 1 << 20);
            let (file, _) = simulation.block_on(opened).unwrap();
            file.write(0, &["first".into()]).unwrap();
            if is_changed {
                let other = runtime.disk.open(file.path(), OpenMode::ReadWrite).unwrap();
                write_all_at(&*other, b"F", 0).unwrap();
            }
            (1..3).for_each(|piece| file.write(piece, &["more".into()]).unwrap());
            let sealed = file.seal();
            file.write(3, &["late".into()]).unwrap();
            assert_eq!(sealed, runtime.disk.stat(file.path()).ok().filter(|_| !is_changed));
            assert_eq!(file.seal(), None, "a second download copies it");
        }
    }
}
