//! Sums up a node's transfers over all blobs.
//!
//! The layers of an image share the links, and a small layer has too few pieces to show who is busy. So every choice of
//! a piece counts the pieces of all layers, as if they were one blob.
//!
//! Nodes with a *place* form a *chain*, in which each passes all pieces on to the next. The chain has priority. A node
//! that lags or has left the chain *gives way*: it gets only the bandwidth that the chain leaves unused.

use std::collections::BTreeMap;

/// What a node knows of the transfers to its neighbours, summed over its exchanges by [`Exchange::add_to`](crate::Exchange::add_to).
#[derive(Debug)]
pub struct Traffic<P> {
    neighbours: BTreeMap<P, Flow>,
    /// The pieces that this node has sent and that are not confirmed.
    pub(crate) unconfirmed: usize,
    /// The most urgent demand of the chain, over all blobs.
    pub(crate) chain: Demand,
    /// Whether a piece is on its way to a node that gives way to the chain.
    pub(crate) is_sending_aside: bool,
    /// Whether a piece is being written to a node that has no place and does not lag.
    pub(crate) is_writing_outside: bool,
}

/// What the next node of the chain wants of this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Demand {
    Nothing,
    /// The next node wants pieces that this node does not have yet.
    Later,
    /// The next node wants pieces that this node has.
    Now,
}

/// The receivers for which the link of a node has room.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Room {
    /// Only the nodes of the chain.
    Chain,
    /// All but those that give way to the chain.
    Timely,
    All,
}

/// The piece counts of one neighbour.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Flow {
    /// The pieces that the neighbour lacks and is not receiving.
    pub(crate) missing: usize,
    /// The pieces that the neighbour is receiving, from any node.
    pub(crate) inbound: usize,
    /// The pieces that this node has sent to the neighbour.
    pub(crate) sent: usize,
    /// The pieces that this node is writing to the neighbour.
    pub(crate) unwritten: usize,
}

impl Flow {
    pub(crate) fn plus(self, other: Self) -> Self {
        self.combined(other, usize::saturating_add)
    }

    fn combined(self, other: Self, with: fn(usize, usize) -> usize) -> Self {
        Self {
            missing: with(self.missing, other.missing),
            inbound: with(self.inbound, other.inbound),
            sent: with(self.sent, other.sent),
            unwritten: with(self.unwritten, other.unwritten),
        }
    }
}

impl<P> Default for Traffic<P> {
    fn default() -> Self {
        Self {
            neighbours: BTreeMap::new(),
            unconfirmed: 0,
            chain: Demand::Nothing,
            is_sending_aside: false,
            is_writing_outside: false,
        }
    }
}

impl<P: Ord> Traffic<P> {
    /// Decides which receivers may get a piece now. Nodes outside the chain get one piece at a time, so that the chain
    /// can always begin a transfer.
    pub(crate) fn room(&self) -> Room {
        match self.chain {
            Demand::Nothing => Room::All,
            _ if self.is_writing_outside => Room::Chain,
            Demand::Later if !self.is_sending_aside => Room::All,
            Demand::Later | Demand::Now => Room::Timely,
        }
    }

    pub(crate) fn add(&mut self, neighbour: P, flow: Flow) {
        let sum = self.neighbours.entry(neighbour).or_default();
        *sum = sum.plus(flow);
    }

    /// A neighbour's counts over all blobs, minus `flow`, which holds the counts of one blob.
    pub(crate) fn without(&self, neighbour: &P, flow: Flow) -> Flow {
        self.neighbours.get(neighbour).copied().unwrap_or_default().combined(flow, usize::saturating_sub)
    }
}
