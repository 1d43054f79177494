//! The state of the exchange of one blob: its pieces, the connections to other nodes, and the chain list. The chain
//! list has the state of the blob's hash after each piece, so that each piece can be verified by itself.
//!
//! A *chain of nodes* is unrelated to the chain list. It is a line of nodes in which each node passes pieces on to the
//! next, and a node's *role* is its part in that line.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dockless_meta::NodeId;
use dockless_oci::{Digest, RepositoryName};
use dockless_pieces::{Chain, Due, Exchange, Message, PieceSet, Role, Status, Survey, Traffic, Urgency};
use dockless_rest::nodes::Transfer;
use dockless_runtime::timeout;
use dockless_store::{Blob, BlobRead, ChainList, READ_BYTES_MAX, VerifiedFile, piece_bytes, piece_length};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, watch};

use super::file::PieceFile;
use super::incoming::{IncomingPiece, PieceReader};

/// The maximum number of messages that wait for a connection. Further messages are dropped, and the connection soon
/// times out.
const COMMANDS_MAX: usize = 1_024;

/// How long a piece waits for a list to verify it with.
const LISTED_WITHIN: Duration = Duration::from_secs(10);

/// A blob that this node exchanges with others.
pub(crate) struct SharedBlob {
    pub(super) digest: Digest,
    pub(super) size: u64,
    /// The repository whose rules decide who may read it.
    pub(super) repository: RepositoryName,
    content: PieceStorage,
    state: Mutex<State>,
    /// The number of bytes that arrived from other nodes, including the bytes of unfinished pieces.
    arrived: Arc<AtomicU64>,
    /// The number of downloads that need the blob.
    downloads: AtomicUsize,
    /// Changes whenever a piece arrives or a connection ends.
    changed: watch::Sender<u64>,
}

/// Where the pieces are.
enum PieceStorage {
    /// The node has the whole blob.
    Stored(Blob),
    /// The node is receiving it from an upstream registry.
    Arriving(Blob),
    /// The node is receiving it from other members.
    Partial(Box<PieceFile>),
}

struct State {
    exchange: Exchange<NodeId>,
    /// Whether other nodes may send pieces.
    receives: bool,
    /// Pieces of an interrupted download that have yet to be verified. They are not requested meanwhile.
    unchecked: PieceSet,
    /// Reads the latest piece that may be passed on while it arrives.
    streamed: Option<PieceReader>,
    /// The list that pieces are verified with. It grows while the first node still receives the blob.
    list: Arc<ChainList>,
    /// Whether a list was replaced by another one, so that pieces may have been accepted by different lists.
    was_list_replaced: bool,
    /// The lists that other nodes sent. The list of the majority is used.
    lists: HashMap<NodeId, Vec<[u8; 32]>>,
    sessions: BTreeMap<NodeId, Session>,
    /// Nodes to which connections are being opened.
    opening: BTreeSet<NodeId>,
    /// Nodes that sent wrong pieces.
    banned: BTreeSet<NodeId>,
    /// The number of bytes received from each node.
    received: BTreeMap<NodeId, u64>,
    /// The number of bytes sent to each node.
    sent: BTreeMap<NodeId, u64>,
}

struct Session {
    commands: mpsc::Sender<Command>,
    /// The number of pieces that were chosen for the node and are not written yet. Each takes an upload slot.
    unwritten: usize,
    /// The number of pieces that were chosen for the node and are not confirmed yet.
    unconfirmed: usize,
    /// The node that opened the connection.
    initiator: NodeId,
    /// This node's role in the chain of nodes, as last sent to the other node.
    sent_role: Role,
    /// How many states of the chain list were sent to the node.
    sent_states: usize,
    /// Whether a `Command::News` is already queued for the connection.
    has_news: bool,
}

impl Session {
    /// Sends the states of the list that the node has not got yet. Returns `false` if the connection has ended.
    fn send_list(&mut self, list: &ChainList) -> bool {
        let first = std::mem::replace(&mut self.sent_states, list.states().len());
        let states = list.states()[first..].to_vec();
        states.is_empty() || self.commands.try_send(Command::Tell(Message::List { first, states })).is_ok()
    }
}

/// A connection that takes part in the exchange, until another connection with the same node replaces it.
pub(super) struct Joined {
    pub(super) node: NodeId,
    pub(super) commands: mpsc::Sender<Command>,
}

/// Where the bytes of a piece come from.
pub(super) enum PieceSource {
    Stored,
    /// The piece is still arriving.
    Streamed(PieceReader),
    /// The piece was to be streamed, and has failed.
    Lost,
}

