//! Faces over unix sockets and TCP: one packet or fragment after another.

use crate::protocol::link::Reassembler;
use crate::protocol::{LpPacket, tlv};
use bytes::BytesMut;
use dockless_runtime::{Clock, Runtime};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;

use super::{Backlog, Batch, LinkEnds};

/// Bytes that one read takes, and one write sends: 8 packets cost one system call.
const BUFFER_BYTES: usize = 64 << 10;

/// Runs the link until one of its ends closes.
pub(super) fn start(
    runtime: &Runtime,
    reader: impl AsyncRead + Send + Unpin + 'static,
    writer: impl AsyncWrite + Send + Unpin + 'static,
    mut link: LinkEnds,
) {
    let clock = runtime.clock.clone();
    runtime.spawn("ndn stream", async move {
        let LinkEnds { incoming, outgoing, backlog } = &mut link;
        tokio::select! {
            () = receive(reader, incoming, &*clock) => {}
            () = send(writer, outgoing, backlog) => {}
        }
    });
}

async fn receive(mut reader: impl AsyncRead + Unpin, incoming: &mpsc::Sender<Batch>, clock: &dyn Clock) {
    // Streams need no fragments, but some programs send them.
    let (mut buffer, mut reassembler) = (BytesMut::new(), Reassembler::default());
    loop {
        buffer.reserve(BUFFER_BYTES);
        let read = tokio::select! {
            read = reader.read_buf(&mut buffer) => read,
            // The face was dropped.
            () = incoming.closed() => return,
        };
        if !read.is_ok_and(|read| read > 0) {
            return;
        }
        let (mut batch, now) = (Batch::new(), clock.monotonic());
        loop {
            match tlv::next_packet(&mut buffer) {
                Ok(Some(packet)) => {
                    let packet = LpPacket::decode(&packet).ok();
                    batch.extend(packet.and_then(|packet| reassembler.receive(now, &(), packet)));
                }
                Ok(None) => break,
                Err(error) => {
                    tracing::debug!(%error, "an NDN connection ends");
                    return;
                }
            }
        }
        if !batch.is_empty() && incoming.send(batch).await.is_err() {
            return;
        }
    }
}

async fn send(mut writer: impl AsyncWrite + Unpin, outgoing: &mut mpsc::Receiver<Batch>, backlog: &Backlog) {
    let mut buffer = Vec::new();
    // Ends when the face was dropped.
    while let Some(batch) = outgoing.recv().await {
        buffer.clear();
        let mut next = Some(batch);
        while let Some(batch) = next {
            batch.iter().for_each(|packet| packet.encode(&mut buffer));
            backlog.remove(&batch);
            next = if buffer.len() < BUFFER_BYTES { outgoing.try_recv().ok() } else { None };
        }
        if writer.write_all(&buffer).await.is_err() {
            return;
        }
    }
    // The other program may be gone.
    let _ = writer.shutdown().await;
}
