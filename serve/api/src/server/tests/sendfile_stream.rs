//! Placeholders mixed with other bytes, with a socket and a blob whose behaviour is scripted.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::sync::{Arc, Mutex};

use bytes::{Buf as _, Bytes};
use dockless_common::body::blob::ServedBlob;
use dockless_common::body::sendfile::{
    FileRange, Placeholder, SENDFILE_BYTES_MAX, SENDFILE_BYTES_MIN, SendfileSlot,
};
use dockless_oci::Digest;
use dockless_runtime::async_trait;
use dockless_store::{Blob, BlobRead, READ_BYTES_FIRST, READ_BYTES_MAX, Sent, StoreError};
use tokio::io::{AsyncReadExt as _, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

use super::fixture::RunningServer;
use crate::Settings;
use crate::server::sendfile_stream::{SendfileStream, UNSENT_BYTES_FAST};

/// The result of one call to `try_send`.
enum Step {
    /// Sends this many bytes.
    Send(usize),
    /// Sends this many bytes and reports that the file has changed.
    Doubt(usize),
    /// Nothing is sent, because the bytes are not in memory.
    Miss,
    /// Fails.
    Fail(ErrorKind),
}

/// Bytes without zeros that differ from their neighbours.
fn content(offset: u64, length: usize) -> Vec<u8> {
    (offset..offset + length as u64).map(|at| u8::try_from(at % 251 + 1).unwrap()).collect()
}

/// A blob that is sent in these steps, and completely after the last one.
struct Scripted {
    steps: Mutex<VecDeque<Step>>,
    damaged: bool,
}

#[async_trait]
impl BlobRead for Scripted {
    fn try_read(&self, _offset: u64, _max: usize) -> Option<Result<Bytes, StoreError>> {
        None
    }

    fn try_send(&self, socket: BorrowedFd<'_>, offset: u64, max: usize) -> io::Result<Option<Sent>> {
        let step = self.steps.lock().unwrap().pop_front().unwrap_or(Step::Send(max));
        let (most, verified) = match step {
            Step::Send(bytes) => (bytes, true),
            Step::Doubt(bytes) => (bytes, false),
            Step::Miss => return Ok(None),
            Step::Fail(kind) => return Err(kind.into()),
        };
        let bytes = rustix::io::write(socket, &content(offset, most.min(max)))?;
        Ok(Some(Sent { bytes, verified }))
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        if self.damaged {
            return Err(StoreError::Damaged(Digest::sha256(b"")));
        }
        Ok(content(offset, max).into())
    }
}

/// A stream with scheduled ranges, and its other end.
struct Wire {
    server: RunningServer,
    stream: SendfileStream,
    sendfile: Arc<SendfileSlot>,
    other: TcpStream,
}

impl Wire {
    async fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let other = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (socket, _) = listener.accept().await.unwrap();
        let sendfile = SendfileSlot::new(Placeholder::default());
        let server = RunningServer::plain(Settings::default()).await;
        Self { server, stream: SendfileStream::new(socket, sendfile.clone()), sendfile, other }
    }

    /// Schedules a range that begins at 1000. Returns its placeholder.
    fn schedule(&self, length: usize, steps: impl IntoIterator<Item = Step>, damaged: bool) -> Bytes {
        self.owe_to(30_000, length, steps, damaged)
    }

    /// As [`Wire::schedule`], for a reader with this read size.
    fn owe_to(
        &self,
        read_max: usize,
        length: usize,
        steps: impl IntoIterator<Item = Step>,
        damaged: bool,
    ) -> Bytes {
        let reader = Scripted { steps: Mutex::new(steps.into_iter().collect()), damaged };
        let blob =
            ServedBlob::new(self.server.handler.registry.clone(), Blob::new(1 << 40, Arc::new(reader)));
        self.sendfile.schedule(FileRange { blob, offset: 1000, left: length, read_max }).unwrap()
    }

    async fn write(&mut self, pieces: &[&[u8]]) -> io::Result<usize> {
        let pieces: Vec<_> = pieces.iter().map(|piece| IoSlice::new(piece)).collect();
        poll_fn(|context| Pin::new(&mut self.stream).poll_write_vectored(context, &pieces)).await
    }

    /// Writes everything like hyper and flushes, while the other end reads.
    async fn write_all(&mut self, pieces: Vec<Bytes>) -> (io::Result<()>, Vec<u8>) {
        let mut pieces: VecDeque<_> = pieces.into();
        let (stream, other) = (&mut self.stream, &mut self.other);
        let write = async {
            while !pieces.is_empty() {
                let slices: Vec<_> = pieces.iter().map(|piece| IoSlice::new(piece)).collect();
                let mut written =
                    poll_fn(|context| Pin::new(&mut *stream).poll_write_vectored(context, &slices)).await?;
                assert!(written > 0);
                while written > 0 {
                    let some = written.min(pieces[0].len());
                    pieces[0].advance(some);
                    written -= some;
                    if pieces[0].is_empty() {
                        pieces.pop_front();
                    }
                }
            }
            poll_fn(|context| Pin::new(&mut *stream).poll_flush(context)).await
        };
        let mut read = Vec::new();
        let mut buffer = vec![0; 100_000];
        let written = {
            tokio::pin!(write);
            loop {
                tokio::select! {
                    biased;
                    written = &mut write => break written,
                    some = other.read(&mut buffer) => read.extend_from_slice(&buffer[..some.unwrap()]),
                }
            }
        };
        poll_fn(|context| Pin::new(&mut self.stream).poll_shutdown(context)).await.unwrap();
        self.other.read_to_end(&mut read).await.unwrap();
        (written, read)
    }
}

