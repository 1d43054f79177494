//! The exchange of a blob with one other member.
//!
//! Both members send pieces of the blob. A piece is sent as a `Begin` message and several blocks. The receiver confirms
//! the piece with `Done`, or declines it with `Cancel`.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dockless_meta::NodeId;
use dockless_pieces::{BLOCK_BYTES_MAX, Control, HEADER_BYTES, Message, Role};
use dockless_runtime::timeout;
use dockless_store::piece_bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::Pieces;
use super::incoming::{IncomingPiece, PieceReader};
use super::link::{Ends, Input, Output};
use super::shared::{Command, Joined, PieceSource, SharedBlob};

/// How long a member may pause in the middle of a piece.
const STALL_MAX: Duration = Duration::from_secs(5);

/// How long this node waits for the next block of a piece that it streams. Its own receiver waits for [`STALL_MAX`].
const STREAM_STALL_MAX: Duration = Duration::from_secs(2);

/// A member is excluded if it sends a piece in more blocks than this, because each takes memory. The largest piece has
/// about 300 blocks of the smallest usual size.
const BLOCKS_MAX: usize = 4_096;

/// How long a member may take to confirm a piece after the last byte was written. The piece may still be in transit
/// during that time.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(60);

/// A member that ignores cancellations is excluded once its cancelled pieces outnumber its wanted pieces by more than
/// this.
///
/// Honest members send some cancelled pieces too, because a whole piece can be on its way before they learn that
/// another member sends it.
const UNWANTED_PIECES_MAX: usize = 4;

/// The maximum size of one write: a block of a piece, together with the messages before it. TLS encrypts 64 KiB at a
/// time.
const SENT_BYTES: usize = BLOCK_BYTES_MAX - HEADER_BYTES - Control::CHANNEL_BYTES;

/// Another member that has agreed to an exchange.
pub(super) struct Neighbour {
    pub(super) ends: Ends,
    /// Whether it has just received the blob itself. It is then asked for pieces before the original sources are.
    pub(super) is_relay: bool,
}

/// One end of a connection.
struct Connection {
    pieces: Arc<Pieces>,
    blob: Arc<SharedBlob>,
    joined: Joined,
    current: Mutex<CurrentPiece>,
    /// When the sending of each unconfirmed piece began.
    sent_at: Mutex<BTreeMap<usize, Duration>>,
}

/// The piece that is being written.
#[derive(Default)]
struct CurrentPiece {
    piece: Option<usize>,
    /// Whether the other member has cancelled the piece, or this node has given it up.
    is_cancelled: bool,
}

/// Why a connection ended.
enum End {
    /// It was closed or lost.
    Closed(io::Error),
    /// The other member sent a wrong piece, or too many cancelled pieces.
    Misbehaved,
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> Self {
        Self::Closed(error)
    }
}

impl SharedBlob {
    /// Exchanges pieces with another member until the connection ends.
    pub(super) async fn exchange_with(
        self: &Arc<Self>,
        pieces: &Arc<Pieces>,
        node: NodeId,
        initiator: NodeId,
        Neighbour { ends: Ends { input, output }, is_relay }: Neighbour,
    ) {
        let Some((joined, commands, freed_slots)) = self.join(node, initiator, is_relay) else { return };
        (0..freed_slots).for_each(|_| pieces.uploads.lock().ended());
        let connection = Connection {
            pieces: pieces.clone(),
            blob: self.clone(),
            joined,
            current: Mutex::default(),
            sent_at: Mutex::default(),
        };
        let end = tokio::select! {
            end = connection.receive(input) => end,
            end = connection.transmit(output, commands) => end.map_err(End::Closed),
        };
        let is_banned = matches!(end, Err(End::Misbehaved));
        if let Err(End::Closed(error)) = &end {
            tracing::debug!(digest = %self.digest, ?node, %error, "the piece exchange with a member ended; continuing without it");
        }
        if is_banned {
            tracing::warn!(digest = %self.digest, ?node, "a member sent corrupt pieces or ignored cancellations; it is excluded from this exchange");
        }
        for _ in 0..self.leave(&connection.joined, is_banned) {
            pieces.uploads.lock().ended();
        }
        pieces.send_more();
    }
}