/// What a connection has to send.
#[derive(Debug)]
pub(super) enum Command {
    Tell(Message),
    /// The updates that are due for the node: see [`SharedBlob::news`].
    News,
    /// A piece.
    Send(usize),
    /// Closes the connection.
    Close,
}

impl SharedBlob {
    /// A blob that this node has.
    pub(super) fn stored(
        seed: u64,
        digest: Digest,
        repository: RepositoryName,
        blob: Blob,
        list: ChainList,
    ) -> Arc<Self> {
        let have = PieceSet::full(list.pieces());
        Self::new(seed, digest, repository, PieceStorage::Stored(blob), have, list)
    }

    /// A blob that this node receives from an upstream registry.
    pub(super) fn arriving(seed: u64, digest: Digest, repository: RepositoryName, blob: Blob) -> Arc<Self> {
        let list = ChainList::partial(blob.size, Vec::new());
        let have = PieceSet::empty(pieces_of(blob.size));
        Self::new(seed, digest, repository, PieceStorage::Arriving(blob), have, list)
    }

    /// A blob that this node begins to receive into a file. The first `length` bytes of the file may have pieces of an
    /// interrupted download.
    pub(super) fn partial(
        seed: u64,
        digest: Digest,
        repository: RepositoryName,
        size: u64,
        file: PieceFile,
        length: u64,
    ) -> Arc<Self> {
        let list = ChainList::partial(size, Vec::new());
        let have = PieceSet::empty(pieces_of(size));
        let blob = Self::new(seed, digest, repository, PieceStorage::Partial(Box::new(file)), have, list);
        let end = |piece: usize| piece as u64 * piece_bytes(size) + piece_length(size, piece);
        let mut state = blob.state();
        state.exchange.set_awaited(false);
        for piece in (0..pieces_of(size)).take_while(|piece| end(*piece) <= length) {
            state.unchecked.insert(piece);
        }
        drop(state);
        blob
    }

    fn new(
        seed: u64,
        digest: Digest,
        repository: RepositoryName,
        content: PieceStorage,
        have: PieceSet,
        list: ChainList,
    ) -> Arc<Self> {
        let size = list.size();
        let state = State {
            unchecked: PieceSet::empty(have.length()),
            exchange: Exchange::new(have, seed),
            receives: matches!(content, PieceStorage::Partial(_)),
            streamed: None,
            list: Arc::new(list),
            was_list_replaced: false,
            lists: HashMap::new(),
            sessions: BTreeMap::new(),
            opening: BTreeSet::new(),
            banned: BTreeSet::new(),
            received: BTreeMap::new(),
            sent: BTreeMap::new(),
        };
        let changed = watch::Sender::new(0);
        let state = Mutex::new(state);
        let arrived = Arc::default();
        let downloads = AtomicUsize::new(0);
        Arc::new(Self { digest, size, repository, content, state, arrived, downloads, changed })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // The state stays usable after a panic, because each change is a single step or affects only one neighbour.
        self.state.lock()
    }

    /// The number of pieces.
    pub(super) fn pieces(&self) -> usize {
        self.state().exchange.have().length()
    }

    /// The number of pieces that are here.
    pub(super) fn held_pieces(&self) -> usize {
        self.state().exchange.have().count()
    }

    /// See [`Exchange::pieces_of_receivers`].
    pub(super) fn pieces_of_receivers(&self) -> usize {
        self.state().exchange.pieces_of_receivers()
    }

    /// Reads or changes the exchange, and sends the resulting updates to the neighbours.
    pub(super) fn review<T>(&self, review: impl FnOnce(&mut Exchange<NodeId>) -> T) -> T {
        let mut state = self.state();
        let result = review(&mut state.exchange);
        state.announce_news();
        result
    }

    /// The number of upload slots that pieces for lagging neighbours occupy.
    pub(super) fn stuck_uploads(&self) -> usize {
        let state = self.state();
        let writing = state.sessions.iter().filter(|(_, session)| session.unwritten > 0);
        writing.filter(|(node, _)| state.exchange.lags(**node)).map(|(_, session)| session.unwritten).sum()
    }

    /// See [`Exchange::has_piece_for`].
    pub(super) fn has_piece_for(&self, node: NodeId) -> bool {
        self.state().exchange.has_piece_for(node)
    }

    /// See [`Exchange::is_offered`].
    pub(super) fn is_offered(&self) -> bool {
        self.state().exchange.is_offered()
    }

    /// Receives a value whenever a piece arrives or a connection ends.
    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Wakes the readers that wait for a change.
    pub(super) fn notify(&self) {
        self.changed.send_modify(|count| *count += 1);
    }

    /// Whether the piece with this offset is here.
    pub(super) fn has(&self, offset: u64) -> bool {
        let piece = usize::try_from(offset / piece_bytes(self.size)).unwrap_or(usize::MAX);
        self.state().exchange.have().contains(piece)
    }

