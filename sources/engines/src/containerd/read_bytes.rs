//! Makes sure that a reader gets bytes of a single version of a file until the file is verified.

use bytes::Bytes;
use dockless_runtime::Stat;

/// What one reader has received.
#[derive(Default)]
pub(super) struct ReaderProgress {
    /// The reader has received all bytes before this offset.
    pub(super) in_order: u64,
    /// The version of the file that its bytes came from, as long as that is not verified.
    unproven: Option<Stat>,
}

/// Bytes of a file.
pub(super) struct ReadBytes {
    pub(super) bytes: Bytes,
    /// The version of the file.
    pub(super) identity: Stat,
    /// Whether the whole file is verified.
    pub(super) verified: bool,
}

impl ReaderProgress {
    /// Returns the bytes to the reader. `None` if it has unverified bytes of another version of the file, which no hash
    /// can confirm any more.
    pub(super) fn give(&mut self, offset: u64, given: ReadBytes) -> Option<Bytes> {
        if self.unproven.is_some_and(|before| before != given.identity) {
            return None;
        }
        self.unproven = (!given.verified).then_some(given.identity);
        if offset <= self.in_order {
            self.in_order = self.in_order.max(offset + given.bytes.len() as u64);
        }
        Some(given.bytes)
    }
}
