//! The files of one layer in the span cache. A span is a part of a layer that can be read by itself. All calls block.
//!
//! The layer's directory, `spans/DIGEST-ID/`, has these files:
//!
//! - `index`: a copy of the layer's index, which lists the spans and their checksums.
//! - `data`: a sparse file with the cached spans.
//! - `present`: one byte for each span, which is 1 if the span is cached.
//! - `order`: the [order](crate::order) in which containers first read the spans.
//! - `record`: the `CacheState`, as JSON.
//!
//! The files are synced to disk only for a pinned layer, which must survive a loss of power. Other layers need no sync,
//! because each span is verified whenever it is read.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use dockless_index::{Entries, IndexError, LayerIndex, Layout};
use dockless_oci::RepositoryName;
use dockless_runtime::disk::{read_exact_at, read_file, remove_tree, write_all_at};
use dockless_runtime::{Disk, DiskFile, OpenMode};
use serde::{Deserialize, Serialize};

use crate::found;
use crate::indexes::{read_index, write_derived};
use crate::secret::{Cipher, OpenedIndex};

/// The maximum number of repositories in a record. If a repository is not in the record, each use needs a new
/// confirmation that the repository has the layer.
const REPOSITORIES_MAX: usize = 64;
const RECORD_BYTES_MAX: usize = 64 << 10;

/// The content of the file `record`. The file's change time tells when the layer was last used.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CacheState {
    /// The repositories that were found to have the layer. A mention in a manifest does not count.
    pub(crate) repositories: Vec<RepositoryName>,
    /// Whether this node has checked the index against the whole layer.
    pub(crate) is_verified: bool,
    /// About how many bytes the directory takes.
    pub(crate) bytes: u64,
}

impl CacheState {
    pub(crate) fn path(directory: &Path) -> PathBuf {
        directory.join("record")
    }

    pub(crate) fn read(disk: &dyn Disk, directory: &Path) -> Option<Self> {
        serde_json::from_slice(&read_file(disk, &Self::path(directory), RECORD_BYTES_MAX).ok()?).ok()
    }

    pub(crate) fn write(&self, disk: &dyn Disk, directory: &Path) -> io::Result<()> {
        write_derived(disk, &Self::path(directory), &serde_json::to_vec(self)?)
    }

    /// Puts `repository` first in the list. If the list is then too long, the oldest entry is dropped.
    pub(crate) fn add(&mut self, repository: &RepositoryName) {
        self.repositories.retain(|known| known != repository);
        self.repositories.insert(0, repository.clone());
        self.repositories.truncate(REPOSITORIES_MAX);
    }
}

/// The open files of a cached layer.
pub(crate) struct CachedLayer {
    pub(crate) directory: PathBuf,
    index: OpenedIndex,
    index_file: Arc<dyn DiskFile>,
    data: Arc<dyn DiskFile>,
    /// The cipher that encrypts `data`. If the layer is seekable (its spans are ranges of the blob), this is the
    /// layer's own cipher, so that `data` has the same bytes as the blob.
    pub(crate) data_cipher: Cipher,
    present_file: Arc<dyn DiskFile>,
    present: Box<[AtomicBool]>,
}

impl CachedLayer {
    /// Replaces the directory with a new one that has the index and no spans.
    pub(crate) fn create(
        disk: &dyn Disk,
        directory: &Path,
        index: &[u8],
        record: &CacheState,
    ) -> io::Result<()> {
        remove_tree(disk, directory)?;
        write_derived(disk, &directory.join("index"), index)?;
        record.write(disk, directory)
    }

    /// Opens the files of a layer; `None` if the directory is missing or damaged.
    pub(crate) fn open(disk: &dyn Disk, directory: &Path, cipher: &Cipher) -> io::Result<Option<Self>> {
        let index_path = directory.join("index");
        let Some(Ok(index)) = found(read_index(disk, &index_path))?.map(|file| cipher.open(&file)) else {
            return Ok(None);
        };
        let present_file = disk.open(&directory.join("present"), OpenMode::ReadWriteOrCreate)?;
        let mut present = vec![0; index.head.span_count()];
        present_file.set_len(present.len() as u64)?;
        read_exact_at(&*present_file, &mut present, 0)?;
        Ok(Some(Self {
            directory: directory.to_owned(),
            index_file: disk.open(&index_path, OpenMode::Read)?,
            data: disk.open(&directory.join("data"), OpenMode::ReadWriteOrCreate)?,
            data_cipher: if index.head.layout == Layout::Seekable {
                cipher.clone()
            } else {
                cipher.derive(b"archive")
            },
            present: present.into_iter().map(|byte| AtomicBool::new(byte == 1)).collect(),
            present_file,
            index,
        }))
    }

