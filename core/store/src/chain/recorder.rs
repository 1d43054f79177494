//! Records the states of the hash while a blob of unknown length is received.
//!
//! The result is the blob's chain list: the SHA-256 states at the boundaries between its pieces. With the list, each
//! piece can be verified by itself.

use super::{ChainList, PIECE_BYTES_MIN, STATE_BYTES, piece_bytes};

/// Collects the state of the hash every 256 KiB, and drops the states that the list will not need.
///
/// Pieces get longer as the blob grows. So at most 256 states are kept for a blob of up to 1 GiB, and one state per 4
/// MiB for a larger blob.
#[derive(Clone, Debug)]
pub(crate) struct ChainRecorder {
    /// Bytes between two states that are kept.
    interval: u64,
    /// The offset of the last state that was recorded.
    length: u64,
    /// The states at `interval`, `2 * interval`, ...
    states: Vec<[u8; STATE_BYTES]>,
}

impl ChainRecorder {
    pub(crate) fn new() -> Self {
        Self { interval: PIECE_BYTES_MIN, length: 0, states: Vec::new() }
    }

    /// The number of 256 KiB boundaries that were passed so far.
    pub(crate) fn borders(&self) -> u64 {
        self.length / PIECE_BYTES_MIN
    }

    /// Adds the state at the next multiple of 256 KiB.
    pub(crate) fn push(&mut self, state: [u8; STATE_BYTES]) {
        self.length += PIECE_BYTES_MIN;
        if self.length.is_multiple_of(self.interval) {
            self.states.push(state);
        }
        self.widen_interval(piece_bytes(self.length));
        debug_assert_eq!(self.states.len() as u64, self.length / self.interval, "one state a border held");
    }

    /// The list of a blob that ends after `size` bytes; `None` if it has fewer than two pieces or states are missing.
    pub(crate) fn list(mut self, size: u64) -> Option<ChainList> {
        if size / PIECE_BYTES_MIN != self.borders() {
            return None;
        }
        self.widen_interval(piece_bytes(size));
        // The state at the very end is the digest and not part of the list.
        let pieces = usize::try_from(size.div_ceil(piece_bytes(size))).ok()?;
        self.states.truncate(pieces.saturating_sub(1));
        ChainList::new(size, self.states)
    }

    /// The partial list of a blob that will have `size` bytes. `size` must be at least the number of bytes so far.
    pub(crate) fn partial_list(mut self, size: u64) -> ChainList {
        self.widen_interval(piece_bytes(size));
        self.states.truncate(usize::try_from(size.saturating_sub(1) / self.interval).unwrap_or(usize::MAX));
        ChainList::partial(size, self.states)
    }

    /// Keeps only the states at multiples of `interval`, if that is longer than the current interval.
    fn widen_interval(&mut self, interval: u64) {
        if interval <= self.interval {
            return;
        }
        let step = usize::try_from(interval / self.interval)
            .expect("at most 16: both are between 256 KiB and 4 MiB");
        self.states = self.states.iter().skip(step - 1).step_by(step).copied().collect();
        self.interval = interval;
    }
}
