//! The messages of the kernel's FUSE protocol (`linux/fuse.h`, version 7.40), in the byte order of the machine.

use bytes::{Buf as _, BufMut as _, Bytes};
use rustix::io::Errno;

use crate::filesystem::{Attributes, DirectoryEntries, Filesystem, Options};
use crate::operation::{
    BATCH_FORGET, DESTROY, FALLOCATE, FORGET, FSYNC, GETATTR, GETXATTR, INIT, INTERRUPT, LISTXATTR, LOOKUP,
    OPEN, OPENDIR, READ, READDIR, READLINK, RELEASE, RELEASEDIR, STATFS, WRITE,
};

/// `ASYNC_READ`, `BIG_WRITES`, `ASYNC_DIO`, `PARALLEL_DIROPS`, `MAX_PAGES` and `CACHE_SYMLINKS`.
const FEATURES: u64 = 1 | 1 << 5 | 1 << 15 | 1 << 18 | 1 << 22 | 1 << 23;
const OPEN_DIRECT_IO: u32 = 1;
const OPEN_KEEP_CACHE: u32 = 1 << 1;
const OPEN_CACHE_DIRECTORY: u32 = 1 << 3;
const FALLOCATE_KEEP_SIZE: u32 = 1;
const FALLOCATE_PUNCH_HOLE: u32 = 2;
const FALLOCATE_ZERO_RANGE: u32 = 16;
const NOTIFY_INVAL_INODE: i32 = 2;
const NOTIFY_RESEND: i32 = 7;

/// The largest read or write, which is the kernel's default limit with pages of 4 KiB. The handshake limits reads only in
/// pages, which may be larger, so mounts also have the option `max_read`.
pub(crate) const TRANSFER_BYTES_MAX: u32 = 1 << 20;
const BLOCK_BYTES: u32 = 4096;
/// Reads ahead and asynchronous writes that the kernel sends before it waits for replies.
const BACKGROUND_REQUESTS_MAX: u16 = 64;
/// How long the kernel may cache what never changes.
const FOREVER_SECONDS: u64 = 1 << 30;

/// The size of the buffer that the kernel demands for reading requests.
pub(crate) fn request_bytes_max(options: Options) -> usize {
    (write_bytes_max(options) + 2 * BLOCK_BYTES) as usize
}

fn write_bytes_max(options: Options) -> u32 {
    if options.writable { TRANSFER_BYTES_MAX } else { BLOCK_BYTES }
}

/// A request of the kernel.
#[derive(Clone, Debug)]
pub struct Request {
    /// Grows with each request of a connection. The highest bit is set if the kernel sends it a second time.
    pub id: u64,
    /// One of [`operation`](crate::operation).
    pub operation: u32,
    /// The inode that it is about.
    pub inode: u64,
    /// The user of the calling process.
    pub uid: u32,
    /// The group of the calling process.
    pub gid: u32,
    /// What follows the header.
    pub body: Bytes,
}

/// The id of the request whose caller got a signal, if the message says so.
pub(crate) fn interrupted(message: &[u8]) -> Option<u64> {
    let is_interrupt = message.get(4..8)? == INTERRUPT.to_ne_bytes();
    message.get(40..)?.try_get_u64_ne().ok().filter(|_| is_interrupt)
}

impl Request {
    /// `None` for a malformed request, and for one that gets no reply.
    pub(crate) fn parse(message: &[u8]) -> Option<Self> {
        let (mut header, body) = message.split_at_checked(40)?;
        header.advance(4);
        let (operation, id, inode) = (header.get_u32_ne(), header.get_u64_ne(), header.get_u64_ne());
        let (uid, gid) = (header.get_u32_ne(), header.get_u32_ne());
        let has_reply = !matches!(operation, FORGET | BATCH_FORGET | INTERRUPT);
        has_reply.then(|| Self { id, operation, inode, uid, gid, body: Bytes::copy_from_slice(body) })
    }