    /// Asks for the piece with this offset before others.
    pub(super) fn want(&self, offset: u64) {
        let piece = usize::try_from(offset / piece_bytes(self.size)).unwrap_or(usize::MAX);
        let mut state = self.state();
        if state.exchange.want(piece) {
            state.announce_news();
        }
    }

    /// Notes that a client waits for the blob.
    pub(super) fn awaited(&self) {
        let mut state = self.state();
        state.exchange.set_awaited(true);
        state.announce_news();
    }

    /// Counts a download that needs the blob.
    pub(super) fn begin_download(&self) {
        self.downloads.fetch_add(1, Ordering::Relaxed);
    }

    /// Ends an unfinished exchange when its last download ends. A finished exchange continues until the other members
    /// have all pieces.
    pub(super) fn end_download(&self) {
        let was_last = self.downloads.fetch_sub(1, Ordering::Relaxed) == 1;
        if was_last && self.is_from_members() && !self.is_complete() {
            self.close();
        }
    }

    /// Whether the pieces come from other members.
    fn is_from_members(&self) -> bool {
        matches!(self.content, PieceStorage::Partial(_))
    }

    /// The counter of the bytes that arrived from other nodes, in any order.
    pub(super) fn arrived_bytes(&self) -> &Arc<AtomicU64> {
        &self.arrived
    }

    pub(super) fn count_received(&self, node: NodeId, bytes: usize) {
        *self.state().received.entry(node).or_default() += bytes as u64;
    }

    pub(super) fn count_sent(&self, node: NodeId, bytes: usize) {
        *self.state().sent.entry(node).or_default() += bytes as u64;
    }

    /// The bytes received from and sent to each node so far, by the name of the node.
    pub(super) fn progress(&self, name: &dyn Fn(&NodeId) -> String) -> Transfer {
        let state = self.state();
        let have = state.exchange.have();
        let held: u64 = have.iter().map(|piece| piece_length(self.size, piece)).sum();
        let named = |nodes: &BTreeMap<NodeId, u64>| -> BTreeMap<String, u64> {
            nodes.iter().map(|(node, bytes)| (name(node), *bytes)).collect()
        };
        Transfer {
            digest: self.digest.clone(),
            repository: self.repository.clone(),
            size: self.size,
            held,
            received: named(&state.received),
            sent: named(&state.sent),
        }
    }

    /// The number of connections.
    pub(super) fn connections(&self) -> usize {
        self.state().sessions.len()
    }

    /// Returns whether the caller should connect to a node: there is no connection, and no other download is opening
    /// one. If this node opened two connections, each end could keep a different one.
    pub(super) fn begin_opening(&self, node: NodeId) -> bool {
        let mut state = self.state();
        !state.sessions.contains_key(&node) && state.opening.insert(node)
    }

    /// Notes that an attempt to connect has ended, with or without success.
    pub(super) fn end_opening(&self, node: &NodeId) {
        self.state().opening.remove(node);
    }

    /// Whether connections are being opened.
    pub(super) fn is_opening(&self) -> bool {
        !self.state().opening.is_empty()
    }

    /// Adds a connection. Returns its queue of commands, and the number of upload slots that a replaced connection
    /// used.
    ///
    /// `None` if the node is banned or has a better connection. The connection whose initiator has the lower id wins,
    /// so that both ends keep the same one.
    pub(super) fn join(
        &self,
        node: NodeId,
        initiator: NodeId,
        is_relay: bool,
    ) -> Option<(Joined, mpsc::Receiver<Command>, usize)> {
        let (commands, received) = mpsc::channel(COMMANDS_MAX);
        let mut state = self.state();
        let has_better = state.sessions.get(&node).is_some_and(|session| session.initiator <= initiator);
        if has_better || state.banned.contains(&node) {
            return None;
        }
        // These sends cannot fail: the queue is new, and its receiver is still here.
        let list = Message::List { first: 0, states: state.list.states().to_vec() };
        let _ = commands.try_send(Command::Tell(list));
        let sent_role = state.exchange.role();
        if sent_role != Role::Unplaced {
            let _ = commands.try_send(Command::Tell(Message::Role(sent_role)));
        }
        let _ = commands.try_send(Command::Tell(Message::Status(state.status())));
        state.exchange.leave(node);
        if is_relay {
            state.exchange.add_relay(node);
        }
        let session = Session {
            commands: commands.clone(),
            unwritten: 0,
            unconfirmed: 0,
            initiator,
            sent_role,
            sent_states: state.list.states().len(),
            has_news: false,
        };
        let replaced = state.sessions.insert(node, session);
        if let Some(replaced) = &replaced {
            // Ignore a failure, because the connection may have ended already.
            let _ = replaced.commands.try_send(Command::Close);
        }
        Some((Joined { node, commands }, received, replaced.map_or(0, |replaced| replaced.unwritten)))
    }

