//! Hands out the places of a chain (a line of nodes that pass pieces on), in the order in which nodes begin to pull.
//!
//! One member keeps the queue of a repository. Its [`Ticket`] gives a node a place, and names the few nodes before it.
//! So the chain is set up after one round trip, and a node has about twelve neighbours however long the chain is. A
//! ticket is only a hint: a node whose predecessors fail asks a node that has the whole blob, and a node without a
//! ticket chooses a place after measuring its own rate.
//!
//! Example: A, B and C begin to pull in this order. C gets place 3 and the names A and B. It reads from B, and from A
//! if B fails. If B is slow, B asks again, and gets place 4 behind C.

use std::collections::VecDeque;
use std::time::Duration;

use crate::place::Place;

/// The number of nodes that a ticket names: the parent (the node directly before), and spares in case the parent fails
/// or moves to the end.
pub const PREDECESSORS: usize = 6;

/// The maximum number of tickets within [`BURST`]. Each hop adds its latency and the time of a block or
/// piece, so with more nodes it is faster to request pieces than to extend the chain.
const TICKETS_MAX: usize = 80;
/// The period to which `TICKETS_MAX` applies.
const BURST: Duration = Duration::from_secs(10);

/// A node that comes this long after the one before it is late.
const LATE_AFTER: Duration = Duration::from_secs(2);

/// A node that has asked this long ago has probably finished.
const FORGOTTEN_AFTER: Duration = Duration::from_mins(10);

/// A place in a chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ticket<P> {
    /// Tells this queue from others, whose numbers mean something else.
    pub queue: u32,
    pub number: u32,
    /// The nodes before this place, the nearest last.
    pub predecessors: Vec<P>,
    /// Whether the nearest predecessor began long before this node. It may then be slow, or may have pulled another
    /// image.
    pub is_late: bool,
    /// The first of the nodes that began together with this one; `None` if that is this node. Among caches, it fetches
    /// the blobs for all.
    pub head: Option<P>,
}

impl<P> Ticket<P> {
    pub(crate) fn place(&self, speed: u8) -> Place {
        Place { number: self.number, lot: self.queue | Place::OF_QUEUE, speed }
    }
}

/// The nodes that pull from one repository. Times are those of the caller's monotonic clock.
#[derive(Debug)]
pub struct Queue<P> {
    id: u32,
    last_number: u32,
    /// The latest nodes, each once, and when they asked.
    nodes: VecDeque<(P, Duration)>,
}

impl<P: Copy + Eq> Queue<P> {
    /// `id` should be random.
    #[must_use]
    pub fn new(id: u32) -> Self {
        Self { id, last_number: 0, nodes: VecDeque::new() }
    }

    /// Gives a node the last place, even if it already had a place. `None` if the chain would become too long.
    pub fn issue(&mut self, now: Duration, node: P) -> Option<Ticket<P>> {
        self.nodes.retain(|(queued, at)| *queued != node && now < *at + FORGOTTEN_AFTER);
        if self.nodes.len() == TICKETS_MAX {
            // A full queue issues a ticket only if its oldest one is older than `BURST`.
            self.nodes.pop_front_if(|(_, at)| now >= *at + BURST)?;
        }
        let first_named = self.nodes.len().saturating_sub(PREDECESSORS);
        let predecessors = self.nodes.range(first_named..).map(|(queued, _)| *queued).collect();
        let is_late = self.nodes.back().is_some_and(|(_, at)| now >= *at + LATE_AFTER);
        let head = self.head(now);
        self.nodes.push_back((node, now));
        self.last_number = self.last_number.wrapping_add(1);
        Some(Ticket { queue: self.id, number: self.last_number, predecessors, is_late, head })
    }

    /// The earliest node after which no node was late, including one that comes `now`.
    fn head(&self, now: Duration) -> Option<P> {
        let mut head = None;
        let mut next_at = now;
        for (node, at) in self.nodes.iter().rev() {
            if next_at >= *at + LATE_AFTER {
                break;
            }
            head = Some(*node);
            next_at = *at;
        }
        head
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_asks_again_moves_behind_all_others() {
        let mut queue = Queue::new(7);
        let tickets = ['a', 'b', 'c', 'b'].map(|node| queue.issue(Duration::ZERO, node).unwrap());
        assert!(tickets.is_sorted_by(|one, next| one.place(0) < next.place(0)));
        assert_eq!(tickets.map(|ticket| String::from_iter(ticket.predecessors)), ["", "a", "ab", "ac"]);
        assert!(queue.issue(LATE_AFTER, 'd').unwrap().is_late);
        assert!(queue.issue(LATE_AFTER + FORGOTTEN_AFTER, 'e').unwrap().predecessors.is_empty());
    }

    #[test]
    fn a_late_node_is_the_head_of_those_that_follow_it() {
        let mut queue = Queue::new(7);
        let heads = [(0, 'a'), (1, 'b'), (2, 'c'), (4, 'd'), (5, 'e')]
            .map(|(seconds, node)| queue.issue(Duration::from_secs(seconds), node).unwrap().head);
        assert_eq!(heads, [None, Some('a'), Some('a'), None, Some('d')]);
    }

    #[test]
    fn only_a_burst_of_too_many_nodes_gets_no_tickets() {
        let mut queue = Queue::new(7);
        assert_eq!((0..1_000).filter_map(|node| queue.issue(Duration::ZERO, node)).count(), TICKETS_MAX);
        for node in 0..1_000 {
            let ticket = queue.issue(BURST + Duration::from_secs(node) / 4, 1_000 + node).unwrap();
            assert_eq!(ticket.predecessors.len(), PREDECESSORS);
        }
    }
}
