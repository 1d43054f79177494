//! Runs the kernel's requests on a directory. The offsets are those of the structures in `linux/fuse.h`.
//!
//! The client's kernel has checked the permissions, so everything is done as root.

use std::collections::{BTreeMap, HashMap};
use std::io::IoSlice;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use bytes::BufMut as _;
use dockless_fuse::{DirectoryEntries, Errno, Request, operation as op};
use parking_lot::Mutex;
use rustix::fs::{
    self, AtFlags, FallocateFlags, FileType, Gid, Mode, OFlags, RawDir, RenameFlags, SeekFrom, Statx,
    Timespec, Timestamps, Uid, XattrFlags,
};
use rustix::io::ReadWriteFlags;

use crate::inodes::{Inodes, child, entry_name, file_type, open, path, status};
use crate::locks::{Kind, Lock, Locks};
use crate::message::ClientId;

/// Files that all clients together may have open.
const HANDLES_MAX: usize = 50_000;
/// The largest extended attribute or list of them, as in Linux.
const ATTRIBUTE_BYTES_MAX: u32 = 64 << 10;
/// The largest read or list of entries.
const READ_BYTES_MAX: u32 = 1 << 20;
/// The size of reads and writes that `stat` recommends. Each one crosses the network.
const BLOCK_BYTES: u32 = 128 << 10;
/// How long a client may cache the name and attributes of a directory. Nothing else is cached.
const DIRECTORY_CACHE_SECONDS: u64 = 1;

const OPEN_DIRECT_IO: u32 = 1;
const WRITE_FROM_CACHE: u32 = 1;
const WRITE_CLEARS_SET_ID: u32 = 1 << 2;
const SET_MODE: u32 = 1;
const SET_UID: u32 = 1 << 1;
const SET_GID: u32 = 1 << 2;
const SET_SIZE: u32 = 1 << 3;
const SET_ATIME: u32 = 1 << 4;
const SET_MTIME: u32 = 1 << 5;
const SET_ATIME_NOW: u32 = 1 << 7;
const SET_MTIME_NOW: u32 = 1 << 8;

type Answer = Result<Vec<u8>, Errno>;

pub(crate) struct Files {
    pub(crate) inodes: Inodes,
    open: Mutex<Open>,
}

#[derive(Default)]
struct Open {
    /// The inode of each handle. A handle is the id of the request that opened it.
    handles: BTreeMap<(ClientId, u64), u64>,
    /// The descriptor of each open inode, and the number of its handles.
    files: HashMap<u64, (Arc<OwnedFd>, usize)>,
    locks: Locks,
}

impl Files {
    pub(crate) fn new(inodes: Inodes) -> Self {
        Self { inodes, open: Mutex::default() }
    }

    /// The body of the reply.
    pub(crate) fn answer(&self, client: ClientId, request: &Request) -> Answer {
        let answer = self.run(client, request);
        if answer != Err(Errno::NOSPC) {
            return answer;
        }
        let released = self.inodes.deleted.lock().release_all();
        if released.is_empty() {
            return answer;
        }
        drop(released);
        self.run(client, request)
    }

