//! A link is one connection between two members, over which they exchange the pieces of all blobs. The exchange of each
//! blob has its own numbered channel on the link.
//!
//! An image has many layers. A connection for each layer and each neighbour would cost more than exchanging the small
//! layers saves.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dockless_pieces::{BLOCK_BYTES_MAX, Control, HEADER_BYTES, message_length};
use dockless_runtime::{Clock, Shutdown, ShutdownTrigger, shutdown, timeout};
use dockless_transport::PeerStream;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, oneshot};

/// The maximum number of blobs that are exchanged over one link. Further blobs are refused, and sent over HTTP.
const CHANNELS_MAX: usize = 256;

/// The number of messages that a channel buffers while its exchange verifies a piece. They hold up to 1 MiB of data.
/// With a full buffer, the whole link waits.
const RECEIVED_MAX: usize = 16;

/// A member that reads nothing for this long is considered gone.
const WRITTEN_WITHIN: Duration = Duration::from_secs(30);

/// The type of a message, and its payload.
pub(super) type Frame = (u8, Bytes);

/// The state of a shared connection. [`Link::run`] does its I/O.
pub(super) struct Link {
    outgoing: mpsc::Sender<Outgoing>,
    /// For each channel number, the queue to which received messages go.
    channels: Mutex<HashMap<u32, mpsc::Sender<Frame>>>,
    /// The number of the last channel that this node opened.
    opened: AtomicU32,
    close: ShutdownTrigger,
    closing: Shutdown,
}

/// Encoded messages of a channel.
pub(super) struct Outgoing {
    channel: u32,
    bytes: Vec<u8>,
    /// Gets the buffer back once the bytes are written.
    written: Option<oneshot::Sender<Vec<u8>>>,
}

/// Both ends of an exchange on this node.
pub(super) struct Ends {
    pub(super) input: Input,
    pub(super) output: Output,
}

/// The receiving end of an exchange.
pub(super) struct Input(mpsc::Receiver<Frame>);

/// The sending end of an exchange. Dropping it closes the channel.
pub(super) struct Output {
    link: Arc<Link>,
    number: u32,
}

impl Link {
    /// Creates a link, and the queue of messages that [`Link::run`] writes.
    pub(super) fn new() -> (Arc<Self>, mpsc::Receiver<Outgoing>) {
        // Each channel queues at most one write and its `Close`. The last third of the capacity is for the `Close` of
        // refused channels.
        let (outgoing, queue) = mpsc::channel(3 * CHANNELS_MAX);
        let (channels, opened) = Default::default();
        let (close, closing) = shutdown();
        (Arc::new(Self { outgoing, channels, opened, close, closing }), queue)
    }

    /// Whether the connection has ended.
    pub(super) fn is_closed(&self) -> bool {
        self.outgoing.is_closed() || self.closing.is_requested()
    }

    /// Ends the connection.
    pub(super) fn close(&self) {
        self.close.trigger();
    }

    /// A new channel; `None` if there are too many. Only the member that connected opens channels.
    pub(super) fn open(self: &Arc<Self>) -> Option<Ends> {
        self.add(self.opened.fetch_add(1, Ordering::Relaxed).wrapping_add(1))
    }

    fn add(self: &Arc<Self>, number: u32) -> Option<Ends> {
        let mut channels = self.channels.lock();
        if channels.len() == CHANNELS_MAX || channels.contains_key(&number) || self.is_closed() {
            return None;
        }
        let (sender, received) = mpsc::channel(RECEIVED_MAX);
        channels.insert(number, sender);
        Some(Ends { input: Input(received), output: Output { link: self.clone(), number } })
    }

    fn send_close(&self, channel: u32) {
        // A full queue means that the other end does not read; the connection then ends by a timeout.
        let _ = self.outgoing.try_send(Outgoing { channel, bytes: Control::Close.encode(), written: None });
    }

