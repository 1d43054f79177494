//! The chunk store: files that are named by their SHA-256, in 16 directories. The methods do blocking I/O.
//!
//! A file gets its name only after it was synced. It stays as long as the catalog (the list of volumes) or a [`Pin`]
//! refers to it.
//!
//! A *root* describes the content of a volume. It lists *pages*, and each page lists the data files of one GiB:
//! *chunks* (the blocks of one MiB) and *packs* (scattered blocks, which a page lays over its chunks as *patches*).

use std::collections::{BTreeSet, HashSet};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use dockless_runtime::disk::{create_dir_durable, read_exact_at, read_file, write_all_at};
use dockless_runtime::{Disk, DiskFile, Lru, OpenMode};
use parking_lot::Mutex;

use crate::chunk::{
    BLOCK, CHUNK_BLOCKS, ChunkHeader, ChunkId, FILE_BYTES_MAX, HEADER_BYTES_MAX, PAGE_CHUNKS, Root,
};
use crate::error::Error;
use crate::extents::{Extent, byte_range};
use crate::page::Page;

/// The maximum number of chunks that stay open. Each takes a file descriptor and 4 KiB.
const OPEN_MAX: usize = 128;

/// The maximum number of cached pages. Each takes 70 KiB plus its patches, or about 1 MiB if half of its blocks have a
/// patch.
const PAGES_MAX: usize = 128;

/// The maximum number of damaged files that are remembered. Further damage is found again when the file is read.
const DAMAGED_MAX: usize = 10_000;

const DIRECTORY: &str = "chunks";
/// The extension of a file that is still being written.
const UNFINISHED: &str = "new";

/// Why blocks cannot be read.
#[derive(Debug)]
pub(crate) enum ReadError {
    /// This file is missing or damaged.
    Lacking(ChunkId),
    Other(Error),
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        Self::Other(error.into())
    }
}

/// Protects files from garbage collection until the pin is dropped.
#[derive(Clone)]
pub(crate) struct Pin(Arc<Mutex<Pinned>>);

/// What a [`Pin`] protects.
#[derive(Clone)]
pub(crate) struct Pinned {
    pub(crate) root: Root,
    /// Files in addition to those of the root.
    pub(crate) files: Vec<ChunkId>,
}

struct OpenChunk {
    file: Arc<dyn DiskFile>,
    header: ChunkHeader,
}

pub(crate) struct Store {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    open: Lru<ChunkId, Arc<OpenChunk>>,
    pages: Lru<ChunkId, Arc<Page>>,
    pins: Mutex<Vec<Weak<Mutex<Pinned>>>>,
    /// During a garbage collection: the files that were stored or relied on since it began.
    touched: Mutex<Option<HashSet<ChunkId>>>,
    /// The directories that have entries which are not durable yet.
    unsynced: Mutex<BTreeSet<PathBuf>>,
    /// Held while `unsynced` is synced, so that no caller returns while another caller is still syncing its
    /// directories.
    syncing: Mutex<()>,
    /// The directories whose own creation is known to be durable.
    created: Mutex<BTreeSet<PathBuf>>,
    damaged: Mutex<BTreeSet<ChunkId>>,
    /// A counter for the temporary names of files that are being written.
    unfinished: AtomicU64,
}

