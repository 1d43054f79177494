//! What one node of an exchange knows, and its decisions.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;

use crate::piece_set::PieceSet;

/// The number of pieces that a node receives at the same time. With fewer, links stay idle where a message takes as long as
/// several pieces, for example behind a full buffer.
pub const INBOUND_MAX: usize = 16;

/// The number of pieces that are on their way to one neighbour. The second one keeps the link busy until the first one is
/// confirmed.
const UNCONFIRMED_MAX: usize = 2;

/// Pieces are sent in groups of so many, the first ones first. So a receiver stores the beginning of the blob, and serves
/// it, while the rest arrives. Within a group they are in random order, because nodes with different pieces can exchange
/// more.
const GROUP_PIECES: usize = 16;

/// Neighbours that have little get pieces first, because they can then pass them on. Their progress counts in so many steps:
/// with finer ones, all senders would choose the same neighbour.
const PROGRESS_STEPS: usize = 32;

/// A neighbour that only claims to have little gets at most so many more pieces than others.
const AHEAD_PIECES: usize = 8;

/// Messages are quick compared with pieces as long as no more of the sent pieces are unconfirmed. Then the status of a node is
/// still true when it arrives.
const PROMPT_UNCONFIRMED_MAX: usize = 3;

/// A neighbour that receives fewer pieces than this also gets pieces that it asked other nodes for, because those are busy.
const IDLE_INBOUND_MAX: usize = 2;

/// A neighbour that declined so many pieces gets only those that it asks for. It excludes nodes that send it too many others.
const DECLINED_MAX: usize = 2;

/// What a node tells its neighbours about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The pieces that it lacks and does not receive at present.
    pub lacks: PieceSet,
    /// The number of pieces that it receives at present.
    pub inbound: usize,
    /// The piece that a client of the node waits for.
    pub next: usize,
}

/// What a neighbour must learn about this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Due {
    /// Its status: see [`Exchange::status`].
    pub status: bool,
    /// The pieces that the neighbour is asked for: see [`Exchange::asks`].
    pub asks: bool,
}

/// The exchange of one blob, as one node sees it. `P` identifies other nodes.
///
/// The sender of each piece chooses it. It prefers the pieces that it sent least often, so that a node with the whole blob
/// sends each piece once before it repeats any, and the others spread them. The receiver asks only one neighbour for each
/// piece, because others would learn too late that it is on its way.
#[derive(Debug)]
pub struct Exchange<P> {
    have: PieceSet,
    /// Whether this node had the whole blob from the beginning.
    is_source: bool,
    /// The pieces that are being received, and from whom.
    arriving: BTreeMap<usize, P>,
    neighbours: BTreeMap<P, Neighbour>,
    /// The neighbour that is asked for each piece; `None` for all.
    asked: Vec<Option<P>>,
    /// Whether all neighbours are asked for everything until the next piece arrives.
    asks_all: bool,
    /// What neighbours must learn.
    due: BTreeMap<P, Due>,
    /// How often each piece was sent.
    sent: Vec<u32>,
    /// A piece that a client waits for out of turn.
    wanted: Option<usize>,
    random: Rng,
}

/// The order of preference: the number of pieces on their way to the receiver from this node, its load, whether it did not ask
/// for the piece, how often that was sent, again the load, how much the receiver has, whether no client waits for the piece,
/// and its group. The load is how much the receiver got from this node, and how many pieces are on their way to it from all.
type Rank = (usize, (usize, usize), bool, u32, (usize, usize), usize, bool, usize);

#[derive(Debug)]
struct Neighbour {
    status: Status,
    /// The pieces that it asks this node for; `None` for all that it lacks.
    asks: Option<PieceSet>,
    /// Whether it had the whole blob from the beginning.
    is_source: bool,
    /// The number of pieces that were sent to it, and of those that were not confirmed.
    sent: usize,
    unconfirmed: usize,
    /// The number of pieces that it did not want.
    declined: usize,
    /// The pieces that are on their way to it. A status that it sent before they began still lacks them.
    on_way: BTreeSet<usize>,
}