    /// Locks the state to handle a message. Fails if the connection was replaced, because nothing cleans up after such a
    /// connection: a piece that it begins would count as arriving forever.
    fn state_for(&self, joined: &Joined) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.state();
        state.session(joined).ok_or_else(|| io::Error::other("another connection has replaced it"))?;
        Ok(state)
    }

    /// Removes a connection, unless it was replaced; returns the number of upload slots that it used. `ban` excludes the
    /// node from this exchange.
    pub(super) fn leave(&self, joined: &Joined, ban: bool) -> usize {
        let mut state = self.state();
        let node = joined.node;
        let mut unwritten = 0;
        if ban {
            state.banned.insert(node);
        }
        if state.session(joined).is_some() {
            unwritten = state.sessions.remove(&node).map_or(0, |session| session.unwritten);
            state.lists.remove(&node);
            state.exchange.leave(node);
            state.announce_news();
        }
        drop(state);
        self.notify();
        unwritten
    }

    /// Closes all connections.
    pub(super) fn close(&self) {
        for session in self.state().sessions.values() {
            // Ignore a failure, because the connection may have ended already.
            let _ = session.commands.try_send(Command::Close);
        }
    }

    /// Records the status of another node.
    pub(super) fn on_status(&self, joined: &Joined, status: Status) -> io::Result<()> {
        let mut state = self.state_for(joined)?;
        let is_valid = state.exchange.on_status(joined.node, status);
        state.announce_news();
        if is_valid { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
    }

    /// The updates that are due for a node. Changes that accumulate while its connection is busy become one message.
    pub(super) fn news(&self, joined: &Joined) -> Vec<Message> {
        let mut state = self.state();
        let role = state.exchange.role();
        let Some(session) = state.session(joined) else { return Vec::new() };
        let mut messages = Vec::new();
        if session.sent_role != role {
            session.sent_role = role;
            messages.push(Message::Role(role));
        }
        session.has_news = false;
        let Due { status, asks, skip, .. } = state.exchange.take_due(joined.node);
        if let Some(place) = skip {
            messages.push(Message::Skip(place));
        }
        if status {
            messages.push(Message::Status(state.status()));
        }
        if asks {
            messages.push(Message::Asks(state.exchange.asks(joined.node)));
        }
        messages
    }

    /// Records the role of another node in the chain of nodes.
    pub(super) fn on_role(&self, joined: &Joined, role: Role) -> io::Result<()> {
        let mut state = self.state_for(joined)?;
        state.exchange.on_role(joined.node, role);
        state.announce_news();
        Ok(())
    }

    /// See [`Exchange::follow`].
    pub(super) fn follow(&self, now: Duration, chain: &Chain<NodeId>) {
        let mut state = self.state();
        let State { exchange, opening, .. } = &mut *state;
        opening.iter().for_each(|node| exchange.extend_wait_for(now, *node));
        exchange.follow(now, chain);
        state.announce_news();
    }

    /// See [`Exchange::survey`].
    pub(super) fn survey(&self, survey: &mut Survey<NodeId>) {
        self.state().exchange.survey(piece_bytes(self.size), survey);
    }

    /// Records which pieces another node asks this node for. If that node has not sent a status yet, the request has no
    /// effect.
    pub(super) fn on_request(&self, joined: &Joined, pieces: PieceSet) -> io::Result<()> {
        self.state_for(joined)?.exchange.on_request(joined.node, pieces);
        Ok(())
    }

    /// Asks all other nodes for all missing pieces, because some nodes do not send what they are asked for.
    pub(super) fn ask_all(&self) {
        let mut state = self.state();
        state.exchange.ask_all();
        state.announce_news();
    }

    /// Whether this node has all pieces.
    pub(super) fn is_complete(&self) -> bool {
        self.state().exchange.is_complete()
    }

    /// Records a part of the chain list of another node. The list that agrees with most others is used, so that a
    /// single malicious node cannot make this one reject correct pieces.
    pub(super) fn on_list(&self, joined: &Joined, first: usize, states: Vec<[u8; 32]>) -> io::Result<()> {
        let mut state = self.state_for(joined)?;
        let node = joined.node;
        if !state.receives {
            return Ok(());
        }
        let list = state.lists.entry(node).or_default();
        if first > list.len() {
            return Ok(());
        }
        list.truncate(first);
        list.extend(states);
        // Two lists agree if one is the beginning of the other.
        let votes = |candidate: &[[u8; 32]]| {
            let lists = state.lists.values();
            lists.filter(|list| list.starts_with(candidate) || candidate.starts_with(list)).count()
        };
        let best = state.lists.values().max_by_key(|list| (votes(list), list.len())).cloned();
        let current = state.list.states();
        if let Some(best) = best
            && (votes(&best), best.len()) > (votes(current), current.len())
        {
            let unchanged = if best.starts_with(current) { current.len() } else { 0 };
            state.was_list_replaced |= unchanged < current.len();
            state.list = Arc::new(ChainList::partial(self.size, best));
            // Broadcast only a first or replaced list; states that only extend the list are sent with the next piece.
            // Otherwise every node would tell every other node of each new state.
            if unchanged == 0 {
                state.sessions.values_mut().for_each(|session| session.sent_states = 0);
                state.broadcast_list();
            }
            drop(state);
            self.notify();
        }
        Ok(())
    }

    /// Records the next piece from the upstream registry. `hash` is the hash state after the piece; `None` for the last
    /// piece.
    pub(super) fn on_upstream_piece(&self, piece: usize, hash: Option<[u8; 32]>) {
        let mut state = self.state();
        if let Some(hash) = hash {
            let states = [state.list.states(), &[hash]].concat();
            state.list = Arc::new(ChainList::partial(self.size, states));
            state.broadcast_list();
        }
        state.exchange.arrived(piece);
    }

    /// See [`Exchange::add_to`].
    pub(super) fn add_to(&self, traffic: &mut Traffic<NodeId>) {
        self.state().exchange.add_to(traffic);
    }

    /// See [`Exchange::urgency`].
    pub(super) fn urgency(&self, now: Duration, traffic: &Traffic<NodeId>) -> Option<Urgency> {
        self.state().exchange.urgency(now, traffic)
    }

    /// Chooses a piece to send and passes it to its connection. Returns `false` if there is none.
    pub(super) fn send_next(&self) -> bool {
        let State { exchange, sessions, list, .. } = &mut *self.state();
        while let Some((node, piece)) = exchange.choose() {
            if let Some(session) = sessions.get_mut(&node)
                && session.send_list(list)
                && session.commands.try_send(Command::Send(piece)).is_ok()
            {
                session.unwritten += 1;
                session.unconfirmed += 1;
                return true;
            }
            exchange.leave(node);
        }
        false
    }

    /// Notes that a piece was written to the connection, or given up. Returns `false` if the connection had no
    /// unwritten piece.
    pub(super) fn written(&self, joined: &Joined) -> bool {
        let mut state = self.state();
        let Some(session) = state.session(joined).filter(|session| session.unwritten > 0) else {
            return false;
        };
        session.unwritten -= 1;
        state.exchange.written(joined.node);
        true
    }

    /// Whether a node has yet to confirm a piece.
    pub(super) fn awaits(&self, node: NodeId) -> bool {
        self.state().sessions.get(&node).is_some_and(|session| session.unconfirmed > 0)
    }

    /// Notes that a node has confirmed a piece, or does not want it.
    pub(super) fn confirmed(&self, joined: &Joined, piece: usize) {
        let mut state = self.state();
        if let Some(session) = state.session(joined) {
            session.unconfirmed = session.unconfirmed.saturating_sub(1);
            state.exchange.confirmed(joined.node, piece);
        }
    }

    /// Notes that a node does not want a piece.
    pub(super) fn declined(&self, joined: &Joined) -> io::Result<()> {
        self.state_for(joined)?.exchange.declined(joined.node);
        Ok(())
    }

    /// Notes that a node begins to send a piece. `None` if the piece is not wanted.
    pub(super) fn begun(&self, joined: &Joined, piece: usize) -> io::Result<Option<IncomingPiece>> {
        let mut state = self.state_for(joined)?;
        if !state.exchange.begun(joined.node, piece) {
            return Ok(None);
        }
        let incoming = IncomingPiece::new(piece, self.length_of(piece));
        state.streamed = state.exchange.streamed().map(|_| incoming.reader());
        state.announce_news();
        Ok(Some(incoming))
    }

    /// Whether a piece may be passed on while it arrives.
    pub(super) fn is_streaming(&self) -> bool {
        self.state().exchange.streamed().is_some()
    }

    /// Where the bytes of a piece that was chosen for sending come from.
    pub(super) fn source_of(&self, piece: usize) -> PieceSource {
        let state = self.state();
        if state.exchange.have().contains(piece) {
            return PieceSource::Stored;
        }
        match &state.streamed {
            Some(reader) if reader.piece == piece => PieceSource::Streamed(reader.clone()),
            _ => PieceSource::Lost,
        }
    }

    /// Notes that a piece was not received, so that it is missing again.
    pub(super) fn failed(&self, joined: &Joined, piece: usize) {
        // Skip a replaced connection, because its pieces were marked as missing when it was replaced.
        if let Ok(mut state) = self.state_for(joined) {
            state.exchange.failed(piece);
            state.announce_news();
        }
    }

    /// Verifies and stores a received piece. Returns `false` if the piece is wrong. If no list covers the piece in
    /// time, it is dropped and must be sent again.
    pub(super) async fn arrived(
        self: &Arc<Self>,
        joined: &Joined,
        incoming: IncomingPiece,
    ) -> io::Result<bool> {
        let piece = incoming.piece;
        let PieceStorage::Partial(file) = &self.content else { return Ok(true) };
        let Some(list) = self.list_for(piece, file).await else {
            self.failed(joined, piece);
            return Ok(true);
        };
        // The job keeps the exchange alive, so that no later exchange opens the file before the piece is written.
        let blob = self.clone();
        let store = move || match &blob.content {
            PieceStorage::Partial(file) if list.accepts_parts(&blob.digest, piece, incoming.blocks()) => {
                let blocks = incoming.blocks().to_vec();
                // The next node need not wait for the write.
                incoming.verified();
                file.write(piece, &blocks).map(|()| true)
            }
            _ => Ok(false),
        };
        let is_right = file.runtime().blocking("store a piece", store).await.map_err(io::Error::other)??;
        if is_right {
            self.on_stored(piece, file);
        } else {
            self.failed(joined, piece);
        }
        Ok(is_right)
    }

    /// Waits for a list that covers a piece. Meanwhile nothing more is read from the piece's sender, whose further
    /// pieces could be wrong as well.
    async fn list_for(&self, piece: usize, file: &PieceFile) -> Option<Arc<ChainList>> {
        let mut changes = self.changes();
        let listed = async {
            loop {
                let list = self.state().list.clone();
                if list.covers(piece) {
                    return Some(list);
                }
                changes.changed().await.ok()?;
            }
        };
        timeout(&*file.runtime().clock, LISTED_WITHIN, listed).await.ok()?
    }

    /// Records that a verified piece is in the file, and wakes the readers.
    fn on_stored(&self, piece: usize, file: &PieceFile) {
        let mut state = self.state();
        state.exchange.arrived(piece);
        state.streamed.take_if(|reader| reader.piece == piece);
        state.announce_news();
        if state.exchange.is_complete() {
            file.discard();
        }
        drop(state);
        self.notify();
    }

    /// The number of bytes from the beginning that are here without a gap.
    pub(super) fn held(&self) -> u64 {
        let state = self.state();
        let have = state.exchange.have();
        let first_missing = (0..have.length()).find(|piece| !have.contains(*piece)).unwrap_or(have.length());
        (first_missing as u64 * piece_bytes(self.size)).min(self.size)
    }

    /// The complete file, if one list accepted all pieces and no other program changed the file. These conditions prove
    /// the file's digest. Only the first caller gets the file.
    pub(super) fn whole(&self) -> Option<VerifiedFile> {
        let PieceStorage::Partial(file) = &self.content else { return None };
        if !self.is_complete() {
            return None;
        }
        // Seal the file first, so that no piece that a later list accepts can be written to it.
        let identity = file.seal()?;
        let state = self.state();
        if state.was_list_replaced {
            return None;
        }
        let list = ChainList::new(self.size, state.list.states().to_vec())?;
        Some(VerifiedFile { path: file.path().to_owned(), identity, list })
    }

    /// Reads the pieces that were received.
    pub(super) fn reader(&self) -> Option<Arc<dyn BlobRead>> {
        let PieceStorage::Partial(file) = &self.content else { return None };
        Some(file.reader())
    }

    /// Notes that the store has moved the file.
    pub(super) fn moved(&self) {
        if let PieceStorage::Partial(file) = &self.content {
            file.mark_moved();
        }
    }

    /// Marks the file for deletion, because no later download needs the pieces.
    pub(super) fn discard(&self) {
        if let PieceStorage::Partial(file) = &self.content {
            file.discard();
        }
    }

    /// Takes over the pieces that an interrupted download has left, as soon as there is a list to verify them with.
    pub(super) async fn recover(&self) -> io::Result<()> {
        let PieceStorage::Partial(file) = &self.content else { return Ok(()) };
        let unchecked: Vec<usize> = self.state().unchecked.iter().collect();
        let mut recovered = 0;
        for piece in unchecked {
            let verified = self.verify_in_file(piece, file).await;
            let mut state = self.state();
            state.unchecked.remove(piece);
            if matches!(verified, Ok(true)) {
                drop(state);
                self.on_stored(piece, file);
                recovered += 1;
                continue;
            }
            if verified.is_err() {
                state.unchecked = PieceSet::empty(state.exchange.have().length());
            }
            state.exchange.notify_all();
            state.announce_news();
            drop(state);
            verified?;
        }
        if recovered > 0 {
            tracing::info!(digest = %self.digest, pieces = recovered, "resuming an interrupted download with its verified pieces");
        }
        Ok(())
    }

    /// Whether the file has the right bytes of a piece.
    async fn verify_in_file(&self, piece: usize, file: &PieceFile) -> io::Result<bool> {
        let list = self.list_for(piece, file).await.ok_or(io::ErrorKind::TimedOut)?;
        let bytes = file.read(piece as u64 * piece_bytes(self.size), self.length_of(piece)).await?;
        let digest = self.digest.clone();
        let verify = move || list.accepts(&digest, piece, &bytes);
        file.runtime().blocking("verify an old piece", verify).await.map_err(io::Error::other)
    }

    pub(super) fn length_of(&self, piece: usize) -> usize {
        usize::try_from(piece_length(self.size, piece)).unwrap_or(usize::MAX)
    }

    /// Up to `max` bytes from `offset`, which must be in a piece that is here.
    pub(super) async fn read(&self, offset: u64, max: usize) -> io::Result<Bytes> {
        let piece_size = piece_bytes(self.size);
        let piece_end = (offset / piece_size + 1).saturating_mul(piece_size).min(self.size);
        let length = usize::try_from(piece_end - offset).unwrap_or(usize::MAX).min(max).min(READ_BYTES_MAX);
        let blob = match &self.content {
            PieceStorage::Partial(file) => Blob::new(self.size, file.reader()),
            PieceStorage::Stored(blob) | PieceStorage::Arriving(blob) => blob.clone(),
        };
        match blob.try_read(offset, length) {
            Some(bytes) => bytes.map_err(io::Error::other),
            None => blob.read(offset, length).await.map_err(io::Error::other),
        }
    }
}

