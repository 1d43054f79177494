//! The machine's own files. The only user of `std::fs`.
#![expect(clippy::disallowed_methods, reason = "the banned functions point to this implementation")]

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, IoSlice, Read as _};
#[cfg(target_os = "linux")]
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use crate::disk::{Disk, DiskEntry, DiskFile, OpenMode, Stat, read_file};

/// The most buffers that the system accepts in one call (`IOV_MAX`).
#[cfg(target_os = "linux")]
const BUFFERS_MAX: usize = 1024;

/// With fewer free inodes, a disk is full. The rest is for the files that record deletions.
const INODES_MIN: u64 = 32;

/// The machine's file systems.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

struct RealFile {
    file: File,
    /// A sync has failed. The kernel reports that only once.
    sync_failed: AtomicBool,
    /// Opened at its first use.
    direct: OnceLock<Option<Box<RealFile>>>,
}

impl From<File> for RealFile {
    fn from(file: File) -> Self {
        Self { file, sync_failed: AtomicBool::new(false), direct: OnceLock::new() }
    }
}

/// Gives only the owner access to `path` (0600). For sockets, which are created by binding them.
pub fn restrict_to_owner(path: &Path) -> io::Result<()> {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))
}

/// Gives the file at `from` a second name. Both must be on one file system, and `to` must not exist.
pub fn link_file(from: &Path, to: &Path) -> io::Result<()> {
    // A symbolic link would be linked itself.
    std::fs::hard_link(std::fs::canonicalize(from)?, to)
}

/// `path` without symbolic links, as the kernel shows it; itself if it does not exist.
#[must_use]
pub fn resolve_links(path: &Path) -> PathBuf {
    std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())
}

/// Whether `path` is a pipe of this machine, such as `<(command)` or a redirected `/dev/stdin`.
#[must_use]
pub fn is_pipe(path: &Path) -> bool {
    std::fs::metadata(path).is_ok_and(|metadata| is_stream(&metadata))
}

fn is_stream(metadata: &std::fs::Metadata) -> bool {
    metadata.file_type().is_fifo() || metadata.file_type().is_socket()
}

/// Like [`read_file`], but `path` may be a pipe. For input that a user names, and that is read only once.
///
/// # Errors
/// As [`read_file`]. An empty pipe is an error, because that is what a program leaves that has failed.
pub fn read_file_or_pipe(disk: &dyn Disk, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    if !is_pipe(path) {
        return read_file(disk, path, bytes_max);
    }
    let mut bytes = Vec::new();
    if File::open(path)?.take(bytes_max as u64 + 1).read_to_end(&mut bytes)? > bytes_max {
        return Err(io::Error::new(
            ErrorKind::FileTooLarge,
            format!("more than the {bytes_max} bytes allowed"),
        ));
    }
    // `echo "$(command)"` writes a line break even if the command fails.
    if bytes.trim_ascii().is_empty() {
        return Err(io::Error::new(
            ErrorKind::UnexpectedEof,
            "the pipe is empty; check the program that writes it",
        ));
    }
    Ok(bytes)
}

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(mode != OpenMode::Read);
        // Opening a named pipe would wait for a writer. The flag has no effect on files.
        options.custom_flags(rustix::fs::OFlags::NONBLOCK.bits().cast_signed());
        match mode {
            OpenMode::Read | OpenMode::ReadWrite => &mut options,
            OpenMode::CreateNew => options.create_new(true).mode(0o644),
            OpenMode::CreateNewPrivate => options.create_new(true).mode(0o600),
            OpenMode::ReadWriteOrCreate => options.create(true).truncate(false).mode(0o644),
        };
        Ok(Arc::new(RealFile::from(options.open(path)?)))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        if std::fs::symlink_metadata(path)?.is_dir() {
            std::fs::remove_dir(path)
        } else {
            std::fs::remove_file(path)
        }
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DiskEntry>> {
        std::fs::read_dir(path)?
            .map(|entry| {
                let entry = entry?;
                Ok(DiskEntry { name: entry.file_name(), is_dir: entry.file_type()?.is_dir() })
            })
            .collect()
    }

    fn stat(&self, path: &Path) -> io::Result<Stat> {
        Ok(stat_of(&std::fs::metadata(path)?))
    }

    #[cfg(target_os = "linux")]
    fn cached_size(&self, path: &Path) -> Option<u64> {
        use rustix::fs::{AtFlags, CWD, Mode, OFlags, ResolveFlags, StatxFlags, openat2, statx};
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let file = openat2(CWD, path, flags, Mode::empty(), ResolveFlags::CACHED).ok()?;
        let stat = statx(file, "", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::SIZE).ok()?;
        Some(stat.stx_size)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(path)?;
        // File systems that make inodes as they need them report no total.
        let lacks_inodes = stat.f_files > 0 && stat.f_favail < INODES_MIN;
        Ok(if lacks_inodes { 0 } else { stat.f_bavail.saturating_mul(stat.f_frsize) })
    }

    fn used_bytes(&self, path: &Path) -> io::Result<u64> {
        // The unit of `st_blocks`.
        Ok(std::fs::symlink_metadata(path)?.blocks() * 512)
    }

    fn has_other_names(&self, path: &Path) -> io::Result<bool> {
        Ok(std::fs::symlink_metadata(path)?.nlink() > 1)
    }
}

