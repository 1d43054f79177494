//! Decides which neighbour is asked for each missing piece.
//!
//! In `asked`, `None` means that all neighbours are asked for the piece. A *source* had the whole blob from the
//! beginning, and a *holder* is any neighbour that has the piece. A node that is *following* a chain asks only its
//! parent, the node before it. An update is *due* if it has yet to be sent to a neighbour.

use std::collections::BTreeMap;

use super::{Due, Exchange};
use crate::piece_set::PieceSet;

impl<P: Copy + Ord> Exchange<P> {
    /// Records that a client needs a piece ahead of the normal order. Returns `false` if that changes nothing.
    pub fn want(&mut self, piece: usize) -> bool {
        let is_new = piece < self.have.length() && self.wanted.replace(piece) != Some(piece);
        if is_new {
            self.ask(piece, None);
            if self.is_following() { self.ask_anew() } else { self.notify_all() }
        }
        is_new
    }

    /// The pieces that a neighbour is asked for.
    #[must_use]
    pub fn asks(&self, neighbour: P) -> PieceSet {
        let mut asks = PieceSet::empty(self.have.length());
        for (piece, asked) in self.asked.iter().enumerate() {
            let is_asked = if self.is_following() && self.wanted != Some(piece) {
                self.supply.parent() == Some(neighbour)
            } else {
                asked.is_none_or(|asked| asked == neighbour)
            };
            if !self.is_paused && is_asked && !self.have.contains(piece) {
                asks.insert(piece);
            }
        }
        asks
    }

    /// Pauses or resumes the exchange. A paused exchange asks for nothing. Only the pieces that have begun still
    /// arrive.
    pub fn set_paused(&mut self, is_paused: bool) {
        if self.is_paused != is_paused {
            self.is_paused = is_paused;
            self.ask_anew();
        }
    }

    /// Marks the status and the requested pieces as due for all neighbours.
    pub(super) fn ask_anew(&mut self) {
        for neighbour in self.neighbours.keys() {
            let due = self.due.entry(*neighbour).or_default();
            *due = Due { status: true, asks: true, ..*due };
        }
    }

    /// Asks all neighbours for everything until the next piece arrives, because some do not send what they are asked for.
    pub fn ask_all(&mut self) {
        self.notify_all();
        if !self.asks_all {
            self.asks_all = true;
            (0..self.have.length()).for_each(|piece| self.ask(piece, None));
            self.ask_anew();
        }
    }

    /// Moves the requests of `instead_of`, which is busy or withholds pieces, to other neighbours that can forward
    /// them. Unlike [`Exchange::ask_all`], this causes at most one duplicate of a piece.
    pub(super) fn reassign_requests(&mut self, instead_of: P) {
        for piece in 0..self.have.length() {
            if self.asked[piece] != Some(instead_of) || !self.is_missing(piece) {
                continue;
            }
            let forwarders: Vec<P> = self.forwarders(piece).filter(|node| *node != instead_of).collect();
            if let Some(forwarder) = self.random.choice(forwarders) {
                self.ask(piece, Some(forwarder));
            }
        }
    }

    fn ask(&mut self, piece: usize, neighbour: Option<P>) {
        let before = std::mem::replace(&mut self.asked[piece], neighbour);
        if before != neighbour && !self.is_following() {
            let affects_all = before.is_none() || neighbour.is_none();
            let is_affected = |node: &&P| affects_all || before == Some(**node) || neighbour == Some(**node);
            for node in self.neighbours.keys().filter(is_affected) {
                self.due.entry(*node).or_default().asks = true;
            }
        }
    }

    /// The number of pieces that each neighbour is asked for and has not begun to send.
    pub(super) fn backlogs(&self) -> BTreeMap<P, usize> {
        let mut counts = BTreeMap::new();
        for (piece, asked) in self.asked.iter().enumerate() {
            if let Some(asked) = asked
                && self.is_missing(piece)
            {
                *counts.entry(*asked).or_default() += 1;
            }
        }
        counts
    }

    /// Decides whether to ask `holder` for a piece that it now has.
    ///
    /// The neighbour that was asked first keeps the request if it has little else to send, because it would have begun
    /// to send before it learned of the change. Sources are asked only if no other neighbour has the piece, and they
    /// share the work among themselves. `backlogs` comes from [`Exchange::backlogs`].
    pub(super) fn consider_asking(&mut self, piece: usize, holder: P, backlogs: &mut BTreeMap<P, usize>) {
        let sources = || self.neighbours.values().filter(|neighbour| neighbour.is_source).count();
        let is_source = |node: P| self.neighbours.get(&node).is_some_and(|neighbour| neighbour.is_source);
        let is_better = match self.asked[piece] {
            None => true,
            Some(current) if self.lags(current) != self.lags(holder) => self.lags(current),
            Some(current) if is_source(current) => {
                !is_source(holder) || self.random.usize(0..sources().max(1)) == 0
            }
            Some(current) => {
                let backlog = |neighbour| backlogs.get(&neighbour).copied().unwrap_or(0);
                current != holder && !is_source(holder) && backlog(current) > backlog(holder) + 1
            }
        };
        if is_better {
            if let Some(backlog) = self.asked[piece].and_then(|current| backlogs.get_mut(&current)) {
                *backlog = backlog.saturating_sub(1);
            }
            *backlogs.entry(holder).or_default() += 1;
            self.ask(piece, Some(holder));
        }
    }

    /// Asks others for the pieces that a neighbour was asked for but does not have.
    pub(super) fn reassign_lost(&mut self, instead_of: P) {
        let is_lost = |piece: &usize| {
            self.asked[*piece] == Some(instead_of)
                && !self.have.contains(*piece)
                && !self.neighbours.get(&instead_of).is_some_and(|neighbour| neighbour.holds(*piece))
        };
        let lost: Vec<usize> = (0..self.asked.len()).filter(is_lost).collect();
        let mut backlogs = if lost.is_empty() { BTreeMap::new() } else { self.backlogs() };
        for piece in lost {
            self.ask(piece, None);
            let holders = self.neighbours.iter().filter(|(_, neighbour)| neighbour.holds(piece));
            let holders: Vec<P> = holders.map(|(holder, _)| *holder).collect();
            holders.into_iter().for_each(|holder| self.consider_asking(piece, holder, &mut backlogs));
        }
    }

    /// Asks only `sender`, which has just delivered, for the pieces that all neighbours were asked for. Otherwise the
    /// neighbours would all send the same pieces.
    pub(super) fn ask_only(&mut self, sender: P) {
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

    /// Gives more work to the neighbour `idle` once it has sent everything that it was asked for. It takes over half of
    /// the other neighbours' requests that it can serve.
    pub(super) fn keep_busy(&mut self, idle: P) {
        let Some(neighbour) = self.neighbours.get(&idle).filter(|neighbour| !neighbour.lags) else { return };
        let missing: Vec<usize> = (0..self.have.length()).filter(|piece| self.is_missing(*piece)).collect();
        if missing.iter().any(|piece| self.asked[*piece].is_none_or(|asked| asked == idle)) {
            return;
        }
        // A source takes over requests only from other sources, to save its bandwidth.
        let may_ask = |piece: &usize| {
            let asked = self.asked[*piece].and_then(|asked| self.neighbours.get(&asked));
            neighbour.holds(*piece) && (!neighbour.is_source || asked.is_some_and(|asked| asked.is_source))
        };
        let movable: Vec<usize> = missing.into_iter().filter(may_ask).collect();
        movable.into_iter().step_by(2).for_each(|piece| self.ask(piece, Some(idle)));
    }
}