    /// Reads and writes until the connection ends, or has had no channel for `idle`. `on_open` gets each channel that the
    /// other member opens, with the line that names the blob.
    pub(super) async fn run(
        self: Arc<Self>,
        stream: PeerStream,
        queue: mpsc::Receiver<Outgoing>,
        clock: &dyn Clock,
        idle: Duration,
        on_open: impl Fn(String, Ends),
    ) -> io::Result<()> {
        let _guard = CloseOnDrop(&self);
        let (read, write) = tokio::io::split(stream);
        tokio::select! {
            end = self.receive(read, on_open) => end,
            end = self.transmit(write, queue, clock, idle) => end,
            () = self.closing.requested() => Ok(()),
        }
    }

    async fn receive(
        self: &Arc<Self>,
        mut read: ReadHalf<PeerStream>,
        on_open: impl Fn(String, Ends),
    ) -> io::Result<()> {
        // A `Channel` message selects the channel to which the following messages belong.
        let mut current_channel = 0;
        loop {
            let (kind, rest) = read_frame(&mut read).await?;
            match Control::decode(kind, &rest).map_err(io::Error::other)? {
                Some(Control::Channel(number)) => current_channel = number,
                Some(Control::Open(line)) => match self.add(current_channel) {
                    Some(channel) => on_open(line, channel),
                    None => self.send_close(current_channel),
                },
                Some(Control::Close) => _ = self.channels.lock().remove(&current_channel),
                Some(Control::Accept { .. }) | None => {
                    let channel = self.channels.lock().get(&current_channel).cloned();
                    // Drop a message for an unknown channel: it may have been in flight when the channel was closed
                    // here.
                    if let Some(channel) = channel {
                        let _ = channel.send((kind, rest)).await;
                    }
                }
            }
        }
    }

    async fn transmit(
        &self,
        mut write: WriteHalf<PeerStream>,
        mut queue: mpsc::Receiver<Outgoing>,
        clock: &dyn Clock,
        idle: Duration,
    ) -> io::Result<()> {
        let mut bytes = Vec::new();
        let mut batch = Vec::new();
        loop {
            let mut next = match timeout(clock, idle, queue.recv()).await {
                Ok(next) => next,
                Err(_) if self.channels.lock().is_empty() => return write.shutdown().await,
                Err(_) => continue,
            };
            // Batch the queued messages, so that small messages of several channels share a packet.
            while let Some(outgoing) = next {
                bytes.extend_from_slice(&Control::Channel(outgoing.channel).encode());
                bytes.extend_from_slice(&outgoing.bytes);
                batch.push(outgoing);
                next = if bytes.len() < BLOCK_BYTES_MAX / 2 { queue.try_recv().ok() } else { None };
            }
            let written = async {
                write.write_all(&bytes).await?;
                write.flush().await
            };
            timeout(clock, WRITTEN_WITHIN, written).await.map_err(|_| ErrorKind::TimedOut)??;
            bytes.clear();
            // Shrink the buffer, because a message with a list of piece hashes can be large.
            bytes.shrink_to(2 * BLOCK_BYTES_MAX);
            for Outgoing { bytes, written, .. } in batch.drain(..) {
                // Give the buffer back. Ignore a failure, because the exchange may have ended meanwhile.
                let _ = written.map(|written| written.send(bytes));
            }
        }
    }
}

/// Ends all channels of a link, also if its task is cancelled.
struct CloseOnDrop<'a>(&'a Link);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.close();
        self.0.channels.lock().clear();
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        if self.link.channels.lock().remove(&self.number).is_some() {
            self.link.send_close(self.number);
        }
    }
}

impl Input {
    /// The next message.
    pub(super) async fn next(&mut self) -> io::Result<Frame> {
        Ok(self.0.recv().await.ok_or(ErrorKind::UnexpectedEof)?)
    }
}

impl Output {
    /// Writes whole messages, and empties `bytes`. Returns only when the operating system has accepted the bytes, so
    /// that the caller does not choose the next piece long before it can be sent.
    pub(super) async fn write(&mut self, bytes: &mut Vec<u8>) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        let (written, buffer) = oneshot::channel();
        let outgoing =
            Outgoing { channel: self.number, bytes: std::mem::take(bytes), written: Some(written) };
        self.link.outgoing.send(outgoing).await.map_err(|_| ErrorKind::BrokenPipe)?;
        *bytes = buffer.await.map_err(|_| ErrorKind::BrokenPipe)?;
        bytes.clear();
        // Shrink the buffer, because a message with a list of piece hashes can be large.
        bytes.shrink_to(BLOCK_BYTES_MAX);
        Ok(())
    }
}

