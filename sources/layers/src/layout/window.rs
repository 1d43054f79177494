//! Windows: the units in which a tar is read, verified, shared and hashed.
//!
//! A new window begins about every 256 KiB, but never within a small file, and within a large file only between two
//! pieces. So no byte of a file is read for two windows, except in large sparse files, whose pieces are not contiguous
//! in the tar. A window also begins where a large file begins, so that earlier content need not wait for that file's
//! first pass.

use std::ops::Range;

use super::{Layout, PIECE_BYTES, Part, WHOLE_BYTES_MAX};

/// The largest window: a piece, and a small file that begins at its last byte.
pub(crate) const WINDOW_BYTES_MAX: u64 = PIECE_BYTES + WHOLE_BYTES_MAX;

impl Layout {
    /// The window that contains `offset`, which must be within the tar.
    pub(crate) fn window(&self, offset: u64) -> Range<u64> {
        let mut number = offset / PIECE_BYTES;
        // A small file that spans several boundaries moves all of them to its end.
        while self.boundary(number) > offset {
            number -= 1;
        }
        let start = self.boundary(number);
        let mut end = start;
        while end <= offset {
            number += 1;
            end = self.boundary(number);
        }
        match self.part(end - 1) {
            Part::File { number, range } if range.start > start && self.is_large(number) => {
                if offset < range.start { start..range.start } else { range.start..end }
            }
            _ => start..end,
        }
    }

    /// Where the window with this number begins: never before `number` pieces, and never before the previous window.
    fn boundary(&self, number: u64) -> u64 {
        let plain = number.saturating_mul(PIECE_BYTES);
        if plain >= self.size {
            return self.size;
        }
        let Part::File { number: file, range } = self.part(plain) else { return plain };
        if !self.is_large(file) && plain > range.start {
            range.end
        } else if self.sparse.contains_key(&file) {
            plain
        } else {
            let within = (plain - range.start).next_multiple_of(PIECE_BYTES);
            (range.start + within).min(range.end)
        }
    }
}
