//! The state of one node in the exchange of a blob: its pieces, its neighbours, and what they must be told.
//!
//! Neighbours are the other nodes in the exchange. A *source* is a node that had the whole blob from the beginning.
//!
//! Nodes that pull together may form a *chain*, in which each node has a *place* and gets all pieces from its *parent*,
//! the node before it. A neighbour *lags* if it is much slower than the others.

mod follow;
mod receive;
mod request;
mod review;
mod send;
mod stream;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;

use self::follow::{BlobOrigin, Supply};
use self::review::Wait;
pub use self::send::Urgency;
#[cfg(test)]
pub(crate) use self::stream::EARLIER_NODES_MIN;
use crate::piece_set::PieceSet;
use crate::place::{Place, Role};
use crate::traffic::{Flow, Room};

/// The maximum number of pieces that a node receives at the same time.
///
/// With a lower limit, a link would stay idle if a message takes as long as several pieces, for example behind a full
/// buffer.
pub const INBOUND_MAX: usize = 16;

/// What a node tells its neighbours about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The pieces that it lacks and does not receive at present.
    pub lacks: PieceSet,
    /// The number of pieces that it receives at present.
    pub inbound: usize,
    /// The piece that a client of the node waits for. If no client waits, this is the blob's number of pieces, which is
    /// no valid index.
    pub next: usize,
}

/// What a neighbour must learn about this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Due {
    /// This node's status: see [`Exchange::status`].
    pub status: bool,
    /// The pieces that the neighbour is asked for: see [`Exchange::asks`].
    pub asks: bool,
    /// This node's role in the chain: see [`Exchange::role`].
    pub role: bool,
    /// The place of a parent that this node has skipped, because it lags.
    pub skip: Option<Place>,
}

/// The exchange of one blob, as one node sees it. `P` identifies other nodes.
///
/// The sender of each piece chooses it. It prefers the pieces that it sent least often, so that a node with the whole
/// blob sends each piece once before it repeats any, and the others spread them. The receiver asks only one neighbour
/// for each piece, because other neighbours would learn too late that the piece is already on its way.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Exchange<P> {
    have: PieceSet,
    /// Whether this node had the whole blob from the beginning.
    is_source: bool,
    /// The pieces that are being received, and from whom.
    arriving: BTreeMap<usize, P>,
    /// The latest piece that may be passed on while it arrives. See [`Exchange::streamed`].
    streamed: Option<usize>,
    neighbours: BTreeMap<P, Neighbour>,
    /// The neighbour that is asked for each piece. `None` means that all neighbours are asked.
    asked: Vec<Option<P>>,
    /// Whether all neighbours are asked for everything until the next piece arrives.
    asks_all: bool,
    /// Whether no neighbour is asked for anything.
    is_paused: bool,
    /// What neighbours must learn.
    due: BTreeMap<P, Due>,
    /// How often each piece was sent.
    sent: Vec<u32>,
    /// A piece that a client needs ahead of the normal order.
    wanted: Option<usize>,
    /// Whether a client waits for the blob.
    is_awaited: bool,
    /// Neighbours that do not count as sources, even if they have the whole blob.
    relays: BTreeSet<P>,
    /// The pieces of other blobs that this node has sent and that are not confirmed.
    unconfirmed_elsewhere: usize,
    /// Since when this exchange has had a piece ready to send without getting its turn.
    ready_since: Option<Duration>,
    /// When each wait began, by its kind, neighbour and piece.
    waits: BTreeMap<(Wait, P, usize), Duration>,
    /// The total number of pieces that the neighbours have got since they joined.
    neighbour_gains: u64,
    blob_origin: BlobOrigin,
    /// The role of this node in the chain.
    role: Role,
    /// The places that other nodes have announced.
    places: BTreeMap<P, Place>,
    /// The nodes that are a [`Role::Origin`]: they get the blob from an upstream registry.
    origins: BTreeSet<P>,
    /// The neighbours that are [`Role::Aside`]: they stay out of the chain.
    aside: BTreeSet<P>,
    /// The receivers for which the link has room, given the transfers of all blobs.
    room: Room,
    /// Whether a neighbour has announced [`Role::NoChain`], which tells all nodes to give up the chain.
    has_no_chain: bool,
    /// Whom this node asks for pieces.
    supply: Supply<P>,
    /// When this node began to wait for a parent.
    awaited_since: Duration,
    /// Whether the next node of the chain has skipped this one. See [`Chain::was_skipped`](crate::Chain::was_skipped).
    was_skipped: bool,
    /// Whether some neighbours lack the latest status.
    has_unsent_status: bool,
    /// When the status was last sent to all neighbours because of `has_unsent_status`.
    status_sent_at: Duration,
    random: Rng,
}

