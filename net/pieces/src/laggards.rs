//! Decides which nodes lag, that is, hold up this node's transfers of the pieces of blobs. The verdict applies to all
//! blobs, so each layer benefits from what earlier layers showed.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The number of transfers whose durations are kept.
const SAMPLES_MAX: usize = 32;
/// The minimum number of transfers for an estimate of the usual duration.
const SAMPLES_MIN: usize = 4;

/// Shorter pieces count as this many bytes, because their time is mostly latency.
const PIECE_BYTES_MIN: u64 = 256 << 10;

/// A piece is overdue after this multiple of the usual transfer time (the 75th percentile).
const OVERDUE_FACTOR: u32 = 4;

/// No piece is overdue before this time, which covers the retransmission of lost packets.
const OVERDUE_MIN: Duration = Duration::from_millis(1_500);

/// Links are fast if [`PIECE_BYTES_MIN`] take at most this long, as at 35 Mbit/s.
const FAST_PIECE_MAX: Duration = Duration::from_millis(60);

/// The maximum length of a block, and that of a streamed one on fast links.
pub const BLOCK_BYTES_MAX: usize = 64 << 10;

/// The size of a streamed block on other links: with its headers, it fills one TLS record.
const SMALL_BLOCK_BYTES: usize = (16 << 10) - 64;

/// How long a node counts as lagging, unless it sends a piece in time. Then it gets another chance.
const LAGS_FOR: Duration = Duration::from_secs(30);

/// The nodes that are much slower than the others. Times are those of the caller's monotonic clock.
///
/// Nodes are compared with the usual transfer time at this node. So if this node's own link is slow, no other node is
/// blamed.
#[derive(Debug)]
pub struct Laggards<P> {
    /// The durations of the latest transfers in nanoseconds, scaled to a piece of [`PIECE_BYTES_MIN`].
    samples: VecDeque<u128>,
    nodes: BTreeMap<P, LastEvent>,
}

/// The last event of a node, and its time.
#[derive(Clone, Copy, Debug)]
enum LastEvent {
    Delivered(Duration),
    Lagged(Duration),
    /// The node was skipped by its successor in the chain (a line of nodes that pass pieces on).
    Skipped(Duration),
}

impl<P> Default for Laggards<P> {
    fn default() -> Self {
        Self { samples: VecDeque::new(), nodes: BTreeMap::new() }
    }
}

impl<P: Copy + Ord> Laggards<P> {
    /// The time after which a piece of this size is overdue; `None` until some pieces were transferred.
    #[must_use]
    pub fn patience(&self, piece_bytes: u64) -> Option<Duration> {
        Some((self.usual(piece_bytes)? * OVERDUE_FACTOR).max(OVERDUE_MIN))
    }

    /// The time after which a node gives up streaming a piece of this size, well before the receiver finds it overdue.
    #[must_use]
    pub fn streaming_limit(&self, piece_bytes: u64) -> Option<Duration> {
        Some(self.patience(piece_bytes)? / 2)
    }

    /// The size of the blocks in which a piece is streamed. Each hop adds the time of one, so they are small unless the
    /// links are known to be fast. There, small ones would cost too much CPU time.
    #[must_use]
    pub fn streamed_block_bytes(&self) -> usize {
        let is_fast = self.usual(PIECE_BYTES_MIN).is_some_and(|usual| usual <= FAST_PIECE_MAX);
        if is_fast { BLOCK_BYTES_MAX } else { SMALL_BLOCK_BYTES }
    }

    /// The usual transfer time of a piece of this size.
    fn usual(&self, piece_bytes: u64) -> Option<Duration> {
        let mut samples: Vec<u128> = self.samples.iter().copied().collect();
        samples.sort_unstable();
        if samples.len() < SAMPLES_MIN {
            return None;
        }
        let usual = samples.get(samples.len() * 3 / 4)?;
        let usual = usual * u128::from(piece_bytes.max(PIECE_BYTES_MIN)) / u128::from(PIECE_BYTES_MIN);
        Some(Duration::from_nanos(u64::try_from(usual).ok()?))
    }

    /// Records the duration of a piece's transfer, in either direction.
    pub fn transferred(&mut self, bytes: u64, took: Duration) {
        self.samples.truncate(SAMPLES_MAX - 1);
        let bytes = u128::from(bytes.max(PIECE_BYTES_MIN));
        self.samples.push_front(took.as_nanos() * u128::from(PIECE_BYTES_MIN) / bytes);
    }

