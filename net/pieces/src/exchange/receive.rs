//! Tracks the pieces that are being received, and which neighbours must learn of them.

use super::{Exchange, INBOUND_MAX};

impl<P: Copy + Ord> Exchange<P> {
    /// Records that a neighbour begins to send a piece. Returns `false` if the neighbour must stop, because this node
    /// has the piece, already receives it, or is paused.
    pub fn begun(&mut self, from: P, piece: usize) -> bool {
        if piece >= self.have.length() || !self.is_missing(piece) || self.is_paused {
            return false;
        }
        self.arriving.insert(piece, from);
        self.streamed = self.may_stream_from(from).then_some(piece);
        let asked = self.asked[piece];
        let has_low_latency = self.has_low_latency();
        for (node, neighbour) in self.neighbours.iter().filter(|(node, _)| **node != from) {
            // A neighbour needs this node's status (the pieces that it still lacks) if the neighbour could start
            // sending a duplicate, or could ask for the piece. On a link with high latency, a neighbour sends only
            // pieces that it was asked for.
            let may_send = has_low_latency || asked.is_none_or(|asked| asked == *node);
            if !self.needs_each_status(*node, neighbour) {
                self.has_unsent_status = true;
            } else if may_send || !neighbour.holds(piece) {
                self.due.entry(*node).or_default().status = true;
            }
        }
        true
    }

    /// Records that a piece was received and verified.
    pub fn arrived(&mut self, piece: usize) {
        let was_busy = self.arriving.len() > INBOUND_MAX / 2;
        let from = self.arriving.remove(&piece);
        self.have.insert(piece);
        match from {
            // The other neighbours got a status when the piece began. The sender needs one now: it stops sending
            // while it believes that this node receives `INBOUND_MAX` pieces.
            Some(from) if !was_busy && !self.has_low_latency() && !self.is_complete() => {
                self.due.entry(from).or_default().status = true;
            }
            // In a chain (a line of nodes that pass pieces on), only some neighbours need every status.
            Some(_) if self.role.place().is_some() && !self.is_complete() => {
                for (node, neighbour) in &self.neighbours {
                    if self.needs_each_status(*node, neighbour) {
                        self.due.entry(*node).or_default().status = true;
                    }
                }
            }
            // This node has room for another piece, which any neighbour may send.
            _ => self.notify_all(),
        }
        if let Some(from) = from {
            // If all neighbours were asked for everything, stop that now that one of them has delivered.
            if std::mem::take(&mut self.asks_all) {
                self.ask_only(from);
                if self.is_following() {
                    self.ask_anew();
                }
            }
            self.keep_busy(from);
        }
    }

    /// Records that a piece was not received completely, or was wrong.
    pub fn failed(&mut self, piece: usize) {
        self.arriving.remove(&piece);
        self.notify_all();
    }
}