impl Store {
    /// The store of a directory of volumes. Nothing is created on disk until the first file is stored.
    pub(crate) fn new(disk: Arc<dyn Disk>, volumes: &Path) -> Self {
        Self {
            disk,
            directory: volumes.join(DIRECTORY),
            open: Lru::new(OPEN_MAX),
            pages: Lru::new(PAGES_MAX),
            pins: Mutex::default(),
            touched: Mutex::default(),
            unsynced: Mutex::default(),
            syncing: Mutex::default(),
            created: Mutex::default(),
            damaged: Mutex::default(),
            unfinished: AtomicU64::new(0),
        }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    fn shard(&self, number: u8) -> PathBuf {
        self.directory.join(format!("{number:x}"))
    }

    /// The directory of a file, which is named by the first hexadecimal digit of its hash.
    fn shard_of(&self, id: ChunkId) -> PathBuf {
        self.shard(id.0[0] >> 4)
    }

    pub(crate) fn path(&self, id: ChunkId) -> PathBuf {
        self.shard_of(id).join(id.to_string())
    }

    /// Moves all files into another directory of volumes.
    pub(crate) fn move_to(&self, volumes: &Path) -> io::Result<()> {
        let mut created = self.created.lock();
        created.clear();
        self.unsynced.lock().clear();
        self.damaged.lock().clear();
        dockless_runtime::disk::rename_durable(&*self.disk, &self.directory, &volumes.join(DIRECTORY))
    }

    /// Pins a root and other files. They must be in use already, by the catalog or by another pin.
    pub(crate) fn pin(&self, root: Root, files: Vec<ChunkId>) -> Pin {
        let pin = Arc::new(Mutex::new(Pinned { root, files }));
        let mut pins = self.pins.lock();
        pins.retain(|pin| pin.strong_count() > 0);
        pins.push(Arc::downgrade(&pin));
        Pin(pin)
    }

    pub(crate) fn pinned(&self) -> Vec<Pinned> {
        self.pins.lock().iter().filter_map(Weak::upgrade).map(|pin| pin.lock().clone()).collect()
    }

    /// Protects a file from the running garbage collection and, if `pin` is given, from later collections.
    pub(crate) fn keep(&self, id: ChunkId, pin: Option<&Pin>) {
        if let Some(pin) = pin {
            pin.0.lock().files.push(id);
        }
        if let Some(touched) = &mut *self.touched.lock() {
            touched.insert(id);
        }
    }

    /// Whether a file exists and is not known to be damaged. Its name is durable after [`Store::sync`].
    pub(crate) fn has(&self, id: ChunkId) -> bool {
        self.keep(id, None);
        let is_present = !self.damaged.lock().contains(&id) && self.disk.stat(&self.path(id)).is_ok();
        if is_present {
            self.unsynced.lock().insert(self.shard_of(id));
        }
        is_present
    }

    /// Stores the bytes of `id`, unless they are there. The name is durable after [`Store::sync`].
    pub(crate) fn put(&self, id: ChunkId, bytes: &[u8]) -> io::Result<()> {
        let path = self.path(id);
        if self.has(id) && read_file(&*self.disk, &path, FILE_BYTES_MAX).is_ok_and(|old| old == bytes) {
            return Ok(());
        }
        let shard = self.create_shard(id)?;
        let number = self.unfinished.fetch_add(1, Ordering::Relaxed);
        let unfinished = path.with_extension(format!("{number}.{UNFINISHED}"));
        let stored = self.disk.open(&unfinished, OpenMode::CreateNewPrivate).and_then(|file| {
            write_all_at(&*file, bytes, 0)?;
            file.sync_data()?;
            self.disk.rename(&unfinished, &path)
        });
        if stored.is_err() {
            // If this fails too, the next start removes the file.
            let _ = self.disk.remove(&unfinished);
            return stored;
        }
        self.unsynced.lock().insert(shard);
        self.damaged.lock().remove(&id);
        self.open.remove(&id);
        Ok(())
    }

    /// Hashes, pins and stores bytes.
    pub(crate) fn add(&self, bytes: &[u8], pin: &Pin) -> io::Result<ChunkId> {
        let id = ChunkId::of(bytes);
        self.keep(id, Some(pin));
        self.put(id, bytes).map(|()| id)
    }

    /// Creates the directory of a file.
    pub(crate) fn create_shard(&self, id: ChunkId) -> io::Result<PathBuf> {
        let shard = self.shard_of(id);
        let mut created = self.created.lock();
        if !created.contains(&shard) {
            // Sync the parents too: an earlier process may have died before it synced them.
            for directory in [self.directory.parent().unwrap_or(&self.directory), &self.directory, &shard] {
                create_dir_durable(&*self.disk, directory)?;
            }
            created.insert(shard.clone());
        }
        Ok(shard)
    }

    /// Syncs the directories of all files that were stored or found, so that their names are durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        let _syncing = self.syncing.lock();
        let shards = std::mem::take(&mut *self.unsynced.lock());
        let synced = shards.iter().try_for_each(|shard| self.disk.sync_dir(shard));
        if synced.is_err() {
            self.unsynced.lock().extend(shards);
        }
        synced
    }