impl Neighbour {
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
            neighbours: BTreeMap::new(),
            asked: vec![None; pieces],
            asks_all: false,
            due: BTreeMap::new(),
            sent: vec![0; pieces],
            wanted: None,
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

    /// The status of this node, which some neighbours must learn: see [`Exchange::due`].
    #[must_use]
    pub fn status(&self) -> Status {
        let mut lacks = PieceSet::full(self.have.length());
        self.have.iter().chain(self.arriving.keys().copied()).for_each(|piece| _ = lacks.remove(piece));
        let first = (0..self.have.length()).find(|piece| !self.have.contains(*piece)).unwrap_or(0);
        let next = self.wanted.filter(|piece| !self.have.contains(*piece)).unwrap_or(first);
        Status { lacks, inbound: self.arriving.len(), next }
    }

    /// A client waits for a piece out of turn. Returns `false` if the status stays as it was.
    pub fn want(&mut self, piece: usize) -> bool {
        let is_new = piece < self.have.length() && self.wanted.replace(piece) != Some(piece);
        if is_new {
            self.ask(piece, None);
            self.tell_all();
        }
        is_new
    }

    /// The pieces that a neighbour is asked for.
    #[must_use]
    pub fn asks(&self, neighbour: P) -> PieceSet {
        let mut asks = PieceSet::empty(self.have.length());
        for (piece, asked) in self.asked.iter().enumerate() {
            if asked.is_none_or(|asked| asked == neighbour) && !self.have.contains(piece) {
                asks.insert(piece);
            }
        }
        asks
    }

    /// The neighbours that must learn something. Many changes matter only to some of them, and with many neighbours these
    /// messages would be a notable part of the work.
    pub fn due(&self) -> impl Iterator<Item = P> {
        self.due.keys().copied()
    }

    /// What a neighbour must learn. The caller must then tell it.
    pub fn take_due(&mut self, neighbour: P) -> Due {
        self.due.remove(&neighbour).unwrap_or_default()
    }

    /// All neighbours must learn the status.
    pub fn tell_all(&mut self) {
        for neighbour in self.neighbours.keys() {
            self.due.entry(*neighbour).or_default().status = true;
        }
    }

    /// Asks all neighbours for everything until the next piece arrives, because some do not send what they are asked for.
    pub fn ask_all(&mut self) {
        self.tell_all();
        if !std::mem::replace(&mut self.asks_all, true) {
            (0..self.have.length()).for_each(|piece| self.ask(piece, None));
        }
    }

    fn ask(&mut self, piece: usize, neighbour: Option<P>) {
        let before = std::mem::replace(&mut self.asked[piece], neighbour);
        if before != neighbour {
            let concerns = |other: &&P| {
                before.zip(neighbour).is_none_or(|(before, now)| before == **other || now == **other)
            };
            for other in self.neighbours.keys().filter(concerns) {
                self.due.entry(*other).or_default().asks = true;
            }
        }
    }

    /// The number of pieces that each neighbour is asked for and has not begun to send.
    fn asked_of(&self) -> BTreeMap<P, usize> {
        let mut counts = BTreeMap::new();
        for (piece, asked) in self.asked.iter().enumerate() {
            if let Some(asked) = asked.filter(|_| self.is_missing(piece)) {
                *counts.entry(asked).or_default() += 1;
            }
        }
        counts
    }

    /// Whether a piece is neither here nor on its way.
    fn is_missing(&self, piece: usize) -> bool {
        !self.have.contains(piece) && !self.arriving.contains_key(&piece)
    }

