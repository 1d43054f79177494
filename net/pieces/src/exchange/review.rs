//! Finds the neighbours that hold up pieces, and gets these pieces from others.
//!
//! A *holder* of a piece is a neighbour that has it. A *source* had the whole blob from the beginning. In a *chain*,
//! each node has a *place* and gets all pieces from its *parent*, the node before it. A neighbour *lags* if it is much
//! slower than the others, and is *timely* otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Exchange;

/// A piece with more holders than this is spreading, so a neighbour that does not send it is probably just busy.
const RARE_HOLDERS_MAX: usize = 2;

/// A client that has waited this long for a piece gets it before the pieces that would complete other blobs sooner.
const STARVED_AFTER: Duration = Duration::from_millis(1_500);

/// What this node expects of a neighbour about a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Wait {
    /// The neighbour begins to send the piece.
    Begin,
    /// The neighbour sends the rest of the piece.
    Rest,
    /// The neighbour sends any piece, as the parent in the chain.
    Any,
    /// The neighbour confirms the piece.
    Confirmation,
    /// The neighbour passes the piece on, so that a source need not send it again.
    Forwarding,
    /// The neighbour's client gets the piece for which it waits.
    Client,
    /// The neighbour begins the piece for which a client of this node waits. It may be busy without lagging.
    OwnClient,
}

impl<P: Copy + Ord> Exchange<P> {
    /// Notes what this node waits for at `now`, and returns the neighbours that have kept it waiting for at least
    /// `patience`.
    ///
    /// If a neighbour keeps a client of this node waiting, others are asked instead. Call this several times a second.
    pub fn overdue(&mut self, now: Duration, patience: Duration) -> BTreeSet<P> {
        let with_start = |wait| (wait, self.waits.get(&wait).copied().unwrap_or(now));
        self.waits = self.current_waits().into_iter().map(with_start).collect::<BTreeMap<_, _>>();
        for (node, neighbour) in &mut self.neighbours {
            let since = self.waits.get(&(Wait::Client, *node, neighbour.status.next));
            let is_starved = since.is_some_and(|since| now >= *since + STARVED_AFTER);
            neighbour.starved_of = is_starved.then_some(neighbour.status.next);
        }
        // The neighbour gives the piece priority only after `STARVED_AFTER`, so the limit includes that time.
        let busy = self
            .waited(now, patience.saturating_add(STARVED_AFTER))
            .find(|(wait, _)| *wait == Wait::OwnClient);
        if let Some((_, neighbour)) = busy {
            self.reassign_requests(neighbour);
        }
        let overdue =
            self.waited(now, patience).filter(|(wait, _)| !matches!(wait, Wait::Client | Wait::OwnClient));
        overdue.map(|(_, neighbour)| neighbour).collect()
    }

    /// The waits that have lasted for `time`.
    fn waited(&self, now: Duration, time: Duration) -> impl Iterator<Item = (Wait, P)> {
        let long = self.waits.iter().filter(move |(_, since)| now.saturating_sub(**since) >= time);
        long.map(|((wait, neighbour, _), _)| (*wait, *neighbour))
    }

    /// Everything that this node waits for now, as the kind of wait, the neighbour and the piece.
    fn current_waits(&self) -> Vec<(Wait, P, usize)> {
        let mut waits: Vec<_> =
            self.arriving.iter().map(|(piece, from)| (Wait::Rest, *from, *piece)).collect();
        let next = self.status().next;
        if let Some(asked) = self.asked.get(next).copied().flatten()
            && !self.is_paused
            && !self.is_following()
            && self.is_missing(next)
        {
            waits.push((Wait::OwnClient, asked, next));
        }
        for (to, neighbour) in &self.neighbours {
            if !neighbour.holds(neighbour.status.next) {
                waits.push((Wait::Client, *to, neighbour.status.next));
            }
            waits.extend(neighbour.on_way.iter().map(|piece| (Wait::Confirmation, *to, *piece)));
        }
        // This wait concerns no particular piece, so 0 is a placeholder.
        waits.extend(self.owed().map(|(parent, _)| (Wait::Any, parent, 0)));
        // A node with a place serves the chain first, so only its successor can tell whether it withholds pieces.
        let is_unplaced = |node: &P| !self.places.contains_key(node);
        let may_wait = self.is_awaited && !self.is_paused && !self.is_following();
        for piece in 0..self.have.length() {
            if let Some(asked) = self.asked[piece]
                && may_wait
                && self.is_missing(piece)
                && is_unplaced(&asked)
                && self.timely_holders(piece).any(|holder| holder != asked)
                && self.forwarders(piece).count() <= RARE_HOLDERS_MAX
            {
                waits.push((Wait::Begin, asked, piece));
            }
            // A source waits for the receivers of a piece to pass it on, while others still ask the source for it.
            if self.is_source
                && self.sent[piece] > 0
                && self.is_requested(piece)
                && self.forwarders(piece).count() <= self.sent[piece] as usize
            {
                let holders = self
                    .forwarders(piece)
                    .filter(|node| !self.neighbours[node].on_way.contains(&piece) && is_unplaced(node));
                waits.extend(holders.map(|holder| (Wait::Forwarding, holder, piece)));
            }
        }
        waits
    }