    /// The body of the reply.
    pub(crate) async fn answer(&self, files: &dyn Filesystem) -> Result<Bytes, Errno> {
        if let Some(reply) = files.intercept(self).await {
            return reply;
        }
        let (inode, options, mut reply) = (self.inode, files.options(), Vec::new());
        let valid = if options.immutable { FOREVER_SECONDS } else { 0 };
        match self.operation {
            INIT => return self.handshake(options, FEATURES),
            LOOKUP => {
                // Inode 0 lets the kernel cache that the name does not exist.
                let found = files.lookup(inode, self.name(0)?).await?.unwrap_or_default();
                for field in [found.inode, 0, valid, valid, 0] {
                    reply.put_u64_ne(field);
                }
                put_attributes(&mut reply, &found);
            }
            GETATTR => {
                reply.put_u64_ne(valid);
                reply.put_u64_ne(0);
                put_attributes(&mut reply, &files.attributes(inode).await?);
            }
            READLINK => return files.link_target(inode).await,
            OPEN | OPENDIR => {
                reply.put_u64_ne(0);
                reply.put_u32_ne(match self.operation {
                    OPEN if options.direct_io => OPEN_DIRECT_IO,
                    _ if options.immutable => OPEN_KEEP_CACHE | OPEN_CACHE_DIRECTORY,
                    _ => 0,
                });
                reply.put_u32_ne(0);
            }
            READ => return files.read(inode, self.u64(8)?, self.u32(16)? as usize).await,
            READDIR => {
                let mut entries = DirectoryEntries { bytes: reply, bytes_max: self.u32(16)? as usize };
                files.list(inode, self.u64(8)?, &mut entries).await?;
                reply = entries.bytes;
            }
            WRITE => {
                let length = self.u32(16)?;
                if self.body.len() != 40 + length as usize {
                    return Err(Errno::INVAL);
                }
                files.write(inode, self.u64(8)?, self.body.slice(40..)).await?;
                reply.put_u32_ne(length);
                reply.put_u32_ne(0);
            }
            // After one `ENOSYS` the kernel would report every later fsync as done.
            FSYNC => files.sync(inode).await.map_err(|error| match error {
                Errno::NOSYS => Errno::IO,
                other => other,
            })?,
            FALLOCATE => match self.u32(24)? & !FALLOCATE_KEEP_SIZE {
                FALLOCATE_PUNCH_HOLE | FALLOCATE_ZERO_RANGE => {
                    files.zero(inode, self.u64(8)?, self.u64(16)?).await?;
                }
                _ => return Err(Errno::OPNOTSUPP),
            },
            // Without a block size, a loop device on this file system offers no discard.
            STATFS => {
                reply.put_bytes(0, 40);
                for field in [BLOCK_BYTES, 255, BLOCK_BYTES] {
                    reply.put_u32_ne(field);
                }
                reply.put_bytes(0, 28);
            }
            GETXATTR => {
                let (all, name) = (files.extended_attributes(inode).await?, self.name(8)?);
                let (_, value) = all.into_iter().find(|(known, _)| known == name).ok_or(Errno::NODATA)?;
                reply = sized(value, self.u32(0)?)?;
            }
            LISTXATTR => {
                for (name, _) in files.extended_attributes(inode).await? {
                    reply.put_slice(&name);
                    reply.put_u8(0);
                }
                reply = sized(reply, self.u32(0)?)?;
            }
            RELEASE | RELEASEDIR | DESTROY => {}
            _ => return Err(Errno::NOSYS),
        }
        Ok(reply.into())
    }

    /// The reply to `INIT`, with those `features` that the kernel offers.
    ///
    /// # Errors
    /// The kernel speaks another major version.
    pub fn handshake(&self, options: Options, features: u64) -> Result<Bytes, Errno> {
        let mut reply = Vec::new();
        if self.u32(0)? != 7 {
            return Err(Errno::PROTO);
        }
        for field in [7, 40, self.u32(8)?, self.u32(12)? & features as u32] {
            reply.put_u32_ne(field);
        }
        reply.put_u16_ne(BACKGROUND_REQUESTS_MAX);
        reply.put_u16_ne(BACKGROUND_REQUESTS_MAX);
        reply.put_u32_ne(write_bytes_max(options));
        // Times are exact to one nanosecond.
        reply.put_u32_ne(1);
        reply.put_u16_ne((TRANSFER_BYTES_MAX / BLOCK_BYTES) as u16);
        reply.put_u16_ne(0);
        reply.put_u32_ne(self.u32(16).unwrap_or(0) & (features >> 32) as u32);
        reply.resize(64, 0);
        Ok(reply.into())
    }

    /// The number at this offset of the body.
    ///
    /// # Errors
    /// `EINVAL` if the body is shorter.
    pub fn u32(&self, at: usize) -> Result<u32, Errno> {
        self.body.get(at..).and_then(|mut rest| rest.try_get_u32_ne().ok()).ok_or(Errno::INVAL)
    }

    /// The number at this offset of the body.
    ///
    /// # Errors
    /// `EINVAL` if the body is shorter.
    pub fn u64(&self, at: usize) -> Result<u64, Errno> {
        self.body.get(at..).and_then(|mut rest| rest.try_get_u64_ne().ok()).ok_or(Errno::INVAL)
    }

