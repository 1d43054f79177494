//! Chooses the next piece to send and its receiver, and tracks it until it is confirmed.
//!
//! A *source* is a node that had the whole blob from the beginning. A neighbour's *status* says which pieces it lacks.
//! Nodes with a *place* form a *chain*, in which each passes all pieces on to the next. A neighbour *lags* if it is
//! much slower than the others.

use std::time::Duration;

use super::{Exchange, INBOUND_MAX, Neighbour};
use crate::piece_set::PieceSet;
use crate::traffic::Traffic;

/// The maximum number of unconfirmed pieces for one neighbour. The second one keeps the link busy until the first one
/// is confirmed.
const UNCONFIRMED_MAX: usize = 2;

/// Pieces are sent in groups of this size, beginning with the first group.
///
/// A receiver can thus store and serve the beginning of the blob while the rest arrives. Within a group the order is
/// random, because nodes with different pieces can exchange more.
pub(super) const GROUP_PIECES: usize = 16;

/// The number of steps in which a neighbour's progress is measured.
///
/// Neighbours with less progress get pieces first, because they can then pass them on. With finer steps, all senders
/// would choose the same neighbour.
const PROGRESS_STEPS: usize = 32;

/// A neighbour gets at most this many more pieces than others, even if it keeps claiming to have few.
pub(super) const AHEAD_PIECES: usize = 8;

/// Latency counts as low while at most this many sent pieces are unconfirmed. Messages are then quick compared with
/// pieces, so a node's status is still true when it arrives.
pub(super) const LOW_LATENCY_UNCONFIRMED_MAX: usize = 3;

/// A neighbour that receives fewer pieces than this also gets pieces that it asked other nodes for, because those nodes
/// are evidently busy.
pub(super) const IDLE_INBOUND_MAX: usize = 2;

/// Unrequested pieces go only to a neighbour that lacks at most this many pieces of all blobs (the endgame). Before
/// that, most unrequested pieces would be duplicates.
pub(super) const LAST_PIECES: usize = 4;

/// If a blob has been passed over in favour of other blobs for this long, its piece is sent next, so that no transfer
/// stands still.
pub(super) const PASSED_OVER_MAX: Duration = Duration::from_secs(1);

/// Replaces `PASSED_OVER_MAX` for a piece that other nodes can send too. Many small layers would otherwise fill the
/// link of a source with repetitions.
pub(super) const DISPENSABLE_PASSED_OVER_MAX: Duration = Duration::from_secs(8);

/// A neighbour that declined this many pieces gets only those that it asks for. A receiver excludes nodes that send it
/// too many unrequested pieces.
pub(super) const DECLINED_MAX: usize = 2;

/// The rank of a piece for a receiver. Fields are compared in order, and the lowest rank is sent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// The piece has not arrived yet, so sending it may leave the link idle.
    is_streamed: bool,
    /// A source would give the piece to a receiver that does not pass it on.
    is_dead_end: bool,
    /// No client has waited long for the piece, or others can send it.
    can_wait: bool,
    /// The receiver has no place in the chain, where others would wait for it.
    is_unplaced: bool,
    /// The pieces in flight from this node to the receiver.
    unconfirmed: usize,
    /// The receiver's load, but zero if this node is a source. A source sends each piece once before it repeats any,
    /// even if that means sending to busy neighbours.
    load_if_relaying: Load,
    /// The receiver asked another node for the piece.
    is_unrequested: bool,
    /// How often this node sent the piece; zero within the chain, where the receiver has no other sender.
    times_sent: u32,
    load: Load,
    /// How much of the blob the receiver has, in [`PROGRESS_STEPS`].
    progress: usize,
    /// No client of the receiver waits for the piece.
    is_not_awaited: bool,
    /// The position of the piece, in groups of [`GROUP_PIECES`].
    group: usize,
}

/// How busy a receiver is, with all blobs.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Load {
    /// The pieces that it got from this node, in steps of [`AHEAD_PIECES`]. A source counts single pieces, because the
    /// receiver of a first copy must forward it to all others.
    ahead: usize,
    /// The pieces in flight to it from all nodes; zero if its status may be stale.
    inbound: usize,
}

/// The piece that an exchange would send next.
#[derive(Clone, Copy, Debug)]
pub(super) struct Choice<P> {
    to: P,
    pub(super) piece: usize,
    /// Decides between the choices of several blobs.
    pub(super) urgency: Urgency,
}

/// The rank of a piece among those of other blobs. Fields are compared in order, and the lowest is sent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Urgency {
    /// The piece has not arrived yet.
    is_streamed: bool,
    /// The blob has not been passed over for long.
    had_turn: bool,
    /// No client has waited long for the piece, or others can send it.
    can_wait: bool,
    /// The receiver has no place in the chain.
    is_unplaced: bool,
    /// Others can send it as well: a source has sent it before, or the receiver asked another node.
    is_dispensable: bool,
    /// No client of the receiver waits for the blob.
    is_background: bool,
    /// The number of pieces that the receiver lacks. Nearly complete blobs go first, because a client asks for its next
    /// layer only when one is complete.
    missing: usize,
}