#[derive(Debug)]
struct Neighbour {
    status: Status,
    /// The pieces that it asks this node for. At first there are none, because otherwise all its neighbours would send
    /// the first pieces, which are the whole of a small blob.
    asks: PieceSet,
    /// Whether it had the whole blob from the beginning.
    is_source: bool,
    /// The number of pieces that were sent to it.
    sent: usize,
    /// The number of sent pieces that it has not confirmed.
    unconfirmed: usize,
    /// The number of pieces that were chosen for it and are not written yet.
    unwritten: usize,
    /// Its piece counts in the exchanges of other blobs.
    elsewhere: Flow,
    /// The number of pieces that it did not want.
    declined: usize,
    /// The pieces that are on their way to it. A status that it sent before these transfers began still lists them as
    /// missing.
    on_way: BTreeSet<usize>,
    /// Whether it lags. See [`Exchange::avoid`].
    lags: bool,
    /// The piece for which its client has waited long.
    starved_of: Option<usize>,
}

impl Neighbour {
    /// Its piece counts in this exchange.
    fn flow(&self) -> Flow {
        Flow {
            missing: self.status.lacks.count(),
            inbound: self.status.inbound,
            sent: self.sent,
            unwritten: self.unwritten,
        }
    }

    /// Whether it has a piece or is receiving it.
    fn holds(&self, piece: usize) -> bool {
        !self.status.lacks.contains(piece)
    }
}

impl<P: Copy + Ord> Exchange<P> {
    /// An exchange in which this node has the pieces `have`. `seed` should differ between nodes.
    #[must_use]
    pub fn new(have: PieceSet, seed: u64) -> Self {
        let pieces = have.length();
        Self {
            is_source: have.count() == pieces,
            have,
            arriving: BTreeMap::new(),
            streamed: None,
            neighbours: BTreeMap::new(),
            asked: vec![None; pieces],
            asks_all: false,
            is_paused: false,
            due: BTreeMap::new(),
            sent: vec![0; pieces],
            wanted: None,
            is_awaited: true,
            relays: BTreeSet::new(),
            unconfirmed_elsewhere: 0,
            ready_since: None,
            waits: BTreeMap::new(),
            neighbour_gains: 0,
            blob_origin: BlobOrigin::Neighbours,
            role: Role::Unplaced,
            has_no_chain: false,
            places: BTreeMap::new(),
            origins: BTreeSet::new(),
            aside: BTreeSet::new(),
            room: Room::All,
            supply: Supply::Chosen,
            awaited_since: Duration::ZERO,
            was_skipped: false,
            has_unsent_status: false,
            status_sent_at: Duration::ZERO,
            random: Rng::with_seed(seed),
        }
    }

    /// The pieces that this node has.
    #[must_use]
    pub fn have(&self) -> &PieceSet {
        &self.have
    }