    fn run(&self, client: ClientId, request: &Request) -> Answer {
        let done = |result: Result<(), Errno>| result.map(|()| Vec::new());
        let file = || self.file(request.inode);
        let content = || self.content(client, request);
        match request.operation {
            op::LOOKUP => self.entry(child(file()?, request.name(0)?)?),
            op::GETATTR => attributes_reply(&*file()?),
            op::SETATTR => set_attributes(&*file()?, request),
            op::READLINK => Ok(fs::readlinkat(file()?, "", Vec::new())?.into_bytes()),
            op::SYMLINK | op::MKNOD | op::MKDIR => self.entry(make(&*file()?, request)?),
            op::CREATE => self.create(client, request),
            op::LINK => {
                let (old, directory, name) =
                    (self.file(request.u64(0)?)?, file()?, entry_name(request.name(8)?)?);
                let _naming = self.inodes.naming.read();
                fs::linkat(fs::CWD, path(&old), &directory, name, AtFlags::SYMLINK_FOLLOW)?;
                self.entry(child(directory, name)?)
            }
            op::UNLINK | op::RMDIR => {
                let (directory, name) = (file()?, request.name(0)?);
                let removed = child(&directory, name)?;
                let flags =
                    if request.operation == op::RMDIR { AtFlags::REMOVEDIR } else { AtFlags::empty() };
                done(
                    fs::unlinkat(directory, name, flags)
                        .map(|()| self.inodes.retire_if_deleted(removed.into())),
                )
            }
            op::RENAME | op::RENAME2 => done(self.rename(request)),
            op::OPEN | op::OPENDIR => self.open(client, request.id, request.inode, &*file()?),
            op::RELEASE | op::RELEASEDIR => done(request.u64(0).map(|handle| self.close(client, handle))),
            op::READ => read(&*content()?, request),
            op::WRITE => write(&*content()?, request),
            op::FALLOCATE => {
                let mode = FallocateFlags::from_bits_retain(request.u32(24)?);
                done(fs::fallocate(content()?, mode, request.u64(8)?, request.u64(16)?))
            }
            op::FSYNC if request.u32(8)? & 1 == 1 => done(fs::fdatasync(content()?)),
            op::FSYNC => done(fs::fsync(content()?)),
            op::FSYNCDIR => done(fs::fsync(open(&*file()?, OFlags::RDONLY)?)),
            op::READDIR => list(&*file()?, request),
            op::FLUSH => {
                // Fails for a handle of an earlier server, so that `close` reports that writes may be lost.
                content()?;
                let owner = (client, request.u64(16)?, false);
                self.open
                    .lock()
                    .locks
                    .release(request.inode, |held| (held.client, held.owner, held.flock) == owner);
                Ok(Vec::new())
            }
            op::GETLK | op::SETLK | op::SETLKW => self.lock_range(client, request),
            op::GETXATTR | op::LISTXATTR | op::SETXATTR | op::REMOVEXATTR => {
                extended_attributes(&*file()?, request)
            }
            op::STATFS => {
                let deleted_bytes = self.inodes.deleted.lock().bytes();
                space(&*self.inodes.get(dockless_fuse::ROOT_INODE)?, deleted_bytes)
            }
            _ => Err(Errno::NOSYS),
        }
    }

    /// Closes the files of a client, and releases its locks.
    pub(crate) fn close_all(&self, client: ClientId) {
        self.inodes.deleted.lock().end_session(client);
        let of_client = (client, 0)..=(client, u64::MAX);
        let handles: Vec<_> = self.open.lock().handles.range(of_client).map(|(key, _)| key.1).collect();
        for handle in handles {
            self.close(client, handle);
        }
    }

    fn file(&self, inode: u64) -> Result<Arc<OwnedFd>, Errno> {
        let open = self.open.lock().files.get(&inode).map(|(file, _)| file.clone());
        open.map_or_else(|| self.inodes.get(inode), Ok)
    }

    /// The file of the request's handle.
    fn content(&self, client: ClientId, request: &Request) -> Result<Arc<OwnedFd>, Errno> {
        self.open.lock().content(client, request)
    }

    fn entry(&self, file: OwnedFd) -> Answer {
        let (id, status) = self.inodes.add(file)?;
        let (mut reply, seconds) = (Vec::new(), cache_seconds(&status));
        for field in [id, 0, seconds, seconds, 0] {
            reply.put_u64_ne(field);
        }
        put_attributes(&mut reply, &status);
        Ok(reply)
    }

    fn create(&self, client: ClientId, request: &Request) -> Answer {
        let is_exclusive = OFlags::from_bits_retain(request.u32(0)?).contains(OFlags::EXCL);
        let file = match make(&*self.file(request.inode)?, request) {
            // Another host was faster. The kernel then opens that file, with a check of its permissions.
            Err(Errno::EXIST) if !is_exclusive => return Err(Errno::STALE),
            other => other?,
        };
        let mut reply = self.entry(rustix::io::fcntl_dupfd_cloexec(&file, 0)?)?;
        let id = bytes::Buf::get_u64_ne(&mut &reply[..]);
        reply.extend(self.open(client, request.id, id, &file)?);
        Ok(reply)
    }