    /// Decides whether to ask `holder` for a piece that it has as of now. Whoever was asked first stays if it has little else
    /// to send, because another choice would arrive when it has already begun. Neighbours that had the whole blob from the
    /// beginning are only asked if there are no others, and share the work. `asked_of`: see [`Exchange::asked_of`].
    fn consider(&mut self, piece: usize, holder: P, asked_of: &mut BTreeMap<P, usize>) {
        let sources = |exchange: &Self| exchange.neighbours.values().filter(|other| other.is_source).count();
        let is_source = |other: P| self.neighbours.get(&other).is_some_and(|other| other.is_source);
        let is_better = match self.asked[piece] {
            None => true,
            Some(current) if is_source(current) => {
                !is_source(holder) || self.random.usize(0..sources(self).max(1)) == 0
            }
            Some(current) => {
                let count = |neighbour| asked_of.get(&neighbour).copied().unwrap_or(0);
                current != holder && !is_source(holder) && count(current) > count(holder) + 1
            }
        };
        if is_better {
            if let Some(before) = self.asked[piece].and_then(|before| asked_of.get_mut(&before)) {
                *before = before.saturating_sub(1);
            }
            *asked_of.entry(holder).or_default() += 1;
            self.ask(piece, Some(holder));
        }
    }

    /// Records which pieces a neighbour asks this node for. Returns `false`, and ignores it, if it is about another number of
    /// pieces, or if the neighbour has no status yet.
    pub fn asked(&mut self, from: P, asks: PieceSet) -> bool {
        let neighbour = self.neighbours.get_mut(&from).filter(|_| asks.length() == self.have.length());
        neighbour.map(|neighbour| neighbour.asks = Some(asks)).is_some()
    }

    /// Records the status of a neighbour. Returns `false`, and ignores it, if it is about another number of pieces.
    pub fn heard(&mut self, from: P, status: Status) -> bool {
        if status.lacks.length() != self.have.length() {
            return false;
        }
        let before = self.neighbours.get(&from);
        let is_news = |piece: &usize| {
            !status.lacks.contains(*piece)
                && !before.is_some_and(|before| before.holds(*piece))
                && self.is_missing(*piece)
        };
        let news: Vec<usize> = (0..self.have.length()).filter(is_news).collect();
        match self.neighbours.get_mut(&from) {
            Some(neighbour) => {
                neighbour.status = status;
                neighbour.on_way.iter().for_each(|piece| _ = neighbour.status.lacks.remove(*piece));
            }
            None => {
                let is_source = status.lacks.is_empty() && status.inbound == 0;
                let (sent, unconfirmed, declined) = (0, 0, 0);
                let (asks, on_way) = (None, BTreeSet::new());
                let neighbour = Neighbour { status, asks, is_source, sent, unconfirmed, declined, on_way };
                self.neighbours.insert(from, neighbour);
                self.due.insert(from, Due { status: true, asks: true });
            }
        }
        if !self.asks_all {
            // It may have lost the neighbour that was sending a piece to it.
            self.ask_others(from);
            let mut asked_of = if news.is_empty() { BTreeMap::new() } else { self.asked_of() };
            news.into_iter().for_each(|piece| self.consider(piece, from, &mut asked_of));
        }
        true
    }

    /// Removes a neighbour; what it was sending must come from another one.
    pub fn leave(&mut self, neighbour: P) {
        self.neighbours.remove(&neighbour);
        self.due.remove(&neighbour);
        let arriving = self.arriving.len();
        self.arriving.retain(|_, from| *from != neighbour);
        if self.arriving.len() < arriving {
            self.tell_all();
        }
        self.ask_others(neighbour);
    }

    /// Asks others for the pieces that a neighbour was asked for but does not have.
    fn ask_others(&mut self, instead_of: P) {
        let has = |piece: usize| self.neighbours.get(&instead_of).is_some_and(|other| other.holds(piece));
        let lost = |piece: &usize| {
            self.asked[*piece] == Some(instead_of) && !self.have.contains(*piece) && !has(*piece)
        };
        let lost: Vec<usize> = (0..self.asked.len()).filter(lost).collect();
        let mut asked_of = if lost.is_empty() { BTreeMap::new() } else { self.asked_of() };
        for piece in lost {
            self.ask(piece, None);
            let holders = self.neighbours.iter().filter(|(_, other)| other.holds(piece));
            let holders: Vec<P> = holders.map(|(holder, _)| *holder).collect();
            holders.into_iter().for_each(|holder| self.consider(piece, holder, &mut asked_of));
        }
    }