impl<P: Copy + Ord> Exchange<P> {
    /// Records which pieces a neighbour asks this node for. Ignores the request and returns `false` if it has a
    /// different number of pieces, or if the neighbour has no status yet.
    pub fn on_request(&mut self, from: P, asks: PieceSet) -> bool {
        if asks.length() != self.have.length() {
            return false;
        }
        let Some(neighbour) = self.neighbours.get_mut(&from) else { return false };
        neighbour.asks = asks;
        true
    }

    /// Whether a neighbour may get one of this node's pieces. If not, a message from that neighbour cannot lead to a
    /// transfer, and the caller need not rank the pieces of all blobs again.
    #[must_use]
    pub fn has_piece_for(&self, to: P) -> bool {
        self.neighbours.get(&to).is_some_and(|Neighbour { status, asks, .. }| {
            let is_endgame = status.lacks.count() <= LAST_PIECES;
            let wanted = if is_endgame { &status.lacks } else { asks };
            let is_offered = |piece| self.have.contains(piece) || self.streamed() == Some(piece);
            wanted.iter().any(|piece| is_offered(piece) && status.lacks.contains(piece))
        })
    }

    /// Whether only one neighbour lacks pieces.
    fn has_one_receiver(&self) -> bool {
        self.neighbours.values().filter(|neighbour| !neighbour.status.lacks.is_empty()).count() == 1
    }

    /// The pieces that were sent and are not confirmed.
    fn unconfirmed(&self) -> usize {
        self.neighbours.values().map(|neighbour| neighbour.unconfirmed).sum()
    }

    /// Adds the transfers of this blob to those of the others.
    pub fn add_to(&self, traffic: &mut Traffic<P>) {
        traffic.unconfirmed += self.unconfirmed();
        traffic.chain = traffic.chain.max(self.demand_of_chain());
        traffic.is_writing_outside |= self.neighbours.iter().any(|(node, neighbour)| {
            neighbour.unwritten > 0 && !neighbour.lags && !self.places.contains_key(node)
        });
        traffic.is_sending_aside |= self.receivers().any(|node| self.gives_way(node));
        self.neighbours.iter().for_each(|(node, neighbour)| traffic.add(*node, neighbour.flow()));
    }

    /// The rank of the next piece among those of other blobs; `None` if there is none. `traffic` is that of all blobs, and
    /// also guides the next [`Exchange::choose`].
    pub fn urgency(&mut self, now: Duration, traffic: &Traffic<P>) -> Option<Urgency> {
        self.unconfirmed_elsewhere = traffic.unconfirmed.saturating_sub(self.unconfirmed());
        self.room = traffic.room();
        for (node, neighbour) in &mut self.neighbours {
            neighbour.elsewhere = traffic.without(node, neighbour.flow());
        }
        let Some(Choice { urgency, .. }) = self.propose() else {
            self.ready_since = None;
            return None;
        };
        let limit = if urgency.is_dispensable { DISPENSABLE_PASSED_OVER_MAX } else { PASSED_OVER_MAX };
        let ready_since = *self.ready_since.get_or_insert(now);
        Some(Urgency { had_turn: now < ready_since + limit, ..urgency })
    }

    /// Whether messages are quick compared with pieces.
    pub(super) fn has_low_latency(&self) -> bool {
        self.unconfirmed() + self.unconfirmed_elsewhere <= LOW_LATENCY_UNCONFIRMED_MAX
    }

    /// Chooses the next piece to send, and to whom. The caller must then send it and call [`Exchange::confirmed`].
    pub fn choose(&mut self) -> Option<(P, usize)> {
        self.ready_since = None;
        let Choice { to, piece, .. } = self.propose()?;
        self.sent[piece] = self.sent[piece].saturating_add(1);
        if let Some(neighbour) = self.neighbours.get_mut(&to) {
            neighbour.sent += 1;
            neighbour.unconfirmed += 1;
            neighbour.unwritten += 1;
            neighbour.on_way.insert(piece);
            neighbour.status.lacks.remove(piece);
            neighbour.status.inbound += 1;
        }
        Some((to, piece))
    }