impl DiskFile for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }

    #[cfg(target_os = "linux")]
    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
        read_cached(&self.file, buffer, offset)
    }

    #[cfg(not(target_os = "linux"))]
    fn read_cached_at(&self, _buffer: &mut [u8], _offset: u64) -> io::Result<Option<usize>> {
        Ok(None)
    }

    #[cfg(target_os = "linux")]
    fn send_to(&self, socket: BorrowedFd<'_>, offset: u64, length: usize) -> io::Result<Option<usize>> {
        use rustix::io::{Errno, retry_on_intr};
        let mut from = offset;
        match retry_on_intr(|| rustix::fs::sendfile(socket, &self.file, Some(&mut from), length)) {
            Ok(sent) => Ok(Some(sent)),
            // Not supported by this file system or kernel.
            Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    #[cfg(not(target_os = "linux"))]
    fn send_to(&self, _socket: BorrowedFd<'_>, _offset: u64, _length: usize) -> io::Result<Option<usize>> {
        Ok(None)
    }

    #[cfg(target_os = "linux")]
    fn write_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        let taken = &buffers[..buffers.len().min(BUFFERS_MAX)];
        Ok(rustix::io::pwritev(&self.file, taken, offset)?)
    }

    #[cfg(not(target_os = "linux"))]
    fn write_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        let first = buffers.iter().find(|buffer| !buffer.is_empty());
        first.map_or(Ok(0), |buffer| self.file.write_at(buffer, offset))
    }

    fn direct(&self) -> Option<&dyn DiskFile> {
        let open = || Some(Box::new(Self::from(open_direct(&self.file)?)));
        Some(self.direct.get_or_init(open).as_deref()?)
    }

    fn sync_data(&self) -> io::Result<()> {
        if self.sync_failed.load(Ordering::Acquire) {
            return Err(io::Error::other("an earlier sync of this file failed"));
        }
        let synced = self.file.sync_data();
        if synced.is_err() {
            self.sync_failed.store(true, Ordering::Release);
        }
        synced
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn stat(&self) -> io::Result<Stat> {
        let metadata = self.file.metadata()?;
        // Its size is 0, so it would pass for an empty file.
        if is_stream(&metadata) {
            return Err(io::Error::new(ErrorKind::NotSeekable, "it is a pipe, and a regular file is needed"));
        }
        Ok(stat_of(&metadata))
    }

    fn try_lock(&self) -> io::Result<bool> {
        match self.file.try_lock() {
            Ok(()) => Ok(true),
            Err(TryLockError::WouldBlock) => Ok(false),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

/// As [`DiskFile::read_cached_at`].
#[cfg(target_os = "linux")]
pub(super) fn read_cached(file: impl AsFd, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
    use rustix::io::{Errno, IoSliceMut, ReadWriteFlags, preadv2};
    match preadv2(&file, &mut [IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT) {
        Ok(read) => Ok(Some(read)),
        // tmpfs refuses the flag, although it has no device to wait for.
        Err(Errno::OPNOTSUPP) if is_in_memory(&file) => Ok(Some(rustix::io::pread(&file, buffer, offset)?)),
        // EOPNOTSUPP, ENOSYS and EINVAL: not supported by this file system or kernel. EINTR counts as a miss.
        Err(Errno::AGAIN | Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL | Errno::INTR) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Opens a file again for direct I/O, on ext4 and XFS. Other file systems would lose their compression, or wait for the
/// network at each write.
#[cfg(target_os = "linux")]
fn open_direct(file: &File) -> Option<File> {
    use std::os::fd::AsRawFd as _;

    use rustix::fs::{FsWord, Mode, OFlags, fcntl_getfl, fstatfs, open};
    const EXT4_MAGIC: FsWord = 0xef53;
    const XFS_MAGIC: FsWord = 0x5846_5342;
    if !matches!(fstatfs(file).ok()?.f_type, EXT4_MAGIC | XFS_MAGIC) {
        return None;
    }
    let flags = (fcntl_getfl(file).ok()? & OFlags::RWMODE) | OFlags::DIRECT | OFlags::CLOEXEC;
    // The file may have been renamed since it was opened.
    Some(open(format!("/proc/self/fd/{}", file.as_raw_fd()), flags, Mode::empty()).ok()?.into())
}

#[cfg(not(target_os = "linux"))]
fn open_direct(_file: &File) -> Option<File> {
    None
}

#[cfg(target_os = "linux")]
fn is_in_memory(file: impl AsFd) -> bool {
    const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
    rustix::fs::fstatfs(file).is_ok_and(|stat| stat.f_type == TMPFS_MAGIC)
}

fn stat_of(metadata: &std::fs::Metadata) -> Stat {
    Stat {
        is_dir: metadata.is_dir(),
        size: metadata.len(),
        inode: metadata.ino(),
        changed_ns: i128::from(metadata.ctime()) * 1_000_000_000 + i128::from(metadata.ctime_nsec()),
    }
}
