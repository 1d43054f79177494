//! A plain TCP connection that sends file ranges in place of their placeholders; see [`dockless_common::body::sendfile`].

use std::io::{self, IoSlice};
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use dockless_common::body::blob::ResponseBodyError;
use dockless_common::body::sendfile::{FileRange, SENDFILE_BYTES_MIN, SendfileSlot};
use dockless_runtime::{BoxFuture, tcp};
use dockless_store::{READ_BYTES_MAX, Sent};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;

/// Unsent bytes that the kernel may buffer for a fast reader. Listeners set less, so that stalled readers cost little
/// memory. A fast reader would then be waited for twice per 128 KiB, which costs a third more CPU. More than this gains
/// nothing.
pub(crate) const UNSENT_BYTES_FAST: u32 = 1 << 20;

/// A TCP connection that can send files.
pub(crate) struct SendfileStream {
    socket: TcpStream,
    sendfile: Arc<SendfileSlot>,
    /// The range that is being sent.
    range: Option<FileRange>,
    /// The socket has been full since the range was last checked to be in memory.
    waited: bool,
    /// Whether the reader was fast when last checked.
    fast: bool,
    /// The kernel's limit of unsent bytes before it was raised for a fast reader.
    usual_unsent: u32,
    fallback: Option<Fallback>,
}

