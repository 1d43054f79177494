//! Writing: full sockets, replaced error responses, and the slow close.

use std::io;
use std::io::IoSlice;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Stream;
use crate::server::bare_error;
use crate::server::limit::Limit;

/// A reader whose socket was full for this long counts as slow and gets small frames. Longer round trips, up to 0.3 s
/// around the world, are hidden by the socket's buffers.
const SLOW_AFTER: Duration = Duration::from_millis(100);

/// Bytes that are still read and discarded after a response that was sent before the end of the request's body. Closing
/// with unread bytes makes TCP reset the connection, and the client may never see the response. Clients look for it
/// within a few round trips; 64 MiB is more than one second of a gigabit line.
const LINGER_BYTES: u64 = 64 << 20;

/// The same limit as a duration. nginx uses 30 s (`lingering_time`) and 5 s between two reads (`lingering_timeout`).
const LINGER_TIME: Duration = Duration::from_secs(5);

impl<S> Stream<S> {
    /// Called when the socket is full. Fails once it has been full for too long.
    fn socket_full<T>(&mut self, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        self.activity.set_idle(false);
        let (clock, idle) = (&self.clock, self.limits.idle_timeout);
        let (limit, _) = self.full.get_or_insert_with(|| (Limit::new(clock, idle), clock.monotonic()));
        ready!(limit.poll(&self.clock, context));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not read its response")))
    }

    /// Called when the socket has accepted bytes.
    fn socket_took(&mut self) {
        if let Some((_, since)) = self.full.take()
            && self.clock.monotonic().saturating_sub(since) >= SLOW_AFTER
        {
            self.activity.mark_slow();
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream<S> {
    /// Writes the replacement of hyper's error response. Returns the length of hyper's response once all of it is
    /// written.
    fn poll_replacement(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        while let Some((replacement, replaced)) = &mut self.replacement {
            if replacement.is_empty() {
                let replaced = *replaced;
                self.replacement = None;
                return Poll::Ready(Ok(replaced));
            }
            match Pin::new(&mut self.inner).poll_write(context, replacement) {
                Poll::Pending => return self.socket_full(context),
                Poll::Ready(written) => {
                    let written = written?;
                    if written == 0 {
                        return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
                    }
                    replacement.drain(..written);
                }
            }
        }
        Poll::Ready(Ok(0))
    }

    /// Reads and discards what the client still sends, within [`LINGER_BYTES`] and [`LINGER_TIME`].
    fn poll_linger(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let clock = &self.clock;
        let (timer, left) = self.linger.get_or_insert_with(|| (clock.sleep(LINGER_TIME), LINGER_BYTES));
        let mut scratch = [0; 8192];
        // The bound keeps one sender from occupying the thread; the task then goes to the end of the queue.
        for _ in 0..64 {
            let mut buffer = ReadBuf::new(&mut scratch);
            match Pin::new(&mut self.inner).poll_read(context, &mut buffer) {
                Poll::Pending => return timer.as_mut().poll(context),
                Poll::Ready(Err(_)) => return Poll::Ready(()),
                Poll::Ready(Ok(())) => {
                    let read = buffer.filled().len() as u64;
                    *left = left.saturating_sub(read);
                    if read == 0 || *left == 0 {
                        return Poll::Ready(());
                    }
                }
            }
        }
        if timer.as_mut().poll(context).is_pending() {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        this.activity.set_idle(false);
        if this.replacement.is_none() && !this.activity.holds_frames() {
            this.replacement = bare_error::replacement(bytes).map(|replacement| (replacement, bytes.len()));
        }
        if this.replacement.is_some() {
            return this.poll_replacement(context);
        }
        match Pin::new(&mut this.inner).poll_write(context, bytes) {
            Poll::Pending => this.socket_full(context),
            ready => {
                this.socket_took();
                ready
            }
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        this.activity.set_idle(false);
        if this.replacement.is_none() && pieces.len() == 1 && !this.activity.holds_frames() {
            this.replacement =
                bare_error::replacement(&pieces[0]).map(|replacement| (replacement, pieces[0].len()));
        }
        if this.replacement.is_some() {
            return this.poll_replacement(context);
        }
        match Pin::new(&mut this.inner).poll_write_vectored(context, pieces) {
            Poll::Pending => this.socket_full(context),
            ready => {
                this.socket_took();
                ready
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        match Pin::new(&mut this.inner).poll_flush(context) {
            Poll::Pending => this.socket_full(context),
            Poll::Ready(Ok(())) => {
                this.socket_took();
                this.activity.flushed();
                if std::mem::take(&mut this.ends_after_flush) {
                    context.waker().wake_by_ref();
                }
                Poll::Ready(Ok(()))
            }
            failed => failed,
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        this.activity.set_idle(false);
        if this.linger.is_none() {
            match Pin::new(&mut this.inner).poll_shutdown(context) {
                Poll::Pending => return this.socket_full(context),
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Ready(Ok(())) if !this.activity.wants_linger() => return Poll::Ready(Ok(())),
                Poll::Ready(Ok(())) => {}
            }
        }
        this.poll_linger(context).map(Ok)
    }
}
