//! The temporary files of one run.

use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dockless_runtime::disk::{RealDisk, remove_tree, write_all_at};
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{Disk as _, DiskFile, OpenMode, Runtime};

/// Private directories that are removed at the end of a run, or by the next one if this one is killed.
pub struct Scratch {
    /// For exported layers and archives. It is in the user's cache, because `/tmp` is often in memory.
    pub(crate) files: PathBuf,
    /// For sockets, whose paths have at most about 100 bytes.
    pub(crate) sockets: PathBuf,
    /// The directories above `files` that did not exist, the deepest first.
    created: Vec<PathBuf>,
    /// The number of names that were given out.
    named: AtomicUsize,
    _lock: Arc<dyn DiskFile>,
}

impl Scratch {
    /// Creates them; the one for files below `parent`.
    pub fn create(runtime: &Runtime, parent: &Path) -> io::Result<Self> {
        let missing = parent.ancestors().take_while(|path| RealDisk.stat(path).is_err());
        let created = missing.map(Path::to_owned).collect();
        RealDisk.create_dir_all(parent)?;
        for name in RealDisk.list(parent)?.into_iter().filter_map(|entry| entry.name.into_string().ok()) {
            let lock = RealDisk.open(&parent.join(&name).join("locked"), OpenMode::ReadWrite);
            if lock.is_ok_and(|lock| lock.try_lock().unwrap_or(false)) {
                remove([&parent.join(&name), &sockets_of(&name)]);
            }
        }
        let name = hex_id(&*runtime.entropy, 8);
        let (files, sockets) = (parent.join(&name), sockets_of(&name));
        RealDisk.create_dir_all(&files)?;
        RealDisk.create_dir_all(&sockets)?;
        // The file gets its name once it is locked, so that no other run takes this one for ended.
        let lock = RealDisk.open(&files.join("lock"), OpenMode::CreateNewPrivate)?;
        lock.try_lock()?;
        RealDisk.rename(&files.join("lock"), &files.join("locked"))?;
        Ok(Self { files, sockets, created, named: AtomicUsize::new(0), _lock: lock })
    }

    /// A path that nothing else has.
    pub(crate) fn new_file(&self, purpose: &str) -> PathBuf {
        self.files.join(format!("{purpose}-{}", self.named.fetch_add(1, Ordering::Relaxed)))
    }

    /// The same for a socket.
    pub(crate) fn new_socket(&self) -> PathBuf {
        self.sockets.join(self.named.fetch_add(1, Ordering::Relaxed).to_string())
    }

    /// Removes them now, before the process is ended.
    pub fn remove(&self) {
        remove([&self.files, &self.sockets]);
        // This fails for one that another run uses.
        let _ = self.created.iter().try_for_each(|directory| RealDisk.remove(directory));
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.remove();
    }
}

fn sockets_of(name: &str) -> PathBuf {
    format!("/tmp/dockless-{name}").into()
}

fn remove(directories: [&Path; 2]) {
    for directory in directories {
        // What is left only takes space.
        let _ = remove_tree(&RealDisk, directory);
    }
}

/// Creates a file with what `write` writes.
pub(crate) fn write_file(
    path: &Path,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let mut file = BufWriter::with_capacity(128 << 10, FileWriter::create(path)?);
    write(&mut file).and_then(|()| file.flush())
}

/// Reads a file from its beginning.
pub(crate) struct FileReader {
    file: Arc<dyn DiskFile>,
    offset: u64,
}

impl FileReader {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { file: RealDisk.open(path, OpenMode::Read)?, offset: 0 })
    }
}

impl Read for FileReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.file.read_at(buffer, self.offset)?;
        self.offset += length as u64;
        Ok(length)
    }
}

/// Writes a file from an offset on.
pub(crate) struct FileWriter {
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) offset: u64,
}

impl FileWriter {
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        Ok(Self { file: RealDisk.open(path, OpenMode::CreateNewPrivate)?, offset: 0 })
    }
}

impl Write for FileWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        write_all_at(&*self.file, bytes, self.offset)?;
        self.offset += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