impl State {
    /// The connection with a node, unless it was replaced.
    fn session(&mut self, joined: &Joined) -> Option<&mut Session> {
        self.sessions.get_mut(&joined.node).filter(|session| session.commands.same_channel(&joined.commands))
    }

    fn status(&self) -> Status {
        let status = self.exchange.status();
        let mut lacks =
            if self.receives { status.lacks } else { PieceSet::empty(self.exchange.have().length()) };
        self.unchecked.iter().for_each(|piece| _ = lacks.remove(piece));
        Status { lacks, ..status }
    }

    /// Wakes the connection of each node for which an update is due.
    fn announce_news(&mut self) {
        for node in self.exchange.due() {
            if let Some(session) = self.sessions.get_mut(&node).filter(|session| !session.has_news) {
                // A connection that has ended is removed by its task.
                session.has_news = session.commands.try_send(Command::News).is_ok();
            }
        }
    }

    fn broadcast_list(&mut self) {
        // A connection that has ended is removed by its task.
        self.sessions.values_mut().for_each(|session| _ = session.send_list(&self.list));
    }
}

/// The number of pieces of a blob.
fn pieces_of(size: u64) -> usize {
    usize::try_from(size.div_ceil(piece_bytes(size))).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use dockless_runtime::simulation::Simulation;

    use super::*;

    const PIECES: usize = 16;

    /// A blob whose first half is here.
    fn half_a_blob() -> Arc<SharedBlob> {
        let simulation = Simulation::new(1);
        let runtime = simulation.runtime();
        let digest = Digest::sha256(b"blob");
        let size = PIECES as u64 * piece_bytes(1);
        let file = simulation.block_on(PieceFile::open(&runtime, PathBuf::from("pieces"), &digest, size));
        let name = RepositoryName::parse("you/app").unwrap();
        let (file, length) = file.unwrap();
        let blob = SharedBlob::partial(1, digest, name, size, file, length);
        (0..PIECES / 2).for_each(|piece| blob.on_upstream_piece(piece, None));
        blob
    }

    #[test]
    fn a_replaced_connection_returns_its_upload_slots() {
        let blob = half_a_blob();
        let node = NodeId([5; 32]);
        let status = Status { lacks: PieceSet::full(PIECES), inbound: 0, next: 0 };
        let (old, _waiting, _) = blob.join(node, NodeId([5; 32]), false).unwrap();
        blob.on_status(&old, status).unwrap();
        blob.on_request(&old, PieceSet::full(PIECES)).unwrap();
        assert!(blob.send_next());
        assert!(blob.join(node, NodeId([6; 32]), false).is_none(), "the lower id decides");
        let (_new, _waiting, replaced) = blob.join(node, NodeId([4; 32]), false).unwrap();
        assert_eq!(replaced, 1);
        assert!(!blob.written(&old) && blob.leave(&old, false) == 0, "it has none any more");
    }

    #[test]
    fn late_messages_of_a_replaced_connection_change_nothing() {
        let blob = half_a_blob();
        let node = NodeId([5; 32]);
        let piece = PIECES - 1;
        let (old, _waiting, _) = blob.join(node, node, false).unwrap();
        let (new, _waiting, _) = blob.join(node, NodeId([4; 32]), false).unwrap();
        let status = Status { lacks: PieceSet::full(PIECES), inbound: 0, next: 0 };
        assert!(blob.on_status(&old, status).is_err());
        assert!(blob.on_request(&old, PieceSet::full(PIECES)).is_err() && !blob.send_next());
        assert!(blob.begun(&old, piece).is_err());
        assert!(blob.begun(&new, piece).unwrap().is_some(), "the piece does not count as arriving");
        blob.failed(&old, piece);
        blob.leave(&old, false);
        assert_eq!(blob.state().status().inbound, 1);
    }

    #[test]
    fn several_changes_become_one_message() {
        let blob = half_a_blob();
        let node = NodeId([5; 32]);
        let (joined, mut waiting, _) = blob.join(node, node, false).unwrap();
        while waiting.try_recv().is_ok() {}
        blob.on_status(&joined, Status { lacks: PieceSet::empty(PIECES), inbound: 0, next: 0 }).unwrap();
        (PIECES / 2..PIECES).for_each(|piece| blob.want(piece as u64 * piece_bytes(blob.size)));
        assert!(matches!(waiting.try_recv(), Ok(Command::News)) && waiting.try_recv().is_err());
        let news = blob.news(&joined);
        assert!(matches!(news[..], [Message::Status(_), Message::Asks(_)]), "{news:?}");
        assert!(blob.news(&joined).is_empty());
    }

    #[test]
    fn only_a_single_list_proves_the_digest_of_the_file() {
        let right = vec![[1; 32]; PIECES - 1];
        for lied in [false, true] {
            let blob = half_a_blob();
            let [liar, second, third] =
                [1, 2, 3].map(|id| blob.join(NodeId([id; 32]), NodeId([id; 32]), false).unwrap().0);
            if lied {
                blob.on_list(&liar, 0, vec![[2; 32]; PIECES - 1]).unwrap();
            }
            // The list may grow, as long as its beginning stays the same.
            blob.on_list(&second, 0, right[..3].to_vec()).unwrap();
            blob.on_list(&second, 3, right[3..].to_vec()).unwrap();
            blob.on_list(&third, 0, right.clone()).unwrap();
            assert!(blob.whole().is_none() && blob.held() == blob.size / 2);
            (PIECES / 2..PIECES).for_each(|piece| blob.on_upstream_piece(piece, None));
            assert_eq!(blob.held(), blob.size);
            assert_eq!(blob.whole().map(|file| file.list.states().to_vec()), (!lied).then(|| right.clone()));
        }
    }

    #[test]
    fn a_member_gets_no_piece_before_it_asks() {
        let blob = half_a_blob();
        let node = NodeId([5; 32]);
        let (joined, _waiting, _) = blob.join(node, node, false).unwrap();
        // It is busy, and so gets no pieces of others.
        blob.on_status(&joined, Status { lacks: PieceSet::full(PIECES), inbound: 3, next: 0 }).unwrap();
        assert!(!blob.send_next());
        blob.on_request(&joined, PieceSet::full(PIECES)).unwrap();
        assert!(blob.send_next());
    }

    #[test]
    fn an_exchange_goes_on_until_its_last_download_ends() {
        let blob = half_a_blob();
        let node = NodeId([5; 32]);
        let (_joined, mut waiting, _) = blob.join(node, node, false).unwrap();
        while waiting.try_recv().is_ok() {}
        (0..2).for_each(|_| blob.begin_download());
        blob.end_download();
        assert!(waiting.try_recv().is_err());
        blob.end_download();
        assert!(matches!(waiting.try_recv(), Ok(Command::Close)));
    }

    #[test]
    fn only_one_download_connects_to_a_node() {
        let blob = half_a_blob();
        let node = NodeId([5; 32]);
        assert!(blob.begin_opening(node) && !blob.begin_opening(node) && blob.is_opening());
        let _joined = blob.join(node, node, false);
        blob.end_opening(&node);
        assert!(!blob.begin_opening(node) && !blob.is_opening(), "they are connected");
    }
}