    fn note_damaged(&self, id: ChunkId) -> ReadError {
        self.open.remove(&id);
        let mut damaged = self.damaged.lock();
        if damaged.len() < DAMAGED_MAX && damaged.insert(id) {
            tracing::error!(file = %self.path(id).display(), "a chunk of a volume is damaged");
        }
        ReadError::Lacking(id)
    }

    pub(crate) fn damaged(&self) -> BTreeSet<ChunkId> {
        self.damaged.lock().clone()
    }

    fn classify_error(&self, id: ChunkId, error: io::Error) -> ReadError {
        /// The error number for an unreadable sector.
        const EIO: i32 = 5;
        match error.kind() {
            ErrorKind::NotFound => ReadError::Lacking(id),
            ErrorKind::UnexpectedEof | ErrorKind::FileTooLarge => self.note_damaged(id),
            _ if error.raw_os_error() == Some(EIO) => self.note_damaged(id),
            _ => error.into(),
        }
    }

    /// Reads a whole file, and verifies its hash.
    pub(crate) fn get(&self, id: ChunkId) -> Result<Bytes, ReadError> {
        let bytes = read_file(&*self.disk, &self.path(id), FILE_BYTES_MAX)
            .map_err(|error| self.classify_error(id, error))?;
        if ChunkId::of(&bytes) == id { Ok(bytes.into()) } else { Err(self.note_damaged(id)) }
    }

    pub(crate) fn page(&self, id: ChunkId) -> Result<Arc<Page>, ReadError> {
        if let Some(page) = self.pages.get(&id) {
            return Ok(page);
        }
        let page = Arc::new(self.read_page(id)?);
        self.pages.insert(id, page.clone());
        Ok(page)
    }

    /// Reads a page from its file and bypasses the cache: the file may be lacking although the page is cached.
    pub(crate) fn read_page(&self, id: ChunkId) -> Result<Page, ReadError> {
        let unknown =
            || Error::Failed(format!("a later release wrote the page {id} of a volume: upgrade this node"));
        Page::decode(&self.get(id)?).ok_or_else(|| ReadError::Other(unknown()))
    }

    /// Reads blocks of a volume: from `newer` (the writes in the volume's log) if they are there, otherwise from the
    /// chunks of `root`.
    pub(crate) fn read(
        &self,
        root: &Root,
        newer: &[Extent],
        blocks: &Range<u32>,
    ) -> Result<Vec<u8>, ReadError> {
        let mut buffer = vec![0; byte_range(blocks.start, blocks).end];
        // Fill the gaps between the newer extents from the root.
        let mut next = blocks.start;
        for extent in newer {
            self.read_from_root(root, next..extent.blocks.start, blocks.start, &mut buffer)?;
            next = extent.blocks.end;
        }
        self.read_from_root(root, next..blocks.end, blocks.start, &mut buffer)?;
        newer.iter().try_for_each(|extent| extent.read(blocks.start, &mut buffer))?;
        Ok(buffer)
    }

    /// Reads `blocks` of a root, chunk by chunk, into a buffer of zeros that begins with block `buffer_start`.
    fn read_from_root(
        &self,
        root: &Root,
        blocks: Range<u32>,
        buffer_start: u32,
        buffer: &mut [u8],
    ) -> Result<(), ReadError> {
        let mut next = blocks.start;
        while next < blocks.end {
            let chunk = next / CHUNK_BLOCKS;
            let part = next..blocks.end.min((chunk + 1) * CHUNK_BLOCKS);
            if let Some(page) = root.page(chunk / PAGE_CHUNKS) {
                for (run, id, position) in self.page(page)?.locate(&part) {
                    self.read_chunk(id, position, &mut buffer[byte_range(buffer_start, &run)])?;
                }
            }
            next = part.end;
        }
        Ok(())
    }

