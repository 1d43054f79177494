//! Reading: time limits for what does not arrive, and clients that are gone.

use std::io;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use dockless_common::connection::activity::WaitsFor;
use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};

use super::Stream;
use crate::server::limit::Limit;

/// A client that half-closed its connection may still wait for the response (`nc -N` and some proxies do), or be gone.
/// If the response has not begun after this time, the client counts as gone.
pub(in crate::server) const GONE_AFTER: Duration = Duration::from_secs(10);

/// The connection preface of HTTP/2 (RFC 9113, section 3.4).
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The protocol, as far as the first bytes show it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DetectedProtocol {
    /// This many bytes of [`HTTP2_PREFACE`] have arrived.
    Preface(usize),
    Http1,
    /// Requests are multiplexed, so only progress on the whole connection counts.
    Http2,
}

/// The protocol once `bytes` have arrived after `seen` bytes of the preface.
fn after_preface(seen: usize, bytes: &[u8]) -> DetectedProtocol {
    let rest = &HTTP2_PREFACE[seen..];
    if bytes.starts_with(rest) {
        DetectedProtocol::Http2
    } else if rest.starts_with(bytes) {
        DetectedProtocol::Preface(seen + bytes.len())
    } else {
        DetectedProtocol::Http1
    }
}

impl<S> Stream<S> {
    /// Whether hyper waits for the next request and nothing else.
    fn is_idle(&self) -> bool {
        self.protocol == DetectedProtocol::Http1
            && self.head.is_none()
            && self.full.is_none()
            && !self.activity.is_active()
    }

    /// Starts the deadline of a request head when its first bytes arrive.
    fn start_head_deadline(&mut self, bytes: &[u8]) {
        let heads = self.activity.heads();
        match self.protocol {
            DetectedProtocol::Http2 => return,
            DetectedProtocol::Preface(seen) => {
                if seen == 0 {
                    self.head = Some((Limit::new(&self.clock, self.limits.header_timeout), heads));
                }
                self.protocol = after_preface(seen, bytes);
                return if self.protocol == DetectedProtocol::Http2 {
                    self.head = None
                };
            }
            DetectedProtocol::Http1 => {}
        }
        // Bytes that arrive during a request are its body, or the next request that hyper has not looked at.
        if !self.activity.is_active() && self.head.as_ref().is_none_or(|(_, began)| *began != heads) {
            self.head = Some((Limit::new(&self.clock, self.limits.header_timeout), heads));
        }
    }

    /// Called when nothing has arrived. Fails once a request head is overdue.
    fn nothing_arrives(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.protocol == DetectedProtocol::Http2 {
            return self.check_progress(context);
        }
        let Some((limit, began)) = &mut self.head else { return Poll::Pending };
        if *began != self.activity.heads() || self.activity.is_active() {
            self.head = None;
            return Poll::Pending;
        }
        ready!(limit.poll(&self.clock, context));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the request head took too long")))
    }

    /// Called at the end of the stream. hyper learns of it at once if it waits for bytes. Otherwise it learns of it
    /// when the request is done or the client counts as gone, and then drops the response.
    fn ended(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.protocol != DetectedProtocol::Http1 {
            return Poll::Ready(Ok(()));
        }
        // A request ends when hyper has its last frame, which may still wait for the socket.
        if self.full.is_some() {
            self.ends_after_flush = true;
            return Poll::Pending;
        }
        if self.activity.take_wants_bytes(context) {
            // hyper reads ahead, so a complete head or body may still be on its way to its reader. That task runs
            // before the next look.
            if mem::replace(&mut self.wanted_more, true) {
                return Poll::Ready(Ok(()));
            }
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.wanted_more = false;
        if self.activity.waits_for() == WaitsFor::Reader {
            self.closed = None;
            return Poll::Pending;
        }
        let closed = self.closed.get_or_insert_with(|| Limit::new(&self.clock, GONE_AFTER));
        closed.poll(&self.clock, context).map(Ok)
    }

    /// Called in HTTP/2 when nothing has arrived, except perhaps answers to pings. Fails once there has been no request
    /// and no progress for too long, as in HTTP/1.1.
    fn check_progress(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let progress = self.activity.progress();
        let after = match self.activity.waits_for() {
            WaitsFor::Server => {
                self.head = None;
                return Poll::Pending;
            }
            WaitsFor::Reader => self.limits.idle_timeout,
            WaitsFor::Request => self.limits.keep_alive_timeout,
        };
        let (limit, began) = self.head.get_or_insert_with(|| (Limit::new(&self.clock, after), progress));
        if *began != progress {
            limit.restart(&self.clock, after);
            *began = progress;
        }
        ready!(limit.poll(&self.clock, context));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the connection made no progress")))
    }
}

impl<S: AsyncRead + Unpin> Stream<S> {
    /// Waits for bytes without consuming them. `false` at the end of the stream.
    pub(crate) async fn readable(&mut self) -> io::Result<bool> {
        if self.ahead.is_empty() {
            let mut first = [0];
            let count = self.read(&mut first).await?;
            self.ahead = Bytes::copy_from_slice(&first[..count]);
        }
        Ok(!self.ahead.is_empty())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Stream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let before = buffer.filled().len();
        let rest = this.ahead.split_off(this.ahead.len().min(buffer.remaining()));
        buffer.put_slice(&mem::replace(&mut this.ahead, rest));
        let read = Pin::new(&mut this.inner).poll_read(context, buffer);
        let arrived = &buffer.filled()[before..];
        if arrived.is_empty() && read.is_pending() {
            let ended = this.nothing_arrives(context);
            this.activity.set_idle(ended.is_pending() && this.is_idle());
            return ended;
        }
        this.activity.set_idle(false);
        if !arrived.is_empty() {
            this.activity.bytes_arrived();
            this.start_head_deadline(arrived);
            // Bytes that were put back are returned at once.
            return Poll::Ready(Ok(()));
        }
        ready!(read)?;
        this.ended(context)
    }
}