    /// Whether only one neighbour lacks pieces.
    #[must_use]
    pub fn has_one_receiver(&self) -> bool {
        self.neighbours.values().filter(|other| !other.status.lacks.is_empty()).count() == 1
    }

    /// Whether messages are quick compared with pieces.
    fn is_prompt(&self) -> bool {
        let unconfirmed: usize = self.neighbours.values().map(|neighbour| neighbour.unconfirmed).sum();
        unconfirmed <= PROMPT_UNCONFIRMED_MAX
    }

    /// Chooses the next piece to send, and to whom. The caller must then send it and call [`Exchange::confirmed`].
    pub fn choose(&mut self) -> Option<(P, usize)> {
        let waiting = |neighbour: &Neighbour| {
            neighbour.unconfirmed < UNCONFIRMED_MAX && neighbour.status.inbound < INBOUND_MAX
        };
        let alone = self.has_one_receiver();
        let is_prompt = self.is_prompt();
        let mut best: Option<(Rank, P, usize)> = None;
        let mut ties = 0;
        for (to, neighbour) in self.neighbours.iter().filter(|(_, neighbour)| waiting(neighbour)) {
            let held = self.have.length() - neighbour.status.lacks.count();
            let progress = held * PROGRESS_STEPS / self.have.length().max(1);
            let ahead = neighbour.sent / AHEAD_PIECES;
            let inbound = if is_prompt { neighbour.status.inbound } else { 0 };
            // A source is spared: others can send most of what its neighbours lack.
            let may_send_unasked = is_prompt
                && !self.is_source
                && neighbour.unconfirmed == 0
                && inbound < IDLE_INBOUND_MAX
                && neighbour.declined < DECLINED_MAX;
            for piece in neighbour.status.lacks.intersection(&self.have).iter() {
                let is_asked = neighbour.asks.as_ref().is_none_or(|asks| asks.contains(piece));
                if !is_asked && !may_send_unasked {
                    continue;
                }
                let rank = (
                    neighbour.unconfirmed,
                    // A source sends each piece once before it repeats any, also to busy neighbours.
                    if self.is_source { (0, 0) } else { (ahead, inbound) },
                    !is_asked,
                    self.sent[piece],
                    (ahead, inbound),
                    progress,
                    piece != neighbour.status.next,
                    piece / GROUP_PIECES,
                );
                match best {
                    Some((least, ..)) if least < rank => continue,
                    Some((least, ..)) if least == rank => ties += 1,
                    _ => ties = 1,
                }
                // One of equal choices at random, so that other senders choose others. A single receiver gets the pieces
                // in their order, which its clients can read at once.
                if ties == 1 || !alone && self.random.u32(0..ties) == 0 {
                    best = Some((rank, *to, piece));
                }
            }
        }
        let (_, to, piece) = best?;
        self.sent[piece] = self.sent[piece].saturating_add(1);
        if let Some(neighbour) = self.neighbours.get_mut(&to) {
            neighbour.sent += 1;
            neighbour.unconfirmed += 1;
            neighbour.on_way.insert(piece);
            neighbour.status.lacks.remove(piece);
            neighbour.status.inbound += 1;
        }
        Some((to, piece))
    }

    /// All bytes of a piece were written, and another one may follow before it is confirmed.
    pub fn written(&mut self, to: P) {
        if let Some(neighbour) = self.neighbours.get_mut(&to) {
            neighbour.unconfirmed = neighbour.unconfirmed.saturating_sub(1);
        }
    }

    /// A neighbour does not want a piece. The caller must also call [`Exchange::confirmed`] once the transfer has ended.
    pub fn declined(&mut self, to: P) {
        if let Some(neighbour) = self.neighbours.get_mut(&to) {
            neighbour.declined += 1;
        }
    }

    /// A neighbour has confirmed a piece, or the transfer was given up.
    pub fn confirmed(&mut self, to: P, piece: usize) {
        self.written(to);
        if let Some(neighbour) = self.neighbours.get_mut(&to)
            && neighbour.on_way.remove(&piece)
        {
            neighbour.status.inbound = neighbour.status.inbound.saturating_sub(1);
        }
    }