    fn rename(&self, request: &Request) -> Result<(), Errno> {
        let (flags, at) = if request.operation == op::RENAME { (0, 8) } else { (request.u32(8)?, 16) };
        let old_name = entry_name(request.name(at)?)?;
        let new_name = entry_name(request.name(at + old_name.len() + 1)?)?;
        let (from, to) = (self.file(request.inode)?, self.file(request.u64(0)?)?);
        let _naming = self.inodes.naming.read();
        let replaced = child(&to, new_name);
        fs::renameat_with(from, old_name, to, new_name, RenameFlags::from_bits_retain(flags))?;
        if let Ok(replaced) = replaced {
            self.inodes.retire_if_deleted(replaced.into());
        }
        Ok(())
    }

    fn open(&self, client: ClientId, handle: u64, inode: u64, file: &OwnedFd) -> Answer {
        let (content, flags) = match open(file, OFlags::RDWR) {
            Err(Errno::ISDIR) => (open(file, OFlags::RDONLY)?, 0),
            Err(Errno::ROFS) => (open(file, OFlags::RDONLY)?, OPEN_DIRECT_IO),
            // Without a page cache, every read sees all finished writes, and an append is one request.
            other => (other?, OPEN_DIRECT_IO),
        };
        let mut open = self.open.lock();
        if open.handles.len() >= HANDLES_MAX {
            return Err(Errno::NFILE);
        }
        if open.handles.insert((client, handle), inode).is_none() {
            open.files.entry(inode).or_insert_with(|| (Arc::new(content), 0)).1 += 1;
        }
        Ok([&handle.to_ne_bytes()[..], &flags.to_ne_bytes(), &[0; 4]].concat())
    }

    fn close(&self, client: ClientId, handle: u64) {
        let mut open = self.open.lock();
        let Some(inode) = open.handles.remove(&(client, handle)) else { return };
        open.locks.release(inode, |held| (held.client, held.handle) == (client, handle));
        let Some((file, count)) = open.files.remove(&inode) else { return };
        if count > 1 {
            open.files.insert(inode, (file, count - 1));
        } else {
            // Freeing a deleted file takes time.
            drop(open);
        }
    }

    /// Never waits: the client asks again.
    fn lock_range(&self, client: ClientId, request: &Request) -> Answer {
        let kind = [Kind::Read, Kind::Write, Kind::Unlock].get(request.u32(32)? as usize);
        let wanted = Lock {
            client,
            handle: request.u64(0)?,
            owner: request.u64(8)?,
            first: request.u64(16)?,
            last: request.u64(24)?,
            kind: *kind.ok_or(Errno::INVAL)?,
            pid: request.u32(36)?,
            flock: request.u32(40)? & 1 == 1,
        };
        let mut open = self.open.lock();
        open.content(client, request)?;
        if request.operation != op::GETLK {
            return open.locks.set(request.inode, wanted).map(|()| Vec::new());
        }
        let held =
            open.locks.conflict(request.inode, &wanted).unwrap_or(Lock { kind: Kind::Unlock, ..wanted });
        let mut reply = [held.first.to_ne_bytes(), held.last.to_ne_bytes()].concat();
        reply.put_u32_ne(held.kind as u32);
        reply.put_u32_ne(if held.client == client { held.pid } else { 0 });
        Ok(reply)
    }
}

impl Open {
    /// `EIO` for a handle of an earlier server or session: its locks, and writes that were not synced, may be lost.
    fn content(&self, client: ClientId, request: &Request) -> Result<Arc<OwnedFd>, Errno> {
        let inode = self.handles.get(&(client, request.u64(0)?)).filter(|inode| **inode == request.inode);
        inode.and_then(|inode| self.files.get(inode)).map(|(file, _)| file.clone()).ok_or(Errno::IO)
    }
}

