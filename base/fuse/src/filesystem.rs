//! The trait [`Filesystem`]: what a connection serves.

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use dockless_runtime::{Clock, async_trait};
use rustix::io::Errno;

use crate::protocol::Request;

/// The inode of the root, which may be a directory or a regular file.
pub const ROOT_INODE: u64 = 1;

/// The result of `stat`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// The inode number.
    pub inode: u64,
    /// The size in bytes.
    pub size: u64,
    /// The file type and the permissions.
    pub mode: u32,
    /// The number of hard links.
    pub links: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The number of a device, in the kernel's 32-bit encoding.
    pub device: u32,
    /// The modification time: seconds since 1970, and nanoseconds.
    pub modified: (i64, u32),
}

/// How the kernel treats a file system. It must not change while a connection exists.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Whether it accepts writes. Such a connection has a request buffer of 1 MiB.
    pub writable: bool,
    /// Whether the kernel may cache names and attributes without a time limit.
    pub immutable: bool,
    /// Whether reads and writes bypass the page cache.
    pub direct_io: bool,
}

/// The name and the value of an extended attribute.
pub type ExtendedAttribute = (Vec<u8>, Vec<u8>);

/// A file system without open files: each request names an inode, so another process can answer the next one.
///
/// A request may arrive a second time after a restart. Futures are dropped when the server stops.
#[async_trait]
pub trait Filesystem: Send + Sync {
    /// Its fixed properties.
    fn options(&self) -> Options;

    /// Answers a request in the kernel's own format. With `None`, it goes to the methods below.
    async fn intercept(&self, _request: &Request) -> Option<Result<Bytes, Errno>> {
        None
    }

    /// The caller of the request with this id got a signal. The request may then fail with `EINTR`.
    fn interrupt(&self, _id: u64) {}

    /// The attributes of an inode.
    async fn attributes(&self, inode: u64) -> Result<Attributes, Errno>;

    /// Reads `length` bytes; fewer only at the end of the file, because the kernel fills the rest with zeros.
    async fn read(&self, inode: u64, offset: u64, length: usize) -> Result<Bytes, Errno>;

    /// Looks a name up in a directory.
    async fn lookup(&self, _directory: u64, _name: &[u8]) -> Result<Option<Attributes>, Errno> {
        Err(Errno::NOTDIR)
    }

    /// Lists a directory from position `offset`, until `entries` is full.
    async fn list(
        &self,
        _directory: u64,
        _offset: u64,
        _entries: &mut DirectoryEntries,
    ) -> Result<(), Errno> {
        Err(Errno::NOTDIR)
    }

    /// The target of a symbolic link.
    async fn link_target(&self, _inode: u64) -> Result<Bytes, Errno> {
        Err(Errno::INVAL)
    }

    /// The names and values of all extended attributes.
    async fn extended_attributes(&self, _inode: u64) -> Result<Vec<ExtendedAttribute>, Errno> {
        Ok(Vec::new())
    }

    /// Writes all of `data`. The write must survive the end of this process once this returns.
    async fn write(&self, _inode: u64, _offset: u64, _data: Bytes) -> Result<(), Errno> {
        Err(Errno::ROFS)
    }

    /// Makes a range read as zeros, for `fallocate` with `PUNCH_HOLE` or `ZERO_RANGE`.
    async fn zero(&self, _inode: u64, _offset: u64, _length: u64) -> Result<(), Errno> {
        Err(Errno::ROFS)
    }

    /// Makes the completed writes durable.
    async fn sync(&self, _inode: u64) -> Result<(), Errno> {
        if self.options().writable { Err(Errno::IO) } else { Ok(()) }
    }
}

/// The reply to one request to list a directory.
#[derive(Debug)]
pub struct DirectoryEntries {
    pub(crate) bytes: Vec<u8>,
    pub(crate) bytes_max: usize,
}

impl DirectoryEntries {
    /// An empty reply of at most this size.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes: Vec::new(), bytes_max }
    }

    /// The reply in the kernel's format.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Adds an entry, after which the list continues at position `next`. False if it does not fit.
    pub fn push(&mut self, name: &[u8], inode: u64, mode: u32, next: u64) -> bool {
        let end = self.bytes.len() + (24 + name.len()).next_multiple_of(8);
        if end > self.bytes_max {
            return false;
        }
        self.bytes.put_u64_ne(inode);
        self.bytes.put_u64_ne(next);
        self.bytes.put_u32_ne(name.len() as u32);
        self.bytes.put_u32_ne(mode >> 12);
        self.bytes.put_slice(name);
        self.bytes.resize(end, 0);
        true
    }
}

/// Stands in for a file system whose server is away: requests wait until a deadline, and then fail with `EIO`.
pub struct Unavailable {
    clock: Arc<dyn Clock>,
    deadline: Duration,
    options: Options,
}

impl Unavailable {
    /// The deadline is `patience` from now. `options` are those of the real file system.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>, patience: Duration, options: Options) -> Self {
        Self { deadline: clock.monotonic().saturating_add(patience), clock, options }
    }

    async fn fail<T>(&self) -> Result<T, Errno> {
        self.clock.sleep(self.deadline.saturating_sub(self.clock.monotonic())).await;
        Err(Errno::IO)
    }
}

#[async_trait]
impl Filesystem for Unavailable {
    fn options(&self) -> Options {
        self.options
    }

    async fn attributes(&self, _: u64) -> Result<Attributes, Errno> {
        self.fail().await
    }

    async fn read(&self, _: u64, _: u64, _: usize) -> Result<Bytes, Errno> {
        self.fail().await
    }

    /// Every request waits: the kernel would remember `ENOSYS`, and never send that operation to the real server.
    async fn intercept(&self, _: &Request) -> Option<Result<Bytes, Errno>> {
        Some(self.fail().await)
    }
}
