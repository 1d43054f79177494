//! Chain lists: SHA-256 mid-states that verify every piece of a blob against the blob's own digest.
//!
//! A blob of `size` bytes is cut into `n` pieces of [`piece_bytes`]`(size)` bytes; the last piece may be shorter. `s_0`
//! is the initial value of SHA-256 (FIPS 180-4, section 5.3.3). Hashing piece `i` from the state `s_i` gives the
//! mid-state (chaining value) `s_{i+1}`. Hashing the last piece, with padding, gives the digest.
//!
//! The chain list is `s_1 .. s_{n-1}`. Each state has 32 bytes, in big-endian words as in the digest. A blob of fewer
//! than two pieces has no list.

pub(crate) mod recorder;
#[cfg(test)]
mod tests;

use dockless_oci::digest::{Digest, Sha256State};

/// The minimum length of a piece. With shorter pieces, the overhead for each piece would outweigh the work on its
/// bytes.
pub const PIECE_BYTES_MIN: u64 = 256 * 1024;

/// The maximum length of a piece, which limits what must be hashed before its first byte can be sent.
pub const PIECE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The number of pieces to aim for, as far as the minimum and maximum length of a piece allow.
const PIECES: u64 = 128;

/// Bytes of one mid-state.
pub(crate) const STATE_BYTES: usize = 32;

/// The length of all pieces but the last in a blob of `size` bytes: a power of two that grows with `size`.
#[must_use]
pub fn piece_bytes(size: u64) -> u64 {
    // Apply the maximum before rounding up too, so that the power of two cannot overflow. The result is the same.
    (size / PIECES).min(PIECE_BYTES_MAX).next_power_of_two().clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX)
}

/// The length of piece `index` of a blob of `size` bytes.
#[must_use]
pub fn piece_length(size: u64, index: usize) -> u64 {
    let piece = piece_bytes(size);
    size.saturating_sub((index as u64).saturating_mul(piece)).min(piece)
}

/// The chain list of a blob. Only verifying the pieces shows whether it belongs to a digest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainList {
    size: u64,
    states: Vec<[u8; STATE_BYTES]>,
}

impl ChainList {
    /// The list of a blob of `size` bytes; `None` if the number of states is wrong for that size, or the blob has fewer
    /// than two pieces.
    #[must_use]
    pub fn new(size: u64, states: Vec<[u8; STATE_BYTES]>) -> Option<Self> {
        let pieces = size.div_ceil(piece_bytes(size));
        (pieces >= 2 && states.len() as u64 == pieces - 1).then_some(Self { size, states })
    }

    /// The list of a blob that is still being hashed. The last states may be missing.
    #[must_use]
    pub fn partial(size: u64, states: Vec<[u8; STATE_BYTES]>) -> Self {
        Self { size, states }
    }

    /// Whether the list has what is needed to verify piece `index`.
    #[must_use]
    pub fn covers(&self, index: usize) -> bool {
        let last = usize::try_from(self.size.div_ceil(piece_bytes(self.size))).unwrap_or(usize::MAX) - 1;
        let has_state_after = index < self.states.len();
        // The last piece is verified against the digest, so it needs only the state before it.
        let is_last_of_complete_list = index == last && self.states.len() == last;
        has_state_after || is_last_of_complete_list
    }

    /// Bytes of the blob.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// `s_1 .. s_{n-1}`.
    #[must_use]
    pub fn states(&self) -> &[[u8; STATE_BYTES]] {
        &self.states
    }

    /// The number of pieces, `n`.
    #[must_use]
    pub fn pieces(&self) -> usize {
        self.states.len() + 1
    }

    /// The id of the list: SHA-256 of its states.
    #[must_use]
    pub fn id(&self) -> Digest {
        let mut hash = Sha256State::new();
        self.states.iter().for_each(|state| hash.update(state));
        hash.finish()
    }

    /// Whether `bytes` is piece `index` of the blob with `digest`, assuming that this list belongs to that blob.
    #[must_use]
    pub fn accepts(&self, digest: &Digest, index: usize, bytes: &[u8]) -> bool {
        self.accepts_parts(digest, index, &[bytes])
    }

    /// Like [`ChainList::accepts`], for a piece in several parts.
    #[must_use]
    pub fn accepts_parts(&self, digest: &Digest, index: usize, parts: &[impl AsRef<[u8]>]) -> bool {
        let length: u64 = parts.iter().map(|part| part.as_ref().len() as u64).sum();
        if !self.covers(index) || length != piece_length(self.size, index) {
            return false;
        }
        let mut hash = self.state_before(index);
        parts.iter().for_each(|part| hash.update(part.as_ref()));
        self.matches_state_after(index, &hash, digest)
    }

    /// The state of the hash before piece `index`.
    pub(crate) fn state_before(&self, index: usize) -> Sha256State {
        match index.checked_sub(1) {
            None => Sha256State::new(),
            Some(previous) => {
                Sha256State::resume(self.states[previous], index as u64 * piece_bytes(self.size))
            }
        }
    }

    /// Whether `after` is the expected state of the hash after piece `index`. It is compared with the next state of
    /// this list or, for the last piece, with `digest`.
    pub(crate) fn matches_state_after(&self, index: usize, after: &Sha256State, digest: &Digest) -> bool {
        match self.states.get(index) {
            Some(state) => after.chaining_value().as_ref() == Some(state),
            None => after.length() == self.size && after.finish() == *digest,
        }
    }
}