    /// Records a piece from a node.
    ///
    /// If the piece came in time, the node counts as busy rather than lagging. A node that already lags recovers only
    /// if the piece came `OVERDUE_FACTOR` times faster than the limit.
    pub fn received(&mut self, now: Duration, from: P, bytes: u64, took: Duration) {
        let margin = if self.lags(now, from) { OVERDUE_FACTOR } else { 1 };
        if took * margin <= self.patience(bytes).unwrap_or(OVERDUE_MIN) {
            self.nodes.insert(from, LastEvent::Delivered(now));
        }
        self.transferred(bytes, took);
    }

    /// Records that a node has held up a piece for `waited`. The node then lags, unless it has sent other pieces
    /// meanwhile. Returns whether it has just begun to lag.
    pub fn overdue(&mut self, now: Duration, node: P, waited: Duration) -> bool {
        let is_busy = matches!(self.nodes.get(&node), Some(LastEvent::Delivered(at)) if now < *at + waited);
        let begins_to_lag = !self.lags(now, node) && !is_busy;
        if begins_to_lag {
            self.nodes.insert(node, LastEvent::Lagged(now));
        }
        begins_to_lag
    }

    /// Whether `node` lags, so that other nodes are preferred.
    #[must_use]
    pub fn lags(&self, now: Duration, node: P) -> bool {
        matches!(self.nodes.get(&node), Some(LastEvent::Lagged(at) | LastEvent::Skipped(at)) if now < *at + LAGS_FOR)
    }

    /// Records that its successor in the chain has skipped `node`, which therefore lags.
    pub fn skipped(&mut self, now: Duration, node: P) {
        self.nodes.insert(node, LastEvent::Skipped(now));
    }

    /// Whether a node lags because it was skipped. Its reports that other nodes lag then mean nothing: all nodes look
    /// slow from behind its link.
    #[must_use]
    pub fn was_skipped(&self, now: Duration, node: P) -> bool {
        self.lags(now, node) && matches!(self.nodes.get(&node), Some(LastEvent::Skipped(_)))
    }

    /// Forgets the events that no longer count.
    pub fn sweep(&mut self, now: Duration) {
        self.nodes.retain(
            |_, (LastEvent::Delivered(at) | LastEvent::Lagged(at) | LastEvent::Skipped(at))| {
                now < *at + LAGS_FOR
            },
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn after_pieces_of(took: Duration) -> Laggards<char> {
        let mut laggards = Laggards::default();
        (0..8).for_each(|_| laggards.transferred(PIECE_BYTES_MIN, took));
        laggards
    }

    #[test]
    fn the_patience_grows_with_the_time_that_pieces_usually_take() {
        assert_eq!(Laggards::<char>::default().patience(PIECE_BYTES_MIN), None);
        let mut fast = after_pieces_of(SECOND / 100);
        fast.transferred(PIECE_BYTES_MIN, 60 * SECOND);
        assert_eq!(fast.patience(PIECE_BYTES_MIN), Some(OVERDUE_MIN));
        let slow = after_pieces_of(2 * SECOND);
        assert_eq!(
            [1, 2 * PIECE_BYTES_MIN].map(|bytes| slow.patience(bytes)),
            [8, 16].map(|n| Some(n * SECOND))
        );
    }

    #[test]
    fn a_node_that_is_slower_than_most_but_delivers_does_not_lag() {
        let mut laggards = after_pieces_of(SECOND / 2);
        laggards.received(SECOND, 'a', PIECE_BYTES_MIN, SECOND);
        assert!(!laggards.overdue(2 * SECOND, 'a', 2 * SECOND));
    }

    #[test]
    fn a_node_lags_until_it_delivers_in_time_or_gets_another_chance() {
        let mut laggards = after_pieces_of(SECOND / 100);
        assert!(laggards.overdue(SECOND, 'a', SECOND) && laggards.overdue(SECOND, 'b', SECOND));
        laggards.received(9 * SECOND, 'a', PIECE_BYTES_MIN, 8 * SECOND);
        assert!(laggards.lags(9 * SECOND, 'a') && !laggards.lags(SECOND + LAGS_FOR, 'a'));
        laggards.received(9 * SECOND, 'b', PIECE_BYTES_MIN, SECOND / 50);
        assert!(!laggards.lags(9 * SECOND, 'b'));
        assert!(
            !laggards.overdue(10 * SECOND, 'b', 2 * SECOND),
            "it is busy with other pieces for this node"
        );
    }
}