    /// The bytes from this offset of the body to the next zero.
    ///
    /// # Errors
    /// `EINVAL` if the body is shorter.
    pub fn name(&self, at: usize) -> Result<&[u8], Errno> {
        self.body.get(at..).and_then(|rest| rest.split(|byte| *byte == 0).next()).ok_or(Errno::INVAL)
    }
}

/// The header of the reply to request `id`.
pub(crate) fn reply_header(id: u64, result: &Result<Bytes, Errno>) -> [u8; 16] {
    match result {
        Ok(body) => header(body.len(), 0, id),
        Err(error) => header(0, -error.raw_os_error(), id),
    }
}

/// Asks the kernel to send again the requests that were read and not answered. Linux 6.9 has it.
pub(crate) fn resend() -> [u8; 16] {
    header(0, NOTIFY_RESEND, 0)
}

/// Tells the kernel that the attributes of an inode are outdated. The negative offset leaves its pages alone.
pub(crate) fn invalidate_attributes(inode: u64) -> Vec<u8> {
    let body = [inode.to_ne_bytes(), (-1_i64).to_ne_bytes(), [0; 8]].concat();
    [&header(body.len(), NOTIFY_INVAL_INODE, 0)[..], &body].concat()
}

fn header(body_bytes: usize, status: i32, id: u64) -> [u8; 16] {
    let mut header = [0; 16];
    let mut rest = &mut header[..];
    rest.put_u32_ne(16 + body_bytes as u32);
    rest.put_i32_ne(status);
    rest.put_u64_ne(id);
    header
}

/// A buffer of size 0 asks for the size of the value.
fn sized(value: Vec<u8>, buffer_bytes: u32) -> Result<Vec<u8>, Errno> {
    match buffer_bytes as usize {
        0 => Ok([(value.len() as u32).to_ne_bytes(), [0; 4]].concat()),
        bytes if bytes < value.len() => Err(Errno::RANGE),
        _ => Ok(value),
    }
}

fn put_attributes(reply: &mut Vec<u8>, file: &Attributes) {
    let (seconds, nanoseconds) = (file.modified.0.cast_unsigned(), file.modified.1);
    for field in [file.inode, file.size, file.size.div_ceil(512), seconds, seconds, seconds] {
        reply.put_u64_ne(field);
    }
    let rest = [file.mode, file.links, file.uid, file.gid, file.device, BLOCK_BYTES, 0];
    for field in [nanoseconds; 3].into_iter().chain(rest) {
        reply.put_u32_ne(field);
    }
}

#[cfg(test)]
mod tests {
    use dockless_runtime::async_trait;
    use futures_util::FutureExt as _;
    use proptest::prelude::*;

    use super::*;

    /// A writable file whose server does not implement fsync.
    struct WithoutSync;

    #[async_trait]
    impl Filesystem for WithoutSync {
        fn options(&self) -> Options {
            Options { writable: true, immutable: false, direct_io: false }
        }

        async fn attributes(&self, _: u64) -> Result<Attributes, Errno> {
            Ok(Attributes::default())
        }

        async fn read(&self, _: u64, _: u64, _: usize) -> Result<Bytes, Errno> {
            Ok(Bytes::new())
        }

        async fn sync(&self, _: u64) -> Result<(), Errno> {
            Err(Errno::NOSYS)
        }
    }

    fn answer(operation: u32, body: &[u8]) -> Option<Result<Bytes, Errno>> {
        let message = [&[0; 4][..], &operation.to_ne_bytes(), &[0; 32], body].concat();
        Request::parse(&message).map(|request| request.answer(&WithoutSync).now_or_never().unwrap())
    }

    #[test]
    fn fsync_is_never_reported_as_not_implemented() {
        assert_eq!(answer(FSYNC, &[0; 16]), Some(Err(Errno::IO)));
    }

    #[test]
    fn replies_have_the_sizes_of_the_kernel_structures() {
        for (operation, bytes) in [(INIT, 64), (GETATTR, 104), (OPEN, 16), (STATFS, 80)] {
            let body = [7_u32.to_ne_bytes(); 4].concat();
            assert_eq!(answer(operation, &body).unwrap().unwrap().len(), bytes);
        }
    }

    proptest! {
        #[test]
        fn any_request_but_a_notification_is_answered(operation in 0_u32..60, body: Vec<u8>) {
            let is_notification = [FORGET, BATCH_FORGET, INTERRUPT].contains(&operation);
            prop_assert_eq!(answer(operation, &body).is_none(), is_notification);
        }
    }
}