impl Connection {
    /// Handles the messages of the other member.
    async fn receive(&self, mut input: Input) -> Result<(), End> {
        let pieces = self.blob.pieces();
        let mut arriving: Option<IncomingPiece> = None;
        let mut wanted_bytes = 0;
        let mut unwanted_bytes = 0;
        let mut begun_at = Duration::ZERO;
        loop {
            let message = read_message(&mut input, pieces);
            let limit = match &arriving {
                Some(_) => STALL_MAX,
                None if self.blob.awaits(self.joined.node) => CONFIRMED_WITHIN,
                // Nothing is expected, and the next message may take as long as the whole exchange.
                None => Duration::MAX,
            };
            let message =
                if limit == Duration::MAX { message.await? } else { self.within(limit, message).await? };
            self.pieces.peers.heard(&self.joined.node);
            match message {
                Message::Status(status) => {
                    let both_complete =
                        status.lacks.is_empty() && status.inbound == 0 && self.blob.is_complete();
                    self.blob.on_status(&self.joined, status)?;
                    if both_complete {
                        return Ok(());
                    }
                    self.send_if_wanted();
                }
                Message::List { first, states } => self.blob.on_list(&self.joined, first, states)?,
                Message::Begin(piece) => {
                    if let Some(unfinished) = arriving.take() {
                        self.blob.failed(&self.joined, unfinished.piece);
                    }
                    begun_at = self.now();
                    arriving = self.blob.begun(&self.joined, piece)?;
                    if arriving.is_none() {
                        self.tell(Message::Cancel(piece));
                    } else if self.blob.is_streaming() {
                        self.pieces.send_more();
                    }
                }
                Message::Block(block) => {
                    let Some(incoming) = &mut arriving else {
                        // Blocks of a cancelled piece may be on their way.
                        unwanted_bytes += block.len();
                        if unwanted_bytes > wanted_bytes + self.blob.length_of(0) * UNWANTED_PIECES_MAX {
                            return Err(End::Misbehaved);
                        }
                        continue;
                    };
                    let block_bytes = block.len() as u64;
                    if !incoming.add(block) || incoming.blocks().len() > BLOCKS_MAX {
                        return Err(End::Misbehaved);
                    }
                    self.blob.arrived_bytes().fetch_add(block_bytes, Ordering::Relaxed);
                    self.pieces.arrived.fetch_add(block_bytes, Ordering::Relaxed);
                    if let Some(incoming) = arriving.take_if(|incoming| incoming.is_complete()) {
                        let piece = incoming.piece;
                        let length = self.blob.length_of(piece);
                        self.tell(Message::Done(piece));
                        let now = self.now();
                        let took = now - begun_at;
                        self.pieces.laggards.lock().received(now, self.joined.node, length as u64, took);
                        if !self.blob.arrived(&self.joined, incoming).await? {
                            return Err(End::Misbehaved);
                        }
                        wanted_bytes += length;
                        self.pieces.relayed.insert(self.blob.digest.clone(), now);
                        self.pieces.peers.received_from(&self.joined.node, length as u64);
                        self.blob.count_received(self.joined.node, length);
                        // A node without a place in a chain (a line of nodes that pass pieces on) is on a trial to find
                        // one. Update its place after each piece.
                        let is_in_trial = self.pieces.chain.lock().role() == Role::Unplaced;
                        if is_in_trial {
                            self.pieces.update_chain();
                        }
                        self.pieces.send_more();
                    }
                }
                Message::Stop => {
                    if let Some(unfinished) = arriving.take() {
                        self.blob.failed(&self.joined, unfinished.piece);
                    }
                }
                Message::Cancel(piece) => {
                    self.blob.declined(&self.joined)?;
                    self.sent_at.lock().remove(&piece);
                    let mut current = self.current.lock();
                    if current.piece == Some(piece) {
                        current.is_cancelled = true;
                    } else {
                        // The whole piece was written already, so treat the cancellation as its confirmation.
                        drop(current);
                        self.confirmed(piece);
                    }
                }
                Message::Done(piece) => {
                    let sent_at = self.sent_at.lock().remove(&piece);
                    if let Some(sent_at) = sent_at {
                        let now = self.now();
                        let bytes = self.blob.length_of(piece) as u64;
                        self.pieces.laggards.lock().transferred(bytes, now - sent_at);
                        self.pieces.uploads.lock().confirmed(sent_at, now, bytes);
                        self.pieces.chain.lock().sent(bytes, now - sent_at);
                    }
                    self.confirmed(piece);
                }
                Message::Role(role) => {
                    // A role is the member's part in the chain. Adjust the role if the member was skipped for lagging.
                    let was_skipped = self.pieces.laggards.lock().was_skipped(self.now(), self.joined.node);
                    self.blob.on_role(&self.joined, if was_skipped { role.after_skip() } else { role })?;
                    self.send_if_wanted();
                }
                Message::Skip(place) => self.pieces.on_skip(&self.blob, self.joined.node, place),
                Message::Asks(pieces) => {
                    self.blob.on_request(&self.joined, pieces)?;
                    self.send_if_wanted();
                }
            }
        }
    }