#[tokio::test]
async fn a_range_is_sent_in_order_whatever_the_socket_accepts() {
    let length = SENDFILE_BYTES_MAX;
    let scripts: Vec<Vec<Step>> = vec![
        vec![],
        vec![Step::Send(1), Step::Send(2), Step::Send(70_000), Step::Send(1)],
        vec![Step::Miss],
        vec![Step::Send(5), Step::Miss, Step::Miss, Step::Send(5), Step::Miss],
        vec![Step::Doubt(40_000), Step::Send(1), Step::Doubt(length)],
    ];
    for (number, script) in scripts.into_iter().enumerate() {
        let mut wire = Wire::new().await;
        let placeholder = wire.schedule(length, script, false);
        let pieces = vec![Bytes::from("head"), Bytes::from("more"), placeholder, Bytes::from("tail")];
        let (written, read) = wire.write_all(pieces).await;
        written.unwrap();
        assert!(read == [b"headmore", &content(1000, length)[..], b"tail"].concat(), "script {number}");
    }
}

#[tokio::test]
async fn consecutive_ranges_and_single_slices_work() {
    let mut wire = Wire::new().await;
    for _ in 0..3 {
        let placeholder = wire.schedule(SENDFILE_BYTES_MIN, [], false);
        assert!(wire.sendfile.is_due());
        let first = poll_fn(|context| Pin::new(&mut wire.stream).poll_write(context, &placeholder)).await;
        let mut read = vec![0; first.unwrap()];
        wire.other.read_exact(&mut read).await.unwrap();
        assert!(read == content(1000, read.len()) && read.len() == SENDFILE_BYTES_MIN);
    }
}

#[tokio::test]
async fn a_range_that_fails_verification_ends_the_response() {
    for script in [vec![Step::Doubt(10)], vec![Step::Send(10), Step::Miss]] {
        let mut wire = Wire::new().await;
        let placeholder = wire.schedule(SENDFILE_BYTES_MIN, script, true);
        let (written, read) = wire.write_all(vec![placeholder]).await;
        assert!(written.unwrap_err().to_string().contains("cannot be completed"));
        assert_eq!(read, content(1000, 10));
    }
    let mut wire = Wire::new().await;
    let placeholder = wire.schedule(SENDFILE_BYTES_MIN, [Step::Fail(ErrorKind::UnexpectedEof)], false);
    let (written, read) = wire.write_all(vec![Bytes::from("head"), placeholder]).await;
    assert_eq!((written.unwrap_err().kind(), read), (ErrorKind::UnexpectedEof, b"head".to_vec()));
}