    /// The neighbours that are asked for pieces, or are sending some.
    #[must_use]
    pub fn suppliers(&self) -> BTreeSet<P> {
        let missing = (0..self.have.length()).filter(|piece| self.is_missing(*piece));
        let senders = missing
            .filter_map(|piece| if self.is_following() { self.supply.parent() } else { self.asked[piece] });
        senders.chain(self.arriving.values().copied()).collect()
    }

    /// The neighbours that have yet to confirm pieces.
    pub fn receivers(&self) -> impl Iterator<Item = P> {
        self.neighbours.iter().filter(|(_, neighbour)| !neighbour.on_way.is_empty()).map(|(to, _)| *to)
    }

    /// Whether a neighbour lags: see [`Exchange::avoid`].
    #[must_use]
    pub fn lags(&self, neighbour: P) -> bool {
        self.neighbours.get(&neighbour).is_some_and(|neighbour| neighbour.lags)
    }

    /// Records which neighbours lag. They are asked only for pieces that no other neighbour has, and a source serves
    /// them last.
    pub fn avoid(&mut self, lags: impl Fn(P) -> bool) {
        let mut recovered = Vec::new();
        for (node, neighbour) in &mut self.neighbours {
            let has_lagged = std::mem::replace(&mut neighbour.lags, lags(*node));
            if has_lagged && !neighbour.lags {
                recovered.push(*node);
            }
        }
        self.choose_parent();
        let mut backlogs = self.backlogs();
        for piece in 0..self.have.length() {
            // A piece that only lagging neighbours have received counts as not sent yet.
            if self.sent[piece] > 0 && self.forwarders(piece).next().is_none() {
                self.sent[piece] = 0;
            }
            if self.have.contains(piece) {
                continue;
            }
            let mut holders: Vec<P> = self.timely_holders(piece).collect();
            // If a lagging neighbour is sending the piece, mark it as missing so that another neighbour is asked too.
            // The slow transfer goes on, and the first complete copy is used.
            if !holders.is_empty() && self.arriving.get(&piece).is_some_and(|from| self.lags(*from)) {
                self.failed(piece);
            }
            if let Some(asked) = self.asked[piece]
                && self.is_missing(piece)
            {
                holders.retain(|holder| self.lags(asked) || recovered.contains(holder));
                holders.into_iter().for_each(|holder| self.consider_asking(piece, holder, &mut backlogs));
            }
        }
    }

    fn timely_holders(&self, piece: usize) -> impl Iterator<Item = P> {
        let timely = self.neighbours.iter().filter(|(_, neighbour)| !neighbour.lags);
        timely.filter(move |(_, neighbour)| neighbour.holds(piece)).map(|(node, _)| *node)
    }

    /// The neighbours that have received a piece, and can be expected to pass it on.
    pub(super) fn forwarders(&self, piece: usize) -> impl Iterator<Item = P> {
        self.timely_holders(piece).filter(|holder| !self.neighbours[holder].is_source)
    }