    fn send_if_wanted(&self) {
        if self.blob.has_piece_for(self.joined.node) {
            self.pieces.send_more();
        }
    }

    async fn within<T>(&self, limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        timeout(&*self.pieces.peers.runtime.clock, limit, work).await.map_err(|_| ErrorKind::TimedOut)?
    }

    fn now(&self) -> Duration {
        self.pieces.peers.runtime.clock.monotonic()
    }

    fn tell(&self, message: Message) {
        // A full queue means that the other end does not read; the connection then ends by a timeout.
        let _ = self.joined.commands.try_send(Command::Tell(message));
    }

    /// Notes that the other member has received a piece or does not want it, and starts further uploads.
    fn confirmed(&self, piece: usize) {
        self.blob.confirmed(&self.joined, piece);
        self.pieces.send_more();
    }

    /// Sends messages and pieces.
    async fn transmit(&self, mut output: Output, mut commands: mpsc::Receiver<Command>) -> io::Result<()> {
        let withholds = self.pieces.peers.withholds(&self.joined.node, &self.blob.digest);
        let mut outbox = Outbox { withholds, ..Outbox::default() };
        loop {
            if outbox.pieces.is_empty() {
                let command = commands.recv().await.ok_or(ErrorKind::BrokenPipe)?;
                outbox.enqueue(command)?;
            }
            self.drain_commands(&mut commands, &mut outbox)?;
            if let Some(piece) = outbox.pieces.pop_front() {
                *self.current.lock() = CurrentPiece { piece: Some(piece), is_cancelled: false };
                self.send(piece, &mut output, &mut commands, &mut outbox).await?;
                if self.blob.written(&self.joined) {
                    self.pieces.uploads.lock().ended();
                }
                let ended = std::mem::take(&mut *self.current.lock());
                if ended.is_cancelled {
                    self.blob.confirmed(&self.joined, piece);
                }
                self.pieces.send_more();
            }
            output.write(&mut outbox.bytes).await?;
        }
    }

    /// Moves all queued commands into `outbox`, without blocking.
    fn drain_commands(&self, commands: &mut mpsc::Receiver<Command>, outbox: &mut Outbox) -> io::Result<()> {
        while let Ok(command) = commands.try_recv() {
            outbox.enqueue(command)?;
        }
        // Add the status last, because it is newer than the other messages. Also, the other member ignores a status
        // that lists a piece as missing until that piece was confirmed or cancelled.
        if std::mem::take(&mut outbox.has_news) {
            self.blob.news(&self.joined).iter().for_each(|message| outbox.add(message));
        }
        Ok(())
    }