#[tokio::test]
async fn a_copied_placeholder_is_never_written() {
    let mut wire = Wire::new().await;
    let placeholder = wire.schedule(SENDFILE_BYTES_MIN, [], false);
    let copy = Bytes::from([b"head", &placeholder[..]].concat());
    let (written, read) = wire.write_all(vec![copy]).await;
    assert!(written.is_err() && read.is_empty());
}

#[tokio::test]
async fn unexpected_writes_are_errors() {
    let mut wire = Wire::new().await;
    let placeholder = wire.schedule(SENDFILE_BYTES_MIN, [Step::Send(10)], false);
    assert!(wire.write(&[&placeholder[1..]]).await.is_err(), "the length of the range must match");
    let flushed = poll_fn(|context| Pin::new(&mut wire.stream).poll_flush(context)).await;
    assert!(flushed.is_err(), "a range is still scheduled");
    let (written, read) = wire.write_all(vec![Bytes::from("plain")]).await;
    assert!(written.is_err() && read.is_empty(), "a range was started");

    let mut wire = Wire::new().await;
    let placeholder = wire.schedule(SENDFILE_BYTES_MIN, [Step::Send(10)], false);
    assert_eq!(wire.write(&[&placeholder]).await.unwrap(), 10);
    let (written, read) = wire.write_all(vec![Bytes::from("plain")]).await;
    assert!(written.is_err() && read == content(1000, 10), "the range is incomplete");

    let mut wire = Wire::new().await;
    let placeholder = wire.schedule(SENDFILE_BYTES_MIN, [], false);
    wire.sendfile.take();
    let (written, read) = wire.write_all(vec![placeholder]).await;
    assert!(written.is_err() && read.is_empty(), "no range is scheduled");
}

#[tokio::test]
async fn one_range_is_due_at_a_time_and_none_is_short() {
    let wire = Wire::new().await;
    let range = |left| {
        let reader = Scripted { steps: Mutex::default(), damaged: false };
        let blob =
            ServedBlob::new(wire.server.handler.registry.clone(), Blob::new(1 << 40, Arc::new(reader)));
        FileRange { blob, offset: 0, left, read_max: 1 }
    };
    assert!(wire.sendfile.schedule(range(0)).is_none());
    assert!(wire.sendfile.schedule(range(SENDFILE_BYTES_MIN - 1)).is_none());
    assert!(wire.sendfile.schedule(range(SENDFILE_BYTES_MAX + 1)).is_none());
    assert!(wire.sendfile.schedule(range(SENDFILE_BYTES_MIN)).is_some());
    assert!(wire.sendfile.schedule(range(SENDFILE_BYTES_MIN)).is_none());
}

#[tokio::test]
async fn only_fast_readers_get_a_larger_kernel_buffer() {
    let mut wire = Wire::new().await;
    let usual = 100 << 10;
    dockless_runtime::tcp::limit_unsent(wire.stream.socket(), usual).unwrap();
    for (read_max, unsent) in
        [(READ_BYTES_FIRST, usual), (READ_BYTES_MAX, UNSENT_BYTES_FAST), (READ_BYTES_FIRST, usual)]
    {
        let placeholder = wire.owe_to(read_max, SENDFILE_BYTES_MIN, [], false);
        assert_eq!(wire.write(&[&placeholder]).await.unwrap(), SENDFILE_BYTES_MIN);
        assert_eq!(dockless_runtime::tcp::unsent_limit(wire.stream.socket()), unsent);
        wire.other.read_exact(&mut vec![0; SENDFILE_BYTES_MIN]).await.unwrap();
    }
}