    fn is_requested(&self, piece: usize) -> bool {
        let mut lacking =
            self.neighbours.values().filter(|neighbour| !neighbour.lags && !neighbour.holds(piece));
        lacking.any(|neighbour| neighbour.asks.contains(piece))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{PieceSet, Status};

    const PATIENCE: Duration = Duration::from_secs(2);

    fn lacking(pieces: &[usize]) -> Status {
        let mut lacks = PieceSet::empty(4);
        pieces.iter().for_each(|piece| _ = lacks.insert(*piece));
        Status { lacks, inbound: 0, next: 0 }
    }

    fn overdue(exchange: &mut Exchange<char>) -> String {
        assert!(exchange.overdue(Duration::ZERO, PATIENCE).is_empty());
        exchange.overdue(PATIENCE, PATIENCE).into_iter().collect()
    }

    /// A receiver, the source `s`, and the neighbour `a`, which has piece 0.
    fn receiver() -> Exchange<char> {
        let mut exchange = Exchange::new(PieceSet::empty(4), 1);
        exchange.on_status('s', lacking(&[]));
        exchange.on_status('a', lacking(&[1, 2, 3]));
        exchange
    }

    #[test]
    fn a_piece_that_is_withheld_or_trickles_comes_from_another_neighbour() {
        for has_begun in [false, true] {
            let mut exchange = receiver();
            assert!(!has_begun || exchange.begun('a', 0));
            assert!(!exchange.asks('s').contains(0));
            assert_eq!(overdue(&mut exchange), "a", "the source is the only holder of the others");
            exchange.avoid(|node| node == 'a');
            assert!(exchange.asks('s').contains(0) && exchange.status().lacks.contains(0));
            exchange.on_status('a', lacking(&[2, 3]));
            assert!(exchange.asks('a').is_empty());
            exchange.avoid(|_| false);
            assert_eq!(exchange.asks('a').count(), 2, "it has recovered");
        }
    }

    #[test]
    fn a_client_does_not_wait_long_for_a_neighbour_that_sends_other_pieces() {
        for is_awaited in [true, false] {
            let mut exchange = receiver();
            exchange.set_awaited(is_awaited);
            for neighbour in ['b', 'c'] {
                exchange.on_status(neighbour, lacking(&[1, 2, 3]));
            }
            let asked = |exchange: &Exchange<char>| -> String {
                "sabc".chars().filter(|neighbour| exchange.asks(*neighbour).contains(0)).collect()
            };
            assert_eq!(overdue(&mut exchange), "", "the piece is spreading");
            assert_eq!(asked(&exchange), "a");
            assert!(exchange.begun('s', 1));
            exchange.arrived(1);
            assert!(exchange.overdue(PATIENCE + STARVED_AFTER, PATIENCE).is_empty());
            let expected: &[&str] = if is_awaited { &["b", "c"] } else { &["a"] };
            assert!(expected.contains(&asked(&exchange).as_str()), "{}", asked(&exchange));
        }
    }

    #[test]
    fn the_only_holder_of_a_piece_goes_on_although_it_lags() {
        let mut exchange = receiver();
        assert!(exchange.begun('s', 1));
        exchange.avoid(|node| node == 's');
        assert!(!exchange.status().lacks.contains(1) && exchange.asks('s').contains(2));
    }

    #[test]
    fn a_client_that_has_waited_long_comes_before_a_blob_that_is_almost_complete() {
        let [mut large, mut small] = [&[0, 1, 2, 3][..], &[0]].map(|lacks| {
            let mut source = Exchange::new(PieceSet::full(4), 1);
            source.on_status('a', lacking(lacks));
            source.on_request('a', PieceSet::full(4));
            source
        });
        let almost_complete = small.propose().unwrap().urgency;
        assert!(large.propose().unwrap().urgency > almost_complete);
        assert_eq!(overdue(&mut large), "");
        assert!(large.propose().is_some_and(|choice| choice.piece == 0 && choice.urgency < almost_complete));
    }

    #[test]
    fn a_source_sends_again_what_its_receiver_does_not_pass_on() {
        let mut source = Exchange::new(PieceSet::full(4), 1);
        source.on_status('a', lacking(&[0]));
        source.on_request('a', PieceSet::full(4));
        assert_eq!(source.choose(), Some(('a', 0)));
        source.confirmed('a', 0);
        source.on_status('a', lacking(&[1, 2, 3]));
        source.on_status('b', lacking(&[0, 1, 2, 3]));
        source.on_request('b', PieceSet::full(4));
        assert_eq!(overdue(&mut source), "a");
        source.avoid(|node| node == 'a');
        assert_eq!(source.choose(), Some(('b', 0)));
    }
}
