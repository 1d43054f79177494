//! A piece while it arrives. The next node of a chain may get its blocks meanwhile, all but the last before the piece is
//! verified.

use bytes::Bytes;
use tokio::sync::watch;

/// The blocks of a piece that have arrived. Dropping it unverified makes its readers fail.
pub(super) struct IncomingPiece {
    pub(super) piece: usize,
    /// The bytes that have yet to arrive.
    missing: usize,
    blocks: Vec<Bytes>,
    /// The blocks that may be passed on.
    readable: watch::Sender<Vec<Bytes>>,
}

/// Reads an [`IncomingPiece`] from its beginning.
#[derive(Clone)]
pub(super) struct PieceReader {
    pub(super) piece: usize,
    readable: watch::Receiver<Vec<Bytes>>,
    /// The number of blocks that were read.
    read: usize,
}

impl IncomingPiece {
    pub(super) fn new(piece: usize, length: usize) -> Self {
        Self { piece, missing: length, blocks: Vec::new(), readable: watch::Sender::default() }
    }

    pub(super) fn reader(&self) -> PieceReader {
        PieceReader { piece: self.piece, readable: self.readable.subscribe(), read: 0 }
    }

    /// Adds the next block. Returns `false` if it goes beyond the end of the piece.
    pub(super) fn add(&mut self, block: Bytes) -> bool {
        let Some(missing) = self.missing.checked_sub(block.len()) else { return false };
        self.missing = missing;
        if missing > 0 {
            self.readable.send_modify(|readable| readable.push(block.clone()));
        }
        self.blocks.push(block);
        true
    }

    pub(super) fn is_complete(&self) -> bool {
        self.missing == 0
    }

    pub(super) fn blocks(&self) -> &[Bytes] {
        &self.blocks
    }

    /// Lets the readers have the last block.
    pub(super) fn verified(self) {
        self.readable.send_replace(self.blocks);
    }
}

impl PieceReader {
    /// The next block; `None` if the piece has failed.
    pub(super) async fn next(&mut self) -> Option<Bytes> {
        let readable = self.readable.wait_for(|readable| readable.len() > self.read).await.ok()?;
        self.read += 1;
        Some(readable[self.read - 1].clone())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn the_last_block_is_read_only_if_the_piece_is_verified() {
        for is_right in [true, false] {
            let mut incoming = IncomingPiece::new(0, 5);
            let mut reader = incoming.reader();
            assert!(incoming.add("abc".into()) && !incoming.add("def".into()) && incoming.add("de".into()));
            assert_eq!(reader.next().now_or_never(), Some(Some("abc".into())));
            assert_eq!(reader.next().now_or_never(), None);
            if is_right {
                incoming.verified();
            } else {
                drop(incoming);
            }
            assert_eq!(reader.next().now_or_never(), Some(is_right.then(|| "de".into())));
        }
    }
}