/// What is done where `sendfile` cannot be used.
enum Fallback {
    /// The next bytes are being read.
    Read(BoxFuture<'static, Result<Bytes, ResponseBodyError>>),
    /// They are being written.
    Write(Bytes),
    /// The file was replaced while these bytes were sent. They are read again to verify them.
    Verify(BoxFuture<'static, Result<(), ResponseBodyError>>, usize),
}

impl SendfileStream {
    /// Sends over `socket` the ranges that are scheduled in `sendfile`.
    pub(crate) fn new(socket: TcpStream, sendfile: Arc<SendfileSlot>) -> Self {
        Self { socket, sendfile, range: None, waited: false, fast: false, usual_unsent: 0, fallback: None }
    }

    #[cfg(test)]
    pub(crate) fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Refuses writes that cannot be right: other bytes in the middle of a range, or so many before one that they may
    /// be a copy of its placeholder.
    fn check_plain<'a>(&self, mut pieces: impl Iterator<Item = &'a [u8]>) -> io::Result<()> {
        let mut copied = || pieces.any(|bytes| bytes.len() >= SENDFILE_BYTES_MIN);
        if self.range.is_some() || self.sendfile.is_due() && copied() {
            return Err(mismatch());
        }
        Ok(())
    }

    /// Sends the range that a placeholder of `length` bytes stands for, or a part of it.
    fn poll_placeholder(&mut self, context: &mut Context<'_>, length: usize) -> Poll<io::Result<usize>> {
        if self.range.is_none() {
            self.range = self.sendfile.take();
            self.waited = false;
            self.adapt_to_reader();
        }
        let Some(mut range) = self.range.take() else { return Poll::Ready(Err(mismatch())) };
        let sent =
            if range.left == length { self.poll_send(context, &range) } else { Poll::Ready(Err(mismatch())) };
        if let Poll::Ready(Ok(sent)) = sent {
            range.offset += sent as u64;
            range.left -= sent;
        }
        self.range = (range.left > 0).then_some(range);
        sent
    }

    /// Raises the kernel's limit of unsent bytes for a reader that became fast, and restores it for one that no longer
    /// is.
    fn adapt_to_reader(&mut self) {
        let fast = self.range.as_ref().is_some_and(|range| range.read_max == READ_BYTES_MAX);
        if fast == self.fast {
            return;
        }
        self.fast = fast;
        if fast {
            self.usual_unsent = tcp::unsent_limit(&self.socket);
        }
        // 0 means that the socket has no limit. If it refuses the new one, it keeps the old.
        if (1..UNSENT_BYTES_FAST).contains(&self.usual_unsent) {
            let _ = tcp::limit_unsent(&self.socket, if fast { UNSENT_BYTES_FAST } else { self.usual_unsent });
        }
    }

    /// Sends the next bytes of the range.
    fn poll_send(&mut self, context: &mut Context<'_>, range: &FileRange) -> Poll<io::Result<usize>> {
        loop {
            match &mut self.fallback {
                Some(Fallback::Read(read)) => {
                    let read = ready!(read.as_mut().poll(context));
                    self.fallback = None;
                    let mut bytes = read.map_err(cut_short)?;
                    bytes.truncate(range.left);
                    self.fallback = Some(Fallback::Write(bytes));
                }
                Some(Fallback::Write(bytes)) => {
                    let written = ready!(Pin::new(&mut self.socket).poll_write(context, bytes))?;
                    bytes.advance(written);
                    if bytes.is_empty() {
                        self.fallback = None;
                    }
                    return Poll::Ready(Ok(written));
                }
                Some(Fallback::Verify(verified, sent)) => {
                    let verified = ready!(verified.as_mut().poll(context)).map(|()| *sent);
                    self.fallback = None;
                    return Poll::Ready(verified.map_err(cut_short));
                }
                None => match ready!(self.poll_file(context, range))? {
                    Some(sent) if sent.verified => return Poll::Ready(Ok(sent.bytes)),
                    Some(sent) => self.fallback = Some(verify(range, sent.bytes)),
                    None => self.fallback = Some(read(range)),
                },
            }
        }
    }

    /// Calls `sendfile` once the socket is writable. `None` where the system cannot send this file.
    fn poll_file(&mut self, context: &mut Context<'_>, range: &FileRange) -> Poll<io::Result<Option<Sent>>> {
        let (blob, offset) = (&range.blob.blob, range.offset);
        loop {
            if self.socket.poll_write_ready(context)?.is_pending() {
                self.waited = true;
                return Poll::Pending;
            }
            let left = if self.waited { blob.sendable(offset, range.left) } else { range.left };
            self.waited = false;
            let send = || blob.try_send(self.socket.as_fd(), offset, left);
            match self.socket.try_io(Interest::WRITABLE, send) {
                // `poll_write_ready` now knows that the socket is full.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                done => return Poll::Ready(done),
            }
        }
    }
}

fn read(range: &FileRange) -> Fallback {
    let (blob, offset) = (range.blob.clone(), range.offset);
    let max = range.left.min(range.read_max);
    Fallback::Read(Box::pin(async move { blob.read(offset, max).await }))
}

fn verify(range: &FileRange, sent: usize) -> Fallback {
    let (blob, mut at) = (range.blob.clone(), range.offset);
    let end = at + sent as u64;
    let verified = async move {
        while at < end {
            let left = usize::try_from(end - at).unwrap_or(usize::MAX);
            at += blob.read(at, left).await?.len() as u64;
        }
        Ok(())
    };
    Fallback::Verify(Box::pin(verified), sent)
}

fn cut_short(error: ResponseBodyError) -> io::Error {
    tracing::error!(%error, "cannot complete a response; closing the connection");
    io::Error::other(error)
}

fn mismatch() -> io::Error {
    io::Error::other("unexpected bytes while a file range is due")
}

impl AsyncRead for SendfileStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, buffer)
    }
}

impl AsyncWrite for SendfileStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.sendfile.is_placeholder(bytes) {
            return self.poll_placeholder(context, bytes.len());
        }
        self.check_plain([bytes].into_iter())?;
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let plain = pieces.iter().take_while(|piece| !self.sendfile.is_placeholder(piece)).count();
        let (plain, rest) = pieces.split_at(plain);
        match rest.first() {
            Some(placeholder) if plain.iter().all(|piece| piece.is_empty()) => {
                self.poll_placeholder(context, placeholder.len())
            }
            _ => {
                self.check_plain(plain.iter().map(|piece| &**piece))?;
                Pin::new(&mut self.socket).poll_write_vectored(context, plain)
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.range.is_some() || self.sendfile.is_due() {
            return Poll::Ready(Err(mismatch()));
        }
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
