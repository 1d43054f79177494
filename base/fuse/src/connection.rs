//! The request loop of one mount.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::io::Errno;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::filesystem::Filesystem;
use crate::protocol::{self, Request};

/// Requests that are worked on at once. Each may hold 1 MiB; the others wait in the kernel.
const REQUESTS_MAX: usize = 256;

/// An open `/dev/fuse` that belongs to a mount. Clones share the descriptor.
#[derive(Clone, Debug)]
pub struct Connection(Arc<OwnedFd>);

impl From<OwnedFd> for Connection {
    fn from(descriptor: OwnedFd) -> Self {
        Self(Arc::new(descriptor))
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Connection {
    /// Answers requests until the file system is unmounted, beginning with those that an earlier server left
    /// unanswered. If the future is dropped, the requests wait for the next server.
    pub(crate) async fn serve(&self, files: &dyn Filesystem) -> io::Result<()> {
        fcntl_setfl(self, OFlags::NONBLOCK)?;
        let device = watch(self.0.clone(), Interest::READABLE | Interest::ERROR)?;
        // An older kernel refuses this, and so does a connection before its handshake.
        let _: Result<usize, Errno> = rustix::io::write(self, &protocol::resend());
        // Not zeros, so that the pages exist: a page fault in a killed process would fail the request being read.
        let mut buffer = vec![0xff; protocol::request_bytes_max(files.options())];
        let mut running = FuturesUnordered::new();
        loop {
            let mut ready = tokio::select! {
                Some(()) = running.next() => continue,
                ready = device.ready(Interest::READABLE | Interest::ERROR), if running.len() < REQUESTS_MAX => ready?,
            };
            match rustix::io::read(self, &mut buffer[..]) {
                Ok(length) => {
                    if let Some(id) = protocol::interrupted(&buffer[..length]) {
                        files.interrupt(id);
                    }
                    running
                        .extend(Request::parse(&buffer[..length]).map(|request| self.reply(request, files)));
                }
                Err(Errno::AGAIN) => ready.clear_ready(),
                // The caller was killed meanwhile.
                Err(Errno::NOENT | Errno::INTR) => {}
                Err(Errno::NODEV | Errno::CONNABORTED) => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn reply(&self, request: Request, files: &dyn Filesystem) {
        let result = request.answer(files).await;
        let header = protocol::reply_header(request.id, &result);
        let body = result.as_deref().unwrap_or_default();
        match rustix::io::writev(self, &[IoSlice::new(&header), IoSlice::new(body)]) {
            // The caller or the mount is gone.
            Ok(_) | Err(Errno::NOENT | Errno::NODEV) => {}
            Err(error) => tracing::warn!(%error, "the kernel refused a FUSE reply"),
        }
    }
}

/// Registers a descriptor with tokio.
#[expect(
    deprecated,
    reason = "the replacement is unsafe; the callers own their descriptor, which stays the same"
)]
pub(crate) fn watch<T: AsRawFd>(descriptor: T, interest: Interest) -> io::Result<AsyncFd<T>> {
    AsyncFd::with_interest(descriptor, interest)
}