    /// A neighbour begins to send a piece. Returns `false` if it must stop, because this node has the piece or already
    /// receives it.
    pub fn begun(&mut self, from: P, piece: usize) -> bool {
        let wanted =
            piece < self.have.length() && !self.have.contains(piece) && !self.arriving.contains_key(&piece);
        if wanted {
            self.arriving.insert(piece, from);
            let (asked, is_prompt) = (self.asked[piece], self.is_prompt());
            for (other, neighbour) in self.neighbours.iter().filter(|(other, _)| **other != from) {
                // The others have the piece, and do not send it without being asked unless messages are quick.
                let may_send =
                    is_prompt || neighbour.asks.is_none() || asked.is_none_or(|asked| asked == *other);
                if may_send || !neighbour.holds(piece) {
                    self.due.entry(*other).or_default().status = true;
                }
            }
        }
        wanted
    }

    /// A piece was received and verified.
    pub fn arrived(&mut self, piece: usize) {
        let was_busy = self.arriving.len() > INBOUND_MAX / 2;
        let from = self.arriving.remove(&piece);
        self.have.insert(piece);
        match from {
            // The others were told that it was arriving. Older versions of the sender count each piece until they get a
            // status, and would stop.
            Some(from) if !was_busy && !self.is_prompt() && !self.is_complete() => {
                self.due.entry(from).or_default().status = true;
            }
            // This node has room for another piece, which any of them may send.
            _ => self.tell_all(),
        }
        if let Some(from) = from {
            if std::mem::take(&mut self.asks_all) {
                self.ask_only(from);
            }
            self.keep_busy(from);
        }
    }

    /// Asks only a neighbour that does send for what all were asked for. Otherwise they would all send the same pieces.
    fn ask_only(&mut self, sender: P) {
        let Some(neighbour) = self.neighbours.get(&sender) else { return };
        let is_asked_of_all = |piece: &usize| {
            self.asked[*piece].is_none()
                && self.wanted != Some(*piece)
                && self.is_missing(*piece)
                && neighbour.holds(*piece)
        };
        let pieces: Vec<usize> = (0..self.have.length()).filter(is_asked_of_all).collect();
        pieces.into_iter().for_each(|piece| self.ask(piece, Some(sender)));
    }

    /// Asks a neighbour that has sent everything for half of what others are asked for.
    fn keep_busy(&mut self, idle: P) {
        let Some(neighbour) = self.neighbours.get(&idle) else { return };
        let missing: Vec<usize> = (0..self.have.length()).filter(|piece| self.is_missing(*piece)).collect();
        if missing.iter().any(|piece| self.asked[*piece].is_none_or(|asked| asked == idle)) {
            return;
        }
        // A source is spared as long as others have the pieces.
        let may_ask = |piece: &usize| {
            let asked = self.asked[*piece].and_then(|asked| self.neighbours.get(&asked));
            neighbour.holds(*piece) && (!neighbour.is_source || asked.is_some_and(|asked| asked.is_source))
        };
        let of_others: Vec<usize> = missing.into_iter().filter(may_ask).collect();
        of_others.into_iter().step_by(2).for_each(|piece| self.ask(piece, Some(idle)));
    }