    /// What [`Exchange::choose`] would choose, or a piece of equal rank.
    pub(super) fn propose(&mut self) -> Option<Choice<P>> {
        let nodes = self.neighbours.keys().copied();
        let giving_way = Vec::from_iter(nodes.filter(|node| !self.has_room_for(*node)));
        let is_ready = |to: &P, neighbour: &Neighbour| {
            let is_placed = self.places.contains_key(to);
            // In the chain, pieces follow each other without a pause. Two at once would take twice as long on each link.
            let has_room = if is_placed {
                neighbour.unwritten + neighbour.elsewhere.unwritten == 0
            } else {
                neighbour.unconfirmed < UNCONFIRMED_MAX
            };
            let has_asked = !is_placed || !neighbour.asks.is_empty();
            has_room && has_asked && !giving_way.contains(to) && neighbour.status.inbound < INBOUND_MAX
        };
        let has_one_receiver = self.has_one_receiver();
        let has_low_latency = self.has_low_latency();
        let mut best: Option<(Rank, P, usize)> = None;
        let mut ties = 0;
        let streamed = self.streamed();
        for (to, neighbour) in self.neighbours.iter().filter(|(to, neighbour)| is_ready(to, neighbour)) {
            let is_unplaced = !self.places.contains_key(to);
            let held = self.have.length() - neighbour.status.lacks.count();
            let progress = held * PROGRESS_STEPS / self.have.length().max(1);
            let all_blobs = neighbour.flow().plus(neighbour.elsewhere);
            let inbound = if has_low_latency { all_blobs.inbound } else { 0 };
            let ahead = if self.is_source { all_blobs.sent } else { all_blobs.sent / AHEAD_PIECES };
            let load = Load { ahead, inbound };
            // A source sends no unrequested pieces, because other nodes can send most of what its neighbours lack.
            let may_send_unasked = has_low_latency
                && is_unplaced
                && !self.is_source
                && neighbour.unconfirmed == 0
                && inbound < IDLE_INBOUND_MAX
                && all_blobs.missing <= LAST_PIECES
                && neighbour.declined < DECLINED_MAX;
            let mut offered = neighbour.status.lacks.intersection(&self.have);
            if let Some(piece) = streamed
                && !is_unplaced
                && !neighbour.lags
                && !neighbour.holds(piece)
            {
                offered.insert(piece);
            }
            for piece in offered.iter() {
                let is_asked = neighbour.asks.contains(piece);
                if !is_asked && !may_send_unasked {
                    continue;
                }
                let is_needed = is_asked && !neighbour.lags && (!self.is_source || self.sent[piece] == 0);
                let rank = Rank {
                    is_streamed: streamed == Some(piece),
                    can_wait: !is_needed || neighbour.starved_of != Some(piece),
                    is_dead_end: self.is_source && neighbour.lags,
                    is_unplaced,
                    unconfirmed: neighbour.unconfirmed,
                    load_if_relaying: if self.is_source { Load::default() } else { load },
                    is_unrequested: !is_asked,
                    times_sent: if is_unplaced || self.is_source { self.sent[piece] } else { 0 },
                    load,
                    progress,
                    is_not_awaited: piece != neighbour.status.next,
                    group: piece / GROUP_PIECES,
                };
                match best {
                    Some((best_rank, ..)) if best_rank < rank => continue,
                    Some((best_rank, ..)) if best_rank == rank => ties += 1,
                    _ => ties = 1,
                }
                // Break ties at random, so that different senders choose differently. A single receiver gets the pieces
                // in their order, so that its clients can read them at once.
                if ties == 1 || (!has_one_receiver && self.random.u32(0..ties) == 0) {
                    best = Some((rank, *to, piece));
                }
            }
        }
        let (rank, to, piece) = best?;
        let status = &self.neighbours.get(&to)?.status;
        let is_repeat_of_source = self.is_source && rank.times_sent > 0;
        let urgency = Urgency {
            is_streamed: rank.is_streamed,
            had_turn: true,
            can_wait: rank.can_wait,
            is_unplaced: rank.is_unplaced,
            is_dispensable: rank.is_unrequested || rank.is_dead_end || is_repeat_of_source,
            is_background: status.next >= self.have.length(),
            missing: status.lacks.count(),
        };
        Some(Choice { to, piece, urgency })
    }

    /// Records that a piece was written completely, or given up. If only one neighbour lacks pieces, it may get another
    /// piece before it confirms this one.
    pub fn written(&mut self, to: P) {
        if let Some(neighbour) = self.neighbours.get_mut(&to) {
            neighbour.unwritten = neighbour.unwritten.saturating_sub(1);
        }
        if self.has_one_receiver() {
            self.reduce_unconfirmed(to);
        }
    }

    fn reduce_unconfirmed(&mut self, to: P) {
        if let Some(neighbour) = self.neighbours.get_mut(&to) {
            neighbour.unconfirmed = neighbour.unconfirmed.saturating_sub(1);
        }
    }

    /// Records that a neighbour does not want a piece. The caller must also call [`Exchange::confirmed`] once the
    /// transfer has ended.
    pub fn declined(&mut self, to: P) {
        if let Some(neighbour) = self.neighbours.get_mut(&to) {
            neighbour.declined += 1;
        }
    }

    /// Records that a neighbour has confirmed a piece, or that the transfer was given up.
    pub fn confirmed(&mut self, to: P, piece: usize) {
        self.reduce_unconfirmed(to);
        if let Some(neighbour) = self.neighbours.get_mut(&to)
            && neighbour.on_way.remove(&piece)
        {
            neighbour.status.inbound = neighbour.status.inbound.saturating_sub(1);
        }
    }
}