async fn read_frame(read: &mut ReadHalf<PeerStream>) -> io::Result<Frame> {
    let mut header = [0; HEADER_BYTES];
    read.read_exact(&mut header).await?;
    let length = message_length(header).map_err(io::Error::other)?;
    let mut rest = Vec::with_capacity(length);
    let mut read = read.take(length as u64);
    while rest.len() < length {
        if read.read_buf(&mut rest).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
    Ok((header[0], rest.into()))
}

#[cfg(test)]
mod tests {
    use dockless_pieces::Message;
    use dockless_runtime::Runtime;
    use dockless_runtime::simulation::Simulation;

    use super::*;

    const IDLE: Duration = Duration::from_secs(30);

    type Opened = mpsc::Receiver<(String, Ends)>;

    /// A link, and the channels that its other end is asked for.
    fn connected(runtime: &Runtime) -> (Arc<Link>, Opened) {
        let (near, far) = tokio::io::duplex(1 << 10);
        let (accepted, opened) = mpsc::channel(2 * CHANNELS_MAX);
        let [link, _] = [near, far].map(|stream| {
            let (link, queue) = Link::new();
            let running = link.clone();
            let clock = runtime.clock.clone();
            let accepted = accepted.clone();
            runtime.spawn("link", async move {
                let on_open = |line, channel| assert!(accepted.try_send((line, channel)).is_ok());
                let _ = running.run(Box::new(stream), queue, &*clock, IDLE, on_open).await;
            });
            link
        });
        (link, opened)
    }

    async fn open(link: &Arc<Link>, line: &str) -> Ends {
        let Ends { input, mut output } = link.open().unwrap();
        output.write(&mut Control::Open(line.to_owned()).encode()).await.unwrap();
        Ends { input, output }
    }

    #[test]
    fn channels_keep_their_messages_apart_and_end_alone() {
        let simulation = Simulation::new(1);
        let runtime = simulation.runtime();
        simulation.block_on(async {
            let (link, mut opened) = connected(&runtime);
            let mut one = open(&link, "one").await;
            let mut two = open(&link, "two").await;
            let (first, mut far_one) = opened.recv().await.unwrap();
            let (second, mut far_two) = opened.recv().await.unwrap();
            assert_eq!([first, second], ["one", "two"]);
            let block = |byte| Bytes::from(vec![byte; 5_000]);
            two.output.write(&mut Message::Block(block(2)).encode().to_vec()).await.unwrap();
            one.output.write(&mut Message::Block(block(1)).encode().to_vec()).await.unwrap();
            drop(one);
            assert_eq!(far_one.input.next().await.unwrap(), (3, block(1)));
            assert!(far_one.input.next().await.is_err());
            far_one.output.write(&mut Message::Block(block(3)).encode().to_vec()).await.unwrap();
            far_two.output.write(&mut Message::Stop.encode().to_vec()).await.unwrap();
            assert_eq!(far_two.input.next().await.unwrap(), (3, block(2)));
            assert_eq!(two.input.next().await.unwrap(), (5, Bytes::new()));
            link.close();
            assert!(two.input.next().await.is_err() && far_two.input.next().await.is_err());
        });
    }

    #[test]
    fn a_link_ends_when_it_has_had_no_channel_for_a_while() {
        let simulation = Simulation::new(1);
        let runtime = simulation.runtime();
        simulation.block_on(async {
            let (link, _opened) = connected(&runtime);
            let channel = open(&link, "one").await;
            runtime.clock.sleep(3 * IDLE + IDLE / 2).await;
            assert!(!link.is_closed());
            let others: Vec<_> = std::iter::from_fn(|| link.open()).collect();
            assert_eq!(others.len(), CHANNELS_MAX - 1);
            drop((channel, others));
            runtime.clock.sleep(2 * IDLE).await;
            assert!(link.is_closed() && link.open().is_none());
        });
    }
}