    /// A piece was not received completely, or was wrong.
    pub fn failed(&mut self, piece: usize) {
        self.arriving.remove(&piece);
        self.tell_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(lacks: &[usize], inbound: usize, next: usize) -> Status {
        let mut set = PieceSet::empty(8);
        lacks.iter().for_each(|piece| _ = set.insert(*piece));
        Status { lacks: set, inbound, next }
    }

    #[test]
    fn a_single_receiver_gets_the_pieces_in_order() {
        let mut exchange = Exchange::new(PieceSet::full(8), 1);
        assert!(exchange.heard('a', status(&[2, 3, 5], 0, 2)));
        assert_eq!((exchange.choose(), exchange.choose()), (Some(('a', 2)), Some(('a', 3))));
        assert_eq!(exchange.choose(), None, "two pieces at a time");
        exchange.confirmed('a', 2);
        assert_eq!((exchange.choose(), exchange.choose()), (Some(('a', 5)), None));
    }

    #[test]
    fn every_piece_is_sent_once_before_any_is_repeated() {
        let mut exchange = Exchange::new(PieceSet::full(8), 1);
        let all: Vec<usize> = (0..8).collect();
        exchange.heard('a', status(&all, 0, 0));
        exchange.heard('b', status(&all, 0, 0));
        let mut sent = PieceSet::empty(8);
        for _ in 0..8 {
            let (to, piece) = exchange.choose().unwrap();
            assert!(sent.insert(piece), "{piece} is repeated");
            exchange.confirmed(to, piece);
            exchange.heard(to, status(&all, 0, 0));
        }
        assert!(exchange.choose().is_some());
    }

    #[test]
    fn the_beginning_of_the_blob_is_sent_first() {
        let pieces = 4 * GROUP_PIECES;
        let mut exchange = Exchange::new(PieceSet::full(pieces), 1);
        let lacks = PieceSet::full(pieces);
        exchange.heard('a', Status { lacks: lacks.clone(), inbound: 0, next: 0 });
        exchange.heard('b', Status { lacks, inbound: 0, next: 0 });
        let mut order = Vec::new();
        while let Some((to, piece)) = exchange.choose() {
            order.push(piece);
            exchange.confirmed(to, piece);
            if order.len() == GROUP_PIECES {
                break;
            }
        }
        assert!(order.iter().all(|piece| *piece < GROUP_PIECES) && !order.is_sorted(), "{order:?}");
    }

    #[test]
    fn a_piece_on_its_way_is_not_sent_again() {
        let mut exchange = Exchange::new(PieceSet::full(8), 1);
        exchange.heard('a', status(&[3], 0, 3));
        assert_eq!(exchange.choose(), Some(('a', 3)));
        exchange.heard('a', status(&[3], 0, 3));
        assert_eq!(exchange.choose(), None, "the status was sent before the piece arrived");
        exchange.confirmed('a', 3);
        exchange.heard('a', status(&[3], 0, 3));
        assert_eq!(exchange.choose(), Some(('a', 3)), "the piece was wrong");
    }

    #[test]
    fn busy_neighbours_are_left_alone() {
        let mut exchange = Exchange::new(PieceSet::full(8), 1);
        exchange.heard('a', status(&[1], INBOUND_MAX, 1));
        assert_eq!(exchange.choose(), None);
        assert!(!exchange.heard('b', Status { lacks: PieceSet::full(9), inbound: 0, next: 0 }));
    }

    #[test]
    fn a_piece_out_of_turn_is_sent_first() {
        let mut receiver = Exchange::<char>::new(PieceSet::empty(8), 1);
        assert_eq!(receiver.status().next, 0);
        assert!(receiver.want(5) && !receiver.want(5) && !receiver.want(8));
        assert_eq!(receiver.status().next, 5);
        let mut sender = Exchange::new(PieceSet::full(8), 1);
        sender.heard('a', receiver.status());
        sender.heard('b', Status { next: 0, ..receiver.status() });
        assert!(matches!(sender.choose(), Some(('a', 5) | ('b', 0))));
        receiver.arrived(5);
        assert_eq!(receiver.status().next, 0);
    }

    /// Which of these neighbours are asked for a piece.
    fn asked(exchange: &Exchange<char>, piece: usize) -> String {
        ['s', 'a', 'b'].into_iter().filter(|neighbour| exchange.asks(*neighbour).contains(piece)).collect()
    }

    /// The neighbours that must learn what they are asked for.
    fn asks_due(exchange: &mut Exchange<char>) -> String {
        let due: Vec<char> = exchange.due().collect();
        due.into_iter().filter(|neighbour| exchange.take_due(*neighbour).asks).collect()
    }

    /// The neighbours that must learn the status.
    fn status_due(exchange: &mut Exchange<char>) -> String {
        let due: Vec<char> = exchange.due().collect();
        due.into_iter().filter(|neighbour| exchange.take_due(*neighbour).status).collect()
    }

    #[test]
    fn all_neighbours_learn_of_a_piece_if_messages_are_quick() {
        let mut exchange = Exchange::new(PieceSet::empty(8), 1);
        for neighbour in ['a', 'b', 's'] {
            exchange.heard(neighbour, status(&[], usize::from(neighbour < 's'), 0));
            exchange.asked(neighbour, PieceSet::empty(8));
        }
        assert_eq!(status_due(&mut exchange), "abs", "they are new");
        assert!(exchange.begun('a', 3));
        assert_eq!(status_due(&mut exchange), "bs");
        exchange.arrived(3);
        assert_eq!(status_due(&mut exchange), "abs");
    }

    #[test]
    fn only_neighbours_that_are_concerned_learn_of_a_piece_if_messages_are_slow() {
        let mut first = PieceSet::empty(8);
        (0..3).for_each(|piece| _ = first.insert(piece));
        let mut exchange = Exchange::new(first, 1);
        for (neighbour, lacks) in
            [('a', &[][..]), ('b', &[0, 1, 3]), ('s', &[]), ('t', &[]), ('u', &[0, 1, 3])]
        {
            exchange.heard(neighbour, status(lacks, usize::from(neighbour < 's'), 0));
        }
        let sent = std::iter::from_fn(|| exchange.choose()).count();
        assert!(sent > PROMPT_UNCONFIRMED_MAX, "{sent}");
        for neighbour in ['a', 'b', 's', 't', 'u'] {
            exchange.asked(neighbour, PieceSet::empty(8));
        }
        assert_eq!(status_due(&mut exchange), "abstu", "they are new");
        assert_eq!(asked(&exchange, 3), "a");
        assert!(exchange.begun('t', 3));
        assert_eq!(status_due(&mut exchange), "abu", "a could send it, and the others lack it");
        exchange.arrived(3);
        assert_eq!(status_due(&mut exchange), "t", "the others know that it was arriving");
        exchange.begun('a', 4);
        exchange.failed(4);
        assert_eq!(status_due(&mut exchange), "abstu");
        (3..8).for_each(|piece| exchange.arrived(piece));
        assert_eq!(status_due(&mut exchange), "abstu", "it is complete");
    }

    #[test]
    fn one_neighbour_is_asked_for_each_piece() {
        let mut exchange = Exchange::new(PieceSet::empty(8), 1);
        assert_eq!(asked(&exchange, 0), "sab", "nobody is known to have it");
        exchange.heard('a', status(&[0, 1, 2, 3, 4, 5, 6, 7], 0, 0));
        exchange.heard('s', status(&[], 0, 0));
        exchange.heard('b', status(&[0, 1, 2, 3, 4, 5, 6, 7], 0, 0));
        assert_eq!(asks_due(&mut exchange), "abs");
        assert_eq!((asked(&exchange, 0), asked(&exchange, 7)), ("s".to_owned(), "s".to_owned()));
        exchange.heard('a', status(&[1, 2, 3, 4, 5, 6, 7], 1, 0));
        assert_eq!(asks_due(&mut exchange), "as");
        assert_eq!((asked(&exchange, 0), asked(&exchange, 7)), ("a".to_owned(), "s".to_owned()));
        exchange.leave('a');
        assert_eq!(asked(&exchange, 0), "s");
        assert!(exchange.want(0));
        assert_eq!((asked(&exchange, 0), asked(&exchange, 1)), ("sab".to_owned(), "s".to_owned()));
        exchange.ask_all();
        assert_eq!(asked(&exchange, 1), "sab");
        assert!(exchange.begun('s', 2));
        exchange.arrived(2);
        assert_eq!((asked(&exchange, 0), asked(&exchange, 1)), ("sab".to_owned(), "s".to_owned()));
    }

    #[test]
    fn a_neighbour_that_has_sent_everything_is_asked_for_more() {
        let mut exchange = Exchange::new(PieceSet::empty(8), 1);
        exchange.heard('a', status(&[0], 0, 0));
        exchange.heard('b', status(&[1, 2, 3, 4, 5, 6, 7], 0, 0));
        assert_eq!((asked(&exchange, 0), asked(&exchange, 1)), ("b".to_owned(), "a".to_owned()));
        exchange.heard('b', status(&[], 0, 0));
        for piece in (0..8).filter(|piece| asked(&exchange, *piece) == "b").collect::<Vec<_>>() {
            assert!(exchange.begun('b', piece));
            exchange.arrived(piece);
        }
        let left = exchange.status().lacks;
        let of_b = left.iter().filter(|piece| asked(&exchange, *piece) == "b").count();
        assert!(of_b == left.count().div_ceil(2) && of_b > 0, "{of_b} of {}", left.count());
    }

    #[test]
    fn only_what_a_neighbour_asks_for_is_sent() {
        let mut exchange = Exchange::new(PieceSet::full(8), 1);
        let mut asks = PieceSet::empty(8);
        asks.insert(3);
        assert!(!exchange.asked('a', asks.clone()), "its status is not known");
        exchange.heard('a', status(&[2, 3, 5], 0, 2));
        assert!(exchange.asked('a', asks) && !exchange.asked('a', PieceSet::full(9)));
        assert_eq!((exchange.choose(), exchange.choose()), (Some(('a', 3)), None));
    }

    #[test]
    fn a_neighbour_that_claims_to_be_idle_gets_few_more_pieces() {
        let pieces = 8 * AHEAD_PIECES;
        let mut half = PieceSet::empty(pieces);
        (0..pieces / 2).for_each(|piece| _ = half.insert(piece));
        for have in [PieceSet::full(pieces), half] {
            let mut exchange = Exchange::new(have, 1);
            let mut sent = BTreeMap::from([('a', 0), ('b', 0)]);
            for _ in 0..4 * AHEAD_PIECES {
                for (neighbour, inbound) in [('a', 0), ('b', 1)] {
                    exchange.heard(neighbour, Status { lacks: PieceSet::full(pieces), inbound, next: 0 });
                }
                let (to, piece) = exchange.choose().unwrap();
                exchange.confirmed(to, piece);
                *sent.entry(to).or_default() += 1;
            }
            assert!(sent[&'a'] - sent[&'b'] <= AHEAD_PIECES, "{sent:?}");
        }
    }

    #[test]
    fn an_idle_neighbour_gets_pieces_that_it_asks_others_for() {
        let mut first = PieceSet::empty(8);
        (0..4).for_each(|piece| _ = first.insert(piece));
        let asks_nothing = |exchange: &mut Exchange<char>, inbound: usize| {
            exchange.heard('a', status(&[0, 1, 2, 3, 5], inbound, 0));
            exchange.asked('a', PieceSet::empty(8));
        };
        let mut exchange = Exchange::new(first, 1);
        asks_nothing(&mut exchange, IDLE_INBOUND_MAX);
        assert_eq!(exchange.choose(), None, "it is busy");
        asks_nothing(&mut exchange, 0);
        for _ in 0..DECLINED_MAX {
            let (to, piece) = exchange.choose().unwrap();
            assert_eq!(exchange.choose(), None, "one at a time");
            exchange.declined(to);
            exchange.confirmed(to, piece);
        }
        assert_eq!(exchange.choose(), None, "it declined too many");
        let mut source = Exchange::new(PieceSet::full(8), 1);
        asks_nothing(&mut source, 0);
        assert_eq!(source.choose(), None);
    }

    #[test]
    fn a_piece_comes_from_one_neighbour_at_a_time() {
        let mut exchange = Exchange::new(PieceSet::empty(8), 1);
        assert!(exchange.begun('a', 3) && !exchange.begun('b', 3) && !exchange.begun('b', 8));
        assert_eq!((exchange.status().inbound, exchange.status().lacks.contains(3)), (1, false));
        exchange.leave('a');
        assert!(exchange.status().lacks.contains(3) && exchange.begun('b', 3));
        exchange.failed(3);
        assert!(exchange.begun('a', 3));
        exchange.arrived(3);
        assert!(!exchange.begun('b', 3) && exchange.have().contains(3) && !exchange.is_complete());
    }
}