    /// Writes a piece. Messages are small and urgent, so they are sent between its blocks.
    async fn send(
        &self,
        piece: usize,
        output: &mut Output,
        commands: &mut mpsc::Receiver<Command>,
        outbox: &mut Outbox,
    ) -> io::Result<()> {
        outbox.add(&Message::Begin(piece));
        let begun_at = self.now();
        self.sent_at.lock().insert(piece, begun_at);
        let mut offset = 0;
        let length = self.blob.length_of(piece);
        let start = piece as u64 * piece_bytes(self.blob.size);
        let mut source = self.blob.source_of(piece);
        let block_bytes = match source {
            PieceSource::Streamed(_) => self.pieces.laggards.lock().streamed_block_bytes(),
            PieceSource::Stored | PieceSource::Lost => BLOCK_BYTES_MAX,
        };
        let mut unsent = Bytes::new();
        while offset < length {
            self.pieces.precedence.give_way(&*self.pieces.peers.runtime.clock).await;
            if self.current.lock().is_cancelled {
                outbox.add(&Message::Stop);
                return Ok(());
            }
            if outbox.bytes.len() > SENT_BYTES / 2 {
                output.write(&mut outbox.bytes).await?;
            }
            if unsent.is_empty() {
                let read = match &mut source {
                    PieceSource::Stored => {
                        Some(self.blob.read(start + offset as u64, length - offset).await?)
                    }
                    PieceSource::Streamed(reader) => self.next_streamed(reader, begun_at).await,
                    PieceSource::Lost => None,
                };
                let Some(read) = read else {
                    self.give_up(piece);
                    continue;
                };
                unsent = read;
            }
            let block = unsent.split_to(unsent.len().min(block_bytes).min(SENT_BYTES - outbox.bytes.len()));
            outbox.bytes.extend_from_slice(&Message::block_header(block.len()));
            outbox.bytes.extend_from_slice(&block);
            // Limit the wait, so that a member that does not read cannot keep an upload slot.
            self.within(STALL_MAX, output.write(&mut outbox.bytes)).await?;
            offset += block.len();
            self.blob.count_sent(self.joined.node, block.len());
            self.drain_commands(commands, outbox)?;
        }
        Ok(())
    }

    /// The next block of a piece that is still arriving; `None` if the piece has failed, or is so slow that the other
    /// member would blame this node.
    async fn next_streamed(&self, reader: &mut PieceReader, begun_at: Duration) -> Option<Bytes> {
        let limit = self.pieces.laggards.lock().streaming_limit(self.blob.length_of(reader.piece) as u64);
        let time_left = limit.map_or(Duration::MAX, |limit| (begun_at + limit).saturating_sub(self.now()));
        timeout(&*self.pieces.peers.runtime.clock, time_left.min(STREAM_STALL_MAX), reader.next())
            .await
            .ok()?
    }

    /// Ends the piece that is being streamed as if it was cancelled. It is sent again once it has arrived.
    fn give_up(&self, piece: usize) {
        self.blob.review(|exchange| exchange.stop_streaming(piece));
        self.sent_at.lock().remove(&piece);
        self.current.lock().is_cancelled = true;
    }
}

/// What a connection has to send next.
#[derive(Default)]
struct Outbox {
    /// Encoded messages. They are written together, because each write costs a packet and a wake-up at the other end.
    bytes: Vec<u8>,
    pieces: VecDeque<usize>,
    /// Whether updates, such as a new status, are due for the other member: see [`SharedBlob::news`].
    has_news: bool,
    /// Whether the other end may only send: it gets neither pieces nor the lists of hash states that verify them from
    /// this node.
    withholds: bool,
}

impl Outbox {
    fn enqueue(&mut self, command: Command) -> io::Result<()> {
        match command {
            Command::Tell(Message::List { .. }) if self.withholds => {}
            Command::Send(_) if self.withholds => return Err(ErrorKind::PermissionDenied.into()),
            Command::Tell(message) => self.add(&message),
            Command::News => self.has_news = true,
            Command::Send(piece) => self.pieces.push_back(piece),
            Command::Close => return Err(ErrorKind::ConnectionAborted.into()),
        }
        Ok(())
    }

    fn add(&mut self, message: &Message) {
        self.bytes.extend_from_slice(&message.encode());
    }
}

async fn read_message(input: &mut Input, pieces: usize) -> io::Result<Message> {
    let (kind, rest) = input.next().await?;
    Message::decode(kind, rest, pieces).map_err(io::Error::other)
}
