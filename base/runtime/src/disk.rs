//! Files: the traits [`Disk`] and [`DiskFile`], and functions based on them.
//!
//! All calls block and belong into [`Runtime::blocking`](crate::Runtime::blocking), except
//! [`DiskFile::read_cached_at`], which never waits for the device, and [`DiskFile::send_to`], which does not for bytes
//! in memory.
//!
//! # Durability
//! Nothing is durable before it is synced, and calls may become durable in any order. [`DiskFile::sync_data`] makes the
//! bytes and size of a file durable. The directory *entry* of a file or directory is durable after [`Disk::sync_dir`]
//! of its parent. A rename between two directories needs both, and until then either half may be lost alone. A rename
//! within one directory is atomic.

mod counted;
mod direct;
mod durable;
mod exact;
mod foreign;
mod mounts;
mod real;
mod tree;
mod watch;

use std::ffi::OsString;
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Arc;

pub use counted::CountedDisk;
pub use direct::{BulkWriter, DIRECT_BLOCK_BYTES, DirectIo};
pub use durable::{create_dir_durable, read_file, remove_durable, rename_durable, write_file_durable};
pub use exact::{read_exact_at, read_kernel_file, write_all_at, write_all_vectored_at};
pub use foreign::{ForeignFile, ForeignRoot};
pub use mounts::{Mount, MountTable};
pub use real::{RealDisk, is_pipe, link_file, read_file_or_pipe, resolve_links, restrict_to_owner};
pub use tree::{remove_file_counting, remove_tree};
pub use watch::{DiskWatch, HUNG_DISK, HungDisk};

/// Gives access to files. Paths are as in the operating system.
pub trait Disk: Send + Sync {
    /// Opens or creates one file.
    ///
    /// # Errors
    /// `NotFound` if the file or its directory does not exist, `AlreadyExists` for the `CreateNew` modes.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;

    /// Creates a directory and its missing parents, with access for the owner only (0700). It may already exist.
    ///
    /// # Errors
    /// A file of that name exists, or another error of the disk.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Renames a file or directory. Replaces an existing file.
    ///
    /// # Errors
    /// `NotFound` if `from` or the directory of `to` does not exist, or another error of the disk.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file or an empty directory. Open handles of the file stay valid.
    ///
    /// # Errors
    /// `NotFound`, `DirectoryNotEmpty`, or another error of the disk.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes all changes of this directory's entries durable, but not those of its subdirectories.
    ///
    /// # Errors
    /// Any error of the disk. Never retry: it is unknown what was lost.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// The entries of a directory, in any order.
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory`, or another error of the disk.
    fn list(&self, path: &Path) -> io::Result<Vec<DiskEntry>>;

    /// The metadata of a file or directory.
    ///
    /// # Errors
    /// `NotFound`, or another error of the disk.
    fn stat(&self, path: &Path) -> io::Result<Stat>;

    /// The size of a file if that is known without waiting for the device; `None` otherwise, and after any error. Never
    /// blocks.
    fn cached_size(&self, _path: &Path) -> Option<u64> {
        None
    }

    /// The free space for unprivileged users on the file system of `path`, in bytes; 0 if it has hardly any inodes left.
    ///
    /// # Errors
    /// `NotFound`, or another error of the disk.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;

    /// The space that a file or a directory itself takes: whole blocks, without the holes of a sparse file. A symbolic
    /// link is not followed.
    ///
    /// # Errors
    /// `NotFound`, or another error of the disk.
    fn used_bytes(&self, path: &Path) -> io::Result<u64> {
        Ok(self.stat(path)?.size)
    }

    /// Whether a file has further hard links, so that removing it frees nothing.
    ///
    /// # Errors
    /// `NotFound`, or another error of the disk.
    fn has_other_names(&self, _path: &Path) -> io::Result<bool> {
        Ok(false)
    }
}

/// An open file. Offsets are absolute, so that any number of threads may share it.
pub trait DiskFile: Send + Sync {
    /// Reads up to `buffer.len()` bytes at `offset`; 0 at and after the end of the file. May read fewer.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// As [`DiskFile::read_at`], but only from memory: `None` if the device would have to be read.
    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>>;

    /// Sends up to `length` bytes at `offset` to a non-blocking socket without copying them into this process; 0 at and
    /// after the end of the file. May send fewer. `None` if this disk does not support it.
    ///
    /// The socket refers to the pages of the file, so later changes of the file in place may still affect bytes that
    /// were not transmitted.
    ///
    /// # Errors
    /// `WouldBlock` if the socket is full, or another error of the disk or socket.
    fn send_to(&self, socket: BorrowedFd<'_>, offset: u64, length: usize) -> io::Result<Option<usize>>;

    /// Writes the buffers, joined, at `offset`, also beyond the end (the gap reads as zeros). May write fewer bytes.
    /// Bytes written in one call are contiguous in memory, which makes reading, sending and flushing them cheaper.
    ///
    /// # Errors
    /// `StorageFull`, or another error of the disk.
    fn write_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<usize>;

    /// The same file without the page cache, for [`DirectIo`]. `None` if its file system does not support that well.
    fn direct(&self) -> Option<&dyn DiskFile> {
        None
    }

    /// Makes the bytes and size durable.
    ///
    /// # Errors
    /// Any error of the disk. It is unknown what was lost, and the kernel does not report the error again. So all later
    /// calls on this handle fail, too.
    fn sync_data(&self) -> io::Result<()>;

    /// Truncates the file, or extends it with zeros.
    ///
    /// # Errors
    /// `StorageFull`, or another error of the disk.
    fn set_len(&self, length: u64) -> io::Result<()>;

    /// The current metadata.
    fn stat(&self) -> io::Result<Stat>;

    /// Locks the file until this handle is dropped. `false` if another handle has the lock, in this or any other
    /// process.
    fn try_lock(&self) -> io::Result<bool>;
}

/// The modes of [`Disk::open`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// An existing file, for reading.
    Read,
    /// An existing file, for reading and writing.
    ReadWrite,
    /// A new file that all users may read (0644).
    CreateNew,
    /// A new file that only the owner may read (0600).
    CreateNewPrivate,
    /// For reading and writing; created if it does not exist (0644).
    ReadWriteOrCreate,
}

/// An entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DiskEntry {
    /// The name, without the path of the directory.
    pub name: OsString,
    /// Whether it is a directory.
    pub is_dir: bool,
}

/// The metadata of a file. While inode, size and change time are all unchanged, the content is unchanged, too: programs
/// cannot set the change time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Stat {
    /// Whether it is a directory.
    pub is_dir: bool,
    /// The size in bytes.
    pub size: u64,
    /// The inode number. May be reused after the file is removed.
    pub inode: u64,
    /// The last change of content, size or name, in nanoseconds since 1970.
    pub changed_ns: i128,
}

#[cfg(test)]
mod tests;
