//! Lets a thread sleep until a future wakes it, or a descriptor can be read.

use std::io::{self, Read as _, Write as _};
use std::os::fd::BorrowedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::task::Wake;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;

/// A waker that writes to a socket, so that `poll` can wait for it.
pub(crate) struct Wakeup {
    sender: UnixStream,
    receiver: UnixStream,
}

impl Wakeup {
    pub(crate) fn new() -> io::Result<Arc<Self>> {
        let (sender, receiver) = UnixStream::pair()?;
        sender.set_nonblocking(true)?;
        Ok(Arc::new(Self { sender, receiver }))
    }

    /// Returns at once if the waker was called since the last wait.
    pub(crate) fn wait(&self, or_readable: Option<BorrowedFd<'_>>) -> io::Result<()> {
        let mut watched = vec![PollFd::new(&self.receiver, PollFlags::IN)];
        watched.extend(or_readable.map(|descriptor| PollFd::from_borrowed_fd(descriptor, PollFlags::IN)));
        retry_on_intr(|| poll(&mut watched, None))?;
        if watched[0].revents().is_empty() { Ok(()) } else { (&self.receiver).read(&mut [0; 64]).map(drop) }
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        // A full socket wakes the thread too.
        let _ = (&self.sender).write(&[0]);
    }
}
