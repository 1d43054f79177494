//! Directories with untrusted content. Only files below them are opened, whatever their names are.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{FileType, OFlags, fstat};

use super::Stat;

/// How often opening a file is retried. The kernel gives up if something on the path is renamed meanwhile.
const TRIES_MAX: usize = 8;

/// A directory with untrusted content, such as an unpacked image layer. Names, links and file types are chosen by the
/// image. Nothing outside of the directory is ever opened, and only regular files, so that no device is triggered and
/// no pipe blocks.
#[derive(Debug)]
pub struct ForeignRoot {
    directory: OwnedFd,
}

/// A regular file below a [`ForeignRoot`], open for reading. Stays readable if it is removed or replaced.
#[derive(Debug)]
pub struct ForeignFile {
    file: OwnedFd,
    size: u64,
}

impl ForeignRoot {
    /// Opens the directory at `path`, whose links are followed. Does not need permission to list it.
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory`, `Unsupported` if `openat2` is missing (before Linux 5.6) or forbidden, or another
    /// error of the disk.
    pub fn open(path: &Path) -> io::Result<Self> {
        let directory = system::open_directory(path)?;
        Ok(Self { directory })
    }

    /// Opens a regular file for reading. `name` is resolved as if this directory was the root: a leading `/`, links and
    /// `..` stay below it. The last component is never followed. Takes a few microseconds. Does not update the access
    /// time, if permitted.
    ///
    /// # Errors
    /// `NotFound` (also for an empty name), `NotADirectory`, `InvalidData` for anything but a regular file and for
    /// endless links, `InvalidInput` for a name with a NUL, `PermissionDenied`, or another error of the disk.
    pub fn open_file(&self, name: &Path) -> io::Result<ForeignFile> {
        // Checked before opening, because opening a device may already trigger it.
        let looked = self.open_below(name, system::PATH_ONLY)?;
        stat_of_file(&fstat(&looked)?)?;
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY;
        // Writing the access time would cost more than the read.
        let file = match self.open_below(name, flags | system::NO_ACCESS_TIME) {
            // Only the owner and the administrator may do that.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => self.open_below(name, flags)?,
            opened => opened?,
        };
        let size = stat_of_file(&fstat(&file)?)?.size;
        Ok(ForeignFile { file, size })
    }

    /// The metadata of a regular file, without opening it. Names as in [`ForeignRoot::open_file`].
    ///
    /// # Errors
    /// As [`ForeignRoot::open_file`].
    pub fn stat_file(&self, name: &Path) -> io::Result<Stat> {
        stat_of_file(&fstat(self.open_below(name, system::PATH_ONLY)?)?)
    }

    /// Whether a file of any type has this name. Names as in [`ForeignRoot::open_file`].
    ///
    /// # Errors
    /// Any error of the disk except `NotFound`.
    pub fn exists(&self, name: &Path) -> io::Result<bool> {
        match self.open_below(name, system::PATH_ONLY) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Reads a file of at most `bytes_max` bytes.
    ///
    /// # Errors
    /// As [`ForeignRoot::open_file`]; `FileTooLarge` for a longer file, `UnexpectedEof` if it is truncated meanwhile.
    pub fn read_file(&self, name: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
        self.open_file(name)?.read(bytes_max)
    }

    fn open_below(&self, name: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        let mut tried = 1;
        loop {
            match system::open_below(&self.directory, name, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC) {
                Err(error) if retryable(&error) && tried < TRIES_MAX => tried += 1,
                opened => return opened,
            }
        }
    }
}

/// The metadata, if it is a regular file.
fn stat_of_file(stat: &rustix::fs::Stat) -> io::Result<Stat> {
    let not_regular = || io::Error::new(io::ErrorKind::InvalidData, "not a regular file");
    if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
        return Err(not_regular());
    }
    Ok(Stat {
        is_dir: false,
        size: u64::try_from(stat.st_size).map_err(|_| not_regular())?,
        inode: stat.st_ino,
        changed_ns: i128::from(stat.st_ctime) * 1_000_000_000 + i128::from(stat.st_ctime_nsec),
    })
}

fn retryable(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

impl ForeignFile {
    /// Its size when it was opened.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Reads up to `buffer.len()` bytes at `offset`; 0 at and after the end of the file. May read fewer.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        loop {
            match rustix::io::pread(&self.file, &mut *buffer, offset) {
                Err(rustix::io::Errno::INTR) => {}
                read => return Ok(read?),
            }
        }
    }

    /// As [`ForeignFile::read_at`], but only from memory: `None` if the device would have to be read.
    pub fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
        system::read_cached_at(&self.file, buffer, offset)
    }

    /// The current metadata.
    pub fn stat(&self) -> io::Result<Stat> {
        stat_of_file(&fstat(&self.file)?)
    }

    /// As [`ForeignFile::stat`], but from the cache of a network file system, without waiting for the server.
    pub fn stat_known(&self) -> io::Result<Stat> {
        system::stat_known(&self.file)
    }

    /// Reads the file, if it has at most `bytes_max` bytes.
    ///
    /// # Errors
    /// `FileTooLarge` for a longer file, `UnexpectedEof` if it is truncated meanwhile, or another error of the disk.
    pub fn read(&self, bytes_max: usize) -> io::Result<Vec<u8>> {
        if self.size > bytes_max as u64 {
            let said = format!("{} bytes, {bytes_max} allowed", self.size);
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, said));
        }
        let mut bytes = vec![0; usize::try_from(self.size).map_err(|_| io::ErrorKind::FileTooLarge)?];
        let mut filled = 0;
        while filled < bytes.len() {
            match self.read_at(&mut bytes[filled..], filled as u64)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => filled += read,
            }
        }
        Ok(bytes)
    }
}

#[cfg(target_os = "linux")]
mod system {
    //! The system calls of Linux.

    use super::{OFlags, OwnedFd, Path, Stat, io};
    use crate::disk::real::read_cached;
    use rustix::fs::{AtFlags, CWD, Mode, ResolveFlags, StatxFlags, openat2, statx};
    use rustix::io::Errno;

    pub(super) const PATH_ONLY: OFlags = OFlags::PATH;
    pub(super) const NO_ACCESS_TIME: OFlags = OFlags::NOATIME;

    pub(super) fn read_cached_at(
        file: &OwnedFd,
        buffer: &mut [u8],
        offset: u64,
    ) -> io::Result<Option<usize>> {
        read_cached(file, buffer, offset)
    }

    pub(super) fn stat_known(file: &OwnedFd) -> io::Result<Stat> {
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        let stat = statx(file, "", flags, StatxFlags::SIZE | StatxFlags::INO | StatxFlags::CTIME)?;
        let changed = stat.stx_ctime;
        Ok(Stat {
            is_dir: false,
            size: stat.stx_size,
            inode: stat.stx_ino,
            changed_ns: i128::from(changed.tv_sec) * 1_000_000_000 + i128::from(changed.tv_nsec),
        })
    }

    pub(super) fn open_directory(path: &Path) -> io::Result<OwnedFd> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        openat2(CWD, path, flags, Mode::empty(), ResolveFlags::empty()).map_err(|error| match error {
            // Seccomp filters that do not know the call return EPERM, which opening a path never does otherwise.
            Errno::NOSYS | Errno::PERM => io::Error::new(
                io::ErrorKind::Unsupported,
                "this kernel cannot confine file access to a directory: that needs openat2 (Linux 5.6)",
            ),
            error => error.into(),
        })
    }

    pub(super) fn open_below(directory: &OwnedFd, name: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        openat2(directory, name, flags, Mode::empty(), resolve).map_err(|error| match error {
            Errno::LOOP => io::Error::new(io::ErrorKind::InvalidData, "too many levels of symbolic links"),
            error => error.into(),
        })
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    //! Other systems do not have these calls.

    use super::{OFlags, OwnedFd, Path, Stat, io};

    pub(super) const PATH_ONLY: OFlags = OFlags::empty();
    pub(super) const NO_ACCESS_TIME: OFlags = OFlags::empty();

    pub(super) fn read_cached_at(_: &OwnedFd, _: &mut [u8], _: u64) -> io::Result<Option<usize>> {
        Ok(None)
    }

    pub(super) fn stat_known(_: &OwnedFd) -> io::Result<Stat> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) fn open_directory(_path: &Path) -> io::Result<OwnedFd> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux can confine file access to a directory"))
    }

    pub(super) fn open_below(_directory: &OwnedFd, _name: &Path, _flags: OFlags) -> io::Result<OwnedFd> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[cfg(test)]
mod tests;
