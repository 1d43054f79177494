//! Finds the files that clients name by id. Every descriptor is reached from the root, one name at a time and without
//! following a link, so none is outside of it.
//!
//! An id has the file's inode number, so a file without a cached descriptor is found by reading the directories. That is
//! rare: a kernel looks a name up before each use, except that of a bind mount or a working directory.

use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::sync::Arc;

use dockless_fuse::{Errno, ROOT_INODE};
use dockless_runtime::Lru;
use parking_lot::{Mutex, RwLock};
use rustix::fs::{self, AtFlags, Dir, FileType, Mode, OFlags, ResolveFlags, Statx, StatxFlags};

use crate::deleted::DeletedFiles;

/// Directories, and other files, of which a descriptor is kept.
pub(crate) const CACHED_MAX: usize = 4096;
/// The files that were searched for, which a walk over others must not displace.
const SEARCHED_MAX: usize = 1024;
/// The ids that are remembered as gone, which spares a search for each.
const GONE_MAX: usize = 65_536;
/// The depth to which a file is searched for.
const DEPTH_MAX: usize = 256;
/// The bit of an id that marks a directory.
const DIRECTORY: u64 = 1 << 32;

pub(crate) struct Inodes {
    root: Arc<OwnedFd>,
    directories: Lru<u64, Arc<OwnedFd>>,
    others: Lru<u64, Arc<OwnedFd>>,
    searched: Lru<u64, Arc<OwnedFd>>,
    gone: Lru<u64, ()>,
    /// While one is open, no new file gets the same number and time of birth, and thereby the same id.
    pub(crate) deleted: Mutex<DeletedFiles>,
    /// Shared while a file gets another name, with which it could escape a search.
    pub(crate) naming: RwLock<()>,
}

impl Inodes {
    pub(crate) fn new(root: OwnedFd) -> Self {
        Self {
            root: Arc::new(root),
            directories: Lru::new(CACHED_MAX),
            others: Lru::new(CACHED_MAX),
            searched: Lru::new(SEARCHED_MAX),
            gone: Lru::new(GONE_MAX),
            deleted: Mutex::default(),
            naming: RwLock::default(),
        }
    }

    /// `ESTALE` makes the client's kernel look the path up again.
    pub(crate) fn get(&self, id: u64) -> Result<Arc<OwnedFd>, Errno> {
        if id == ROOT_INODE {
            return Ok(self.root.clone());
        }
        let cached = || {
            self.cache(id).get(&id).or_else(|| self.searched.get(&id)).or_else(|| self.deleted.lock().get(id))
        };
        if let Some(file) = cached() {
            return Ok(file);
        }
        if self.gone.get(&id).is_some() {
            return Err(Errno::STALE);
        }
        let mut found = search(&self.root, id, DEPTH_MAX)?;
        if found.is_none() {
            let _no_renames = self.naming.write();
            found = search(&self.root, id, DEPTH_MAX)?;
        }
        let Some(file) = found.map(Arc::new) else {
            self.gone.insert(id, ());
            return cached().ok_or(Errno::STALE);
        };
        self.searched.insert(id, file.clone());
        self.retire_if_deleted(file.clone());
        Ok(file)
    }

    fn cache(&self, id: u64) -> &Lru<u64, Arc<OwnedFd>> {
        if id & DIRECTORY == 0 { &self.others } else { &self.directories }
    }

    /// Remembers a file from [`child`], and returns its id and attributes.
    pub(crate) fn add(&self, file: OwnedFd) -> Result<(u64, Statx), Errno> {
        let status = status(&file)?;
        let id = id(&status);
        let file = Arc::new(file);
        self.cache(id).insert(id, file.clone());
        self.retire_if_deleted(file);
        Ok((id, status))
    }

    /// Moves a file that has lost its last name from the caches to the deleted ones, so that its space is freed in time.
    pub(crate) fn retire_if_deleted(&self, file: Arc<OwnedFd>) {
        let Some(status) = status(&file).ok().filter(|status| status.stx_nlink == 0) else { return };
        let id = id(&status);
        let _released = self.deleted.lock().insert(id, file, status.stx_blocks * 512);
        self.gone.insert(id, ());
        self.cache(id).remove(&id);
        self.searched.remove(&id);
    }
}

/// Refuses a name that is not one entry of a directory.
pub(crate) fn entry_name(name: &[u8]) -> Result<&[u8], Errno> {
    if matches!(name, b"" | b"." | b"..") || name.contains(&b'/') { Err(Errno::INVAL) } else { Ok(name) }
}

/// A descriptor of an entry that gives no access to its content.
pub(crate) fn child(directory: impl AsFd, name: &[u8]) -> Result<OwnedFd, Errno> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    fs::openat2(directory, entry_name(name)?, flags, Mode::empty(), resolve)
}

/// The path of a descriptor, for calls that take none. For a symbolic link it names the link, not its target.
pub(crate) fn path(file: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

/// Opens the content of a regular file or a directory; never a device or a pipe.
pub(crate) fn open(file: &OwnedFd, access: OFlags) -> Result<OwnedFd, Errno> {
    match file_type(&status(file)?) {
        FileType::RegularFile | FileType::Directory => {
            fs::open(path(file), access | OFlags::CLOEXEC, Mode::empty())
        }
        _ => Err(Errno::INVAL),
    }
}

pub(crate) fn status(file: impl AsFd) -> Result<Statx, Errno> {
    fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::BASIC_STATS | StatxFlags::BTIME)
}

pub(crate) fn file_type(status: &Statx) -> FileType {
    FileType::from_raw_mode(status.stx_mode.into())
}

/// The same on every server of the file system: the inode number, which has 32 bits in ext4, and the time of birth,
/// because numbers are reused.
fn id(status: &Statx) -> u64 {
    let born = (status.stx_btime.tv_sec.cast_unsigned().wrapping_mul(1_000_000_007))
        .wrapping_add(status.stx_btime.tv_nsec.into());
    let kind = if file_type(status) == FileType::Directory { DIRECTORY } else { 0 };
    born << 33 | kind | status.stx_ino & u64::from(u32::MAX)
}

fn search(directory: &OwnedFd, wanted: u64, depth: usize) -> Result<Option<OwnedFd>, Errno> {
    for entry in Dir::new(open(directory, OFlags::RDONLY)?)? {
        let entry = entry?;
        let is_entered = entry.file_type() == FileType::Directory && depth > 0;
        if !is_entered && entry.ino() as u32 != wanted as u32 {
            continue;
        }
        let below = match child(directory, entry.file_name().to_bytes()) {
            // `.` and `..`, or deleted meanwhile.
            Err(Errno::INVAL | Errno::NOENT) => continue,
            other => other?,
        };
        if id(&status(&below)?) == wanted {
            return Ok(Some(below));
        }
        if is_entered && let Some(found) = search(&below, wanted, depth - 1)? {
            return Ok(Some(found));
        }
    }
    Ok(None)
}