    pub(crate) fn index(&self) -> &LayerIndex {
        &self.index.head
    }

    /// The index as it is stored and sent.
    pub(crate) fn index_file(&self) -> io::Result<Bytes> {
        read(&*self.index_file, 0..self.index_file.stat()?.size)
    }

    pub(crate) fn index_bytes(&self) -> u64 {
        self.index_file.stat().map_or(0, |stat| stat.size)
    }

    pub(crate) fn has(&self, span: usize) -> bool {
        self.present[span].load(Ordering::Acquire)
    }

    /// The total size of the cached spans, in bytes.
    pub(crate) fn present_bytes(&self) -> u64 {
        let present = (0..self.present.len()).filter(|span| self.has(*span));
        present.map(|span| self.index().stored_range(span)).map(|range| range.end - range.start).sum()
    }

    /// Decrypts and verifies a span. `stored` has the form that is kept in `data`. `None` if the checksum is wrong.
    pub(crate) fn verify(&self, span: usize, stored: Bytes) -> Option<Bytes> {
        let plain = self.data_cipher.apply(self.index().stored_range(span).start, stored);
        self.index().verify(span, &plain).then_some(plain)
    }

    /// Reads a span, verified and decrypted. A damaged span counts as missing from now on.
    pub(crate) fn read(&self, span: usize) -> Option<Bytes> {
        if !self.has(span) {
            return None;
        }
        let plain = read(&*self.data, self.index().stored_range(span))
            .ok()
            .and_then(|stored| self.verify(span, stored));
        if plain.is_none() {
            tracing::warn!(layer = %self.index().digest, span, "a cached span does not match its checksum; fetching it again");
            self.present[span].store(false, Ordering::Release);
        }
        plain
    }

    /// Stores a verified span. `plain` has its decrypted bytes.
    pub(crate) fn write(&self, span: usize, plain: Bytes) -> io::Result<()> {
        let start = self.index().stored_range(span).start;
        write_all_at(&*self.data, &self.data_cipher.apply(start, plain), start)?;
        write_all_at(&*self.present_file, &[1], span as u64)?;
        self.present[span].store(true, Ordering::Release);
        Ok(())
    }

    /// Syncs the index and the cached spans to disk, so that they survive a loss of power.
    pub(crate) fn sync(&self, disk: &dyn Disk) -> io::Result<()> {
        [&self.index_file, &self.data, &self.present_file].iter().try_for_each(|file| file.sync_data())?;
        // Sync three directories: the layer's directory, its parent `spans`, and the node's data directory.
        self.directory.ancestors().take(3).try_for_each(|directory| disk.sync_dir(directory))
    }

    /// Decompresses a verified span into its part of the layer's tar archive.
    pub(crate) fn decompress(&self, span: usize, plain: Bytes) -> Result<Bytes, IndexError> {
        self.index().decompress(span, plain, &self.read_index(self.index().window_range(span))?)
    }

    pub(crate) fn entries(&self) -> Result<Entries, IndexError> {
        self.index().entries(&self.read_index(self.index().entries_range())?)
    }

    /// Reads and decrypts a byte range of the index.
    fn read_index(&self, range: Range<u64>) -> Result<Bytes, IndexError> {
        let stored = read(&*self.index_file, self.index.start + range.start..self.index.start + range.end);
        Ok(self.index.cipher.apply(range.start, stored.map_err(|_| IndexError::Damaged)?))
    }
}

fn read(file: &dyn DiskFile, range: Range<u64>) -> io::Result<Bytes> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    read_exact_at(file, &mut bytes, range.start)?;
    Ok(bytes.into())
}
