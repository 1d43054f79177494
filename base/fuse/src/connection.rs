//! The request loop of one mount.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::io::Errno;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::filesystem::Filesystem;
use crate::protocol::{self, Request};
use crate::wakeup::Wakeup;

/// Requests that are worked on at once. Each may hold 1 MiB; the others wait in the kernel.
const REQUESTS_MAX: usize = 256;

/// An open `/dev/fuse` that belongs to a mount. Clones share the descriptor.
#[derive(Clone, Debug)]
pub struct Connection(Arc<OwnedFd>);

/// The result of one read of a connection.
enum Received {
    /// `None` if there is nothing to answer.
    Message(Option<Request>),
    Empty,
    Unmounted,
}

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
    /// Whether the kernel has forgotten an inode, so that no request can name it. May block.
    #[must_use]
    pub fn has_forgotten(&self, inode: u64) -> bool {
        rustix::io::write(self, &protocol::invalidate_attributes(inode)) == Err(Errno::NOENT)
    }

    /// Answers requests until the file system is unmounted, beginning with those that an earlier server left
    /// unanswered. If the future is dropped, the requests wait for the next server.
    pub(crate) async fn serve(&self, files: &dyn Filesystem) -> io::Result<()> {
        let mut buffer = self.begin(files)?;
        let device = watch(self.0.clone(), Interest::READABLE | Interest::ERROR)?;
        let mut running = FuturesUnordered::new();
        loop {
            let mut ready = tokio::select! {
                Some(()) = running.next() => continue,
                ready = device.ready(Interest::READABLE | Interest::ERROR), if running.len() < REQUESTS_MAX => ready?,
            };
            match self.receive(&mut buffer, files)? {
                Received::Message(request) => {
                    running.extend(request.map(|request| self.reply(request, files)))
                }
                Received::Empty => ready.clear_ready(),
                Received::Unmounted => return Ok(()),
            }
        }
    }

    /// As [`Connection::serve`], on the calling thread and until `end` completes. The kernel wakes this thread directly.
    pub(crate) fn serve_blocking(&self, files: &dyn Filesystem, end: impl Future) -> io::Result<()> {
        let (mut buffer, wakeup, mut end) = (self.begin(files)?, Wakeup::new()?, pin!(end));
        let waker = Waker::from(wakeup.clone());
        let (mut context, mut running) = (Context::from_waker(&waker), FuturesUnordered::new());
        while end.as_mut().poll(&mut context).is_pending() {
            if running.poll_next_unpin(&mut context) == Poll::Ready(Some(())) {
                continue;
            }
            wakeup.wait((running.len() < REQUESTS_MAX).then(|| self.as_fd()))?;
            if running.len() < REQUESTS_MAX {
                match self.receive(&mut buffer, files)? {
                    Received::Message(request) => {
                        running.extend(request.map(|request| self.reply(request, files)))
                    }
                    Received::Empty => {}
                    Received::Unmounted => break,
                }
            }
        }
        Ok(())
    }

    /// Asks for the unanswered requests, and returns a buffer for requests.
    fn begin(&self, files: &dyn Filesystem) -> io::Result<Vec<u8>> {
        fcntl_setfl(self, OFlags::NONBLOCK)?;
        // An older kernel refuses this, and so does a connection before its handshake.
        let _: Result<usize, Errno> = rustix::io::write(self, &protocol::resend());
        // Not zeros, so that the pages exist: a page fault in a killed process would fail the request being read.
        Ok(vec![0xff; protocol::request_bytes_max(files.options())])
    }

    fn receive(&self, buffer: &mut [u8], files: &dyn Filesystem) -> io::Result<Received> {
        match rustix::io::read(self, &mut *buffer) {
            Ok(length) => {
                if let Some(id) = protocol::interrupted(&buffer[..length]) {
                    files.interrupt(id);
                }
                Ok(Received::Message(Request::parse(&buffer[..length])))
            }
            Err(Errno::AGAIN) => Ok(Received::Empty),
            // The caller was killed meanwhile.
            Err(Errno::NOENT | Errno::INTR) => Ok(Received::Message(None)),
            Err(Errno::NODEV | Errno::CONNABORTED) => Ok(Received::Unmounted),
            Err(error) => Err(error.into()),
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