    /// Whether this node has all pieces.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.have.count() == self.have.length()
    }

    /// The total number of pieces that the other receivers have or are receiving. It grows while the exchange makes progress.
    #[must_use]
    pub fn pieces_of_receivers(&self) -> usize {
        let receivers = self.neighbours.values().filter(|neighbour| !neighbour.is_source);
        receivers.map(|neighbour| self.have.length() - neighbour.status.lacks.count()).sum()
    }

    /// The bytes that the other receivers have got from others since they joined, on average.
    #[must_use]
    pub fn received_by_neighbours(&self, piece_bytes: u64) -> u64 {
        let receivers = self.neighbours.values().filter(|neighbour| !neighbour.is_source).count();
        self.neighbour_gains.saturating_mul(piece_bytes) / receivers.max(1) as u64
    }

    /// Whether a neighbour has a piece that this node lacks.
    #[must_use]
    pub fn is_offered(&self) -> bool {
        self.offering().next().is_some()
    }

    /// The neighbours that have pieces which this node lacks. Empty if this node is the only receiver, because a direct
    /// download from them then slows down no other node.
    #[must_use]
    pub fn shared_senders(&self) -> Vec<P> {
        let is_shared = self.neighbours.values().any(|neighbour| !neighbour.status.lacks.is_empty());
        if is_shared { self.offering().collect() } else { Vec::new() }
    }

    fn offering(&self) -> impl Iterator<Item = P> {
        let lacking = || (0..self.have.length()).filter(|piece| !self.have.contains(*piece));
        let has_offer = move |neighbour: &Neighbour| lacking().any(|piece| neighbour.holds(piece));
        self.neighbours.iter().filter(move |(_, neighbour)| has_offer(neighbour)).map(|(node, _)| *node)
    }

    /// The status of this node, which some neighbours must learn: see [`Exchange::due`].
    #[must_use]
    pub fn status(&self) -> Status {
        let mut lacks = PieceSet::full(self.have.length());
        for piece in self.have.iter().chain(self.arriving.keys().copied()) {
            lacks.remove(piece);
        }
        let first_missing = (0..self.have.length()).find(|piece| !self.have.contains(*piece)).unwrap_or(0);
        let next = self.wanted.filter(|piece| !self.have.contains(*piece)).unwrap_or(first_missing);
        let next = if self.is_awaited { next } else { self.have.length() };
        Status { lacks, inbound: self.arriving.len(), next }
    }

    /// Records whether a client waits for the blob, which is assumed at first. If no client waits, neighbours send
    /// other blobs first.
    pub fn set_awaited(&mut self, is_awaited: bool) {
        if self.is_awaited != is_awaited {
            self.is_awaited = is_awaited;
            self.notify_all();
        }
    }

    /// Marks a future neighbour as a relay, which has just received the blob itself.
    ///
    /// A source is asked only as a last resort, because it may have more to send, but a relay is asked like any other
    /// neighbour.
    pub fn add_relay(&mut self, neighbour: P) {
        self.relays.insert(neighbour);
    }

    /// The neighbours that must learn something. Many changes matter only to some neighbours, and telling all of them
    /// would be a notable part of the work.
    pub fn due(&self) -> impl Iterator<Item = P> {
        self.due.keys().copied()
    }

    /// Removes and returns what a neighbour must learn. The caller must then tell the neighbour.
    pub fn take_due(&mut self, neighbour: P) -> Due {
        self.due.remove(&neighbour).unwrap_or_default()
    }

    /// Marks the status as due for all neighbours.
    pub fn notify_all(&mut self) {
        self.has_unsent_status = false;
        for neighbour in self.neighbours.keys() {
            self.due.entry(*neighbour).or_default().status = true;
        }
    }

    /// Whether a piece is neither here nor on its way.
    fn is_missing(&self, piece: usize) -> bool {
        !self.have.contains(piece) && !self.arriving.contains_key(&piece)
    }

    /// Records the status of a neighbour. Ignores the status and returns `false` if it has a different number of
    /// pieces.
    pub fn on_status(&mut self, from: P, status: Status) -> bool {
        if status.lacks.length() != self.have.length() {
            return false;
        }
        let before = self.neighbours.get(&from);
        let is_newly_offered = |piece: &usize| {
            !status.lacks.contains(*piece)
                && !before.is_some_and(|before| before.holds(*piece))
                && self.is_missing(*piece)
        };
        let offers: Vec<usize> = (0..self.have.length()).filter(is_newly_offered).collect();
        match self.neighbours.get_mut(&from) {
            Some(neighbour) => {
                let lacked_before = std::mem::replace(&mut neighbour.status, status).lacks.count();
                neighbour.on_way.iter().for_each(|piece| _ = neighbour.status.lacks.remove(*piece));
                self.neighbour_gains += lacked_before.saturating_sub(neighbour.status.lacks.count()) as u64;
            }
            None => {
                let is_source =
                    status.lacks.is_empty() && status.inbound == 0 && !self.relays.contains(&from);
                let neighbour = Neighbour {
                    status,
                    asks: PieceSet::empty(self.have.length()),
                    is_source,
                    sent: 0,
                    unconfirmed: 0,
                    unwritten: 0,
                    elsewhere: Flow::default(),
                    declined: 0,
                    on_way: BTreeSet::new(),
                    lags: false,
                    starved_of: None,
                };
                self.neighbours.insert(from, neighbour);
                // Send the role too, because it may have changed since the greeting announced it.
                self.due.insert(from, Due { status: true, asks: true, role: true, skip: None });
                self.choose_parent();
            }
        }
        if !self.asks_all {
            // Ask others for the pieces that this neighbour no longer holds: it may have lost the node that was sending
            // them.
            self.reassign_lost(from);
            let mut backlogs = if offers.is_empty() { BTreeMap::new() } else { self.backlogs() };
            offers.into_iter().for_each(|piece| self.consider_asking(piece, from, &mut backlogs));
        }
        true
    }

    /// Removes a neighbour; what it was sending must come from another one.
    pub fn leave(&mut self, neighbour: P) {
        self.neighbours.remove(&neighbour);
        self.relays.remove(&neighbour);
        self.places.remove(&neighbour);
        self.origins.remove(&neighbour);
        self.aside.remove(&neighbour);
        self.due.remove(&neighbour);
        self.choose_parent();
        let arriving = self.arriving.len();
        self.arriving.retain(|_, from| *from != neighbour);
        if self.arriving.len() < arriving {
            self.notify_all();
        }
        self.reassign_lost(neighbour);
    }
}