    /// Fills a buffer of zeros with the blocks of a chunk or pack from position `first` on.
    fn read_chunk(&self, id: ChunkId, first: usize, buffer: &mut [u8]) -> Result<(), ReadError> {
        let chunk = self.open_chunk(id)?;
        let OpenChunk { file, header } = &*chunk;
        // The file leaves out blocks of zeros, so a block's offset depends on how many blocks are stored before it.
        let stored_before = |position: usize| header.blocks.partition_point(|(stored, _)| *stored < position);
        let mut offset = header.bytes + stored_before(first) * BLOCK;
        let end = first + buffer.len() / BLOCK;
        let wanted = &header.blocks[stored_before(first)..stored_before(end)];
        for run in wanted.chunk_by(|(position, _), (next, _)| position + 1 == *next) {
            let (run_start, _) = run[0];
            let part = &mut buffer[(run_start - first) * BLOCK..][..run.len() * BLOCK];
            read_exact_at(&**file, part, offset as u64).map_err(|error| self.classify_error(id, error))?;
            if part.chunks(BLOCK).zip(run).any(|(block, (_, checksum))| crc32fast::hash(block) != *checksum) {
                return Err(self.note_damaged(id));
            }
            offset += part.len();
        }
        Ok(())
    }

    fn open_chunk(&self, id: ChunkId) -> Result<Arc<OpenChunk>, ReadError> {
        if let Some(chunk) = self.open.get(&id) {
            return Ok(chunk);
        }
        let file =
            self.disk.open(&self.path(id), OpenMode::Read).map_err(|error| self.classify_error(id, error))?;
        // This read cannot pass the end: each chunk has at least one block, which is longer than any header.
        let mut header = [0; HEADER_BYTES_MAX];
        read_exact_at(&*file, &mut header, 0).map_err(|error| self.classify_error(id, error))?;
        let header = ChunkHeader::decode(&header).ok_or_else(|| self.note_damaged(id))?;
        let chunk = Arc::new(OpenChunk { file, header });
        self.open.insert(id, chunk.clone());
        Ok(chunk)
    }

    /// All files, sorted.
    pub(crate) fn list(&self) -> io::Result<Vec<ChunkId>> {
        self.scan_shards(false)
    }

    /// Like [`Store::list`], and removes the unfinished files of an earlier process. No file may be stored during the
    /// call.
    pub(crate) fn remove_unfinished_and_list(&self) -> io::Result<Vec<ChunkId>> {
        self.scan_shards(true)
    }

    fn scan_shards(&self, removes_unfinished: bool) -> io::Result<Vec<ChunkId>> {
        let mut files = Vec::new();
        for shard in (0..16).map(|number| self.shard(number)) {
            let entries = match self.disk.list(&shard) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                entries => entries?,
            };
            for name in entries.iter().filter_map(|entry| entry.name.to_str()) {
                files.extend(ChunkId::parse(name));
                if removes_unfinished && name.ends_with(UNFINISHED) {
                    self.disk.remove(&shard.join(name))?;
                }
            }
        }
        files.sort_unstable();
        Ok(files)
    }

    /// Begins or ends a garbage collection. The caller must determine the files in use only after the collection has
    /// begun.
    pub(crate) fn set_collecting(&self, is_collecting: bool) {
        *self.touched.lock() = is_collecting.then(HashSet::new);
    }

    /// Deletes a file, unless it was used since the garbage collection began.
    pub(crate) fn delete(&self, id: ChunkId) -> io::Result<()> {
        let touched = self.touched.lock();
        if touched.as_ref().is_some_and(|touched| !touched.contains(&id)) {
            self.open.remove(&id);
            self.damaged.lock().remove(&id);
            self.disk.remove(&self.path(id))?;
        }
        Ok(())
    }
}