/// Creates an entry of any type. It gets its permissions only when it has its owner.
fn make(directory: &OwnedFd, request: &Request) -> Result<OwnedFd, Errno> {
    let (mode, name) = match request.operation {
        op::SYMLINK => (0, request.name(0)?),
        op::MKDIR => (request.u32(0)?, request.name(8)?),
        op::MKNOD => (request.u32(0)?, request.name(16)?),
        _ => (request.u32(4)?, request.name(16)?),
    };
    let name = entry_name(name)?;
    match request.operation {
        op::SYMLINK => fs::symlinkat(request.name(name.len() + 1)?, directory, name)?,
        op::MKDIR => fs::mkdirat(directory, name, Mode::empty())?,
        op::MKNOD => {
            fs::mknodat(
                directory,
                name,
                FileType::from_raw_mode(mode),
                Mode::empty(),
                request.u32(4)?.into(),
            )?;
        }
        _ => fs::mknodat(directory, name, FileType::RegularFile, Mode::empty(), 0)?,
    }
    let file = child(directory, name)?;
    let inherited = Mode::from_raw_mode(status(directory)?.stx_mode.into()) & Mode::SGID;
    set_owner(&file, Some(request.uid), inherited.is_empty().then_some(request.gid))?;
    match request.operation {
        op::SYMLINK => {}
        op::MKDIR => fs::chmod(path(&file), Mode::from_raw_mode(mode) | inherited)?,
        _ => fs::chmod(path(&file), Mode::from_raw_mode(mode))?,
    }
    Ok(file)
}

fn set_owner(file: &OwnedFd, uid: Option<u32>, gid: Option<u32>) -> Result<(), Errno> {
    if [uid, gid].contains(&Some(u32::MAX)) {
        return Err(Errno::INVAL);
    }
    fs::chownat(file, "", uid.map(Uid::from_raw), gid.map(Gid::from_raw), AtFlags::EMPTY_PATH)
}

fn set_attributes(file: &OwnedFd, request: &Request) -> Answer {
    let valid = request.u32(0)?;
    let has = |bits| valid & bits != 0;
    // `chown` without a new owner sets only the change time.
    if has(SET_UID | SET_GID) || valid == 0 {
        set_owner(file, has(SET_UID).then_some(request.u32(76)?), has(SET_GID).then_some(request.u32(80)?))?;
    }
    if has(SET_MODE) {
        fs::chmod(path(file), Mode::from_raw_mode(request.u32(68)?))?;
    }
    if has(SET_SIZE) {
        fs::ftruncate(open(file, OFlags::WRONLY)?, request.u64(16)?)?;
    }
    if has(SET_ATIME | SET_MTIME) {
        let time = |given, now, seconds_at, nanoseconds_at| {
            let tv_nsec = match (has(given), has(now)) {
                (false, _) => fs::UTIME_OMIT,
                (true, true) => fs::UTIME_NOW,
                (true, false) => request.u32(nanoseconds_at)?.into(),
            };
            Ok::<_, Errno>(Timespec { tv_sec: request.u64(seconds_at)?.cast_signed(), tv_nsec })
        };
        let last_access = time(SET_ATIME, SET_ATIME_NOW, 32, 56)?;
        let last_modification = time(SET_MTIME, SET_MTIME_NOW, 40, 60)?;
        fs::utimensat(fs::CWD, path(file), &Timestamps { last_access, last_modification }, AtFlags::empty())?;
    }
    attributes_reply(file)
}

fn read(file: &OwnedFd, request: &Request) -> Answer {
    let (offset, mut filled) = (request.u64(8)?, 0);
    let mut data = vec![0; request.u32(16)?.min(READ_BYTES_MAX) as usize];
    while filled < data.len() {
        match rustix::io::pread(file, &mut data[filled..], offset.saturating_add(filled as u64))? {
            0 => break,
            count => filled += count,
        }
    }
    data.truncate(filled);
    Ok(data)
}

fn write(file: &OwnedFd, request: &Request) -> Answer {
    let (offset, how, access) =
        (request.u64(8)?, request.u32(20)?, OFlags::from_bits_retain(request.u32(32)?));
    if how & WRITE_CLEARS_SET_ID != 0 {
        let mode = Mode::from_raw_mode(status(file)?.stx_mode.into());
        let cleared =
            if mode.contains(Mode::XGRP) { mode - Mode::SUID - Mode::SGID } else { mode - Mode::SUID };
        if cleared != mode {
            fs::fchmod(file, cleared)?;
        }
    }
    let mut flags = ReadWriteFlags::empty();
    // The client's idea of the end may be out of date.
    flags.set(ReadWriteFlags::APPEND, access.contains(OFlags::APPEND) && how & WRITE_FROM_CACHE == 0);
    flags.set(ReadWriteFlags::DSYNC, access.intersects(OFlags::SYNC));
    let data = request.body.get(40..).ok_or(Errno::INVAL)?;
    let written = rustix::io::pwritev2(file, &[IoSlice::new(data)], offset, flags)?;
    Ok([(written as u32).to_ne_bytes(), [0; 4]].concat())
}

fn list(directory: &OwnedFd, request: &Request) -> Answer {
    let directory = open(directory, OFlags::RDONLY)?;
    fs::seek(&directory, SeekFrom::Start(request.u64(8)?))?;
    let bytes = request.u32(16)?.min(READ_BYTES_MAX) as usize;
    let (mut entries, mut buffer) = (DirectoryEntries::new(bytes), Vec::with_capacity(bytes));
    let mut reader = RawDir::new(directory, buffer.spare_capacity_mut());
    while let Some(entry) = reader.next() {
        let entry = entry?;
        let (name, mode) = (entry.file_name().to_bytes(), entry.file_type().as_raw_mode());
        if !entries.push(name, entry.ino(), mode, entry.next_entry_cookie()) {
            break;
        }
    }
    Ok(entries.into_bytes())
}

fn extended_attributes(file: &OwnedFd, request: &Request) -> Answer {
    let path = path(file);
    let name = |at| match request.name(at)? {
        // The client's kernel would not enforce access control lists.
        name if name.starts_with(b"system.") => Err(Errno::OPNOTSUPP),
        name => Ok(name),
    };
    match request.operation {
        op::SETXATTR => {
            let value = request.body.get(8 + name(8)?.len() + 1..).ok_or(Errno::INVAL)?;
            fs::setxattr(path, name(8)?, value, XattrFlags::from_bits_retain(request.u32(4)?))
                .map(|()| Vec::new())
        }
        op::REMOVEXATTR => fs::removexattr(path, name(0)?).map(|()| Vec::new()),
        operation => {
            // A buffer of size 0 asks for the size of the value.
            let wanted = request.u32(0)?.min(ATTRIBUTE_BYTES_MAX);
            let mut value = vec![0; if wanted == 0 { ATTRIBUTE_BYTES_MAX } else { wanted } as usize];
            let length = match operation {
                op::GETXATTR => fs::getxattr(path, name(8)?, &mut value[..])?,
                _ => fs::listxattr(path, &mut value[..])?,
            };
            if wanted == 0 {
                return Ok([(length as u32).to_ne_bytes(), [0; 4]].concat());
            }
            value.truncate(length);
            Ok(value)
        }
    }
}

/// Deleted files count as free, because they make room for any write.
fn space(root: &OwnedFd, deleted_bytes: u64) -> Answer {
    let (space, mut reply) = (fs::fstatvfs(root)?, Vec::new());
    let deleted = deleted_bytes / space.f_frsize.max(1);
    for field in
        [space.f_blocks, space.f_bfree + deleted, space.f_bavail + deleted, space.f_files, space.f_ffree]
    {
        reply.put_u64_ne(field);
    }
    for field in [space.f_bsize, space.f_namemax, space.f_frsize] {
        reply.put_u32_ne(field as u32);
    }
    reply.resize(80, 0);
    Ok(reply)
}

fn cache_seconds(status: &Statx) -> u64 {
    if file_type(status) == FileType::Directory { DIRECTORY_CACHE_SECONDS } else { 0 }
}

fn attributes_reply(file: &OwnedFd) -> Answer {
    let status = status(file)?;
    let mut reply = [cache_seconds(&status).to_ne_bytes(), [0; 8]].concat();
    put_attributes(&mut reply, &status);
    Ok(reply)
}

fn put_attributes(reply: &mut Vec<u8>, file: &Statx) {
    let times = [file.stx_atime, file.stx_mtime, file.stx_ctime];
    let seconds = times.map(|time| time.tv_sec.cast_unsigned());
    for field in [file.stx_ino, file.stx_size, file.stx_blocks].into_iter().chain(seconds) {
        reply.put_u64_ne(field);
    }
    let device = fs::makedev(file.stx_rdev_major, file.stx_rdev_minor) as u32;
    let rest = [file.stx_mode.into(), file.stx_nlink, file.stx_uid, file.stx_gid, device, BLOCK_BYTES, 0];
    for field in times.map(|time| time.tv_nsec).into_iter().chain(rest) {
        reply.put_u32_ne(field);
    }
}
