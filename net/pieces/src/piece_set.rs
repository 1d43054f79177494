//! A bit set of the pieces of a blob, and its wire encoding.

/// A set of the pieces `0..length` of a blob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PieceSet {
    words: Vec<u64>,
    length: usize,
}

impl PieceSet {
    /// An empty set.
    #[must_use]
    pub fn empty(length: usize) -> Self {
        Self { words: vec![0; length.div_ceil(64)], length }
    }

    /// The set of all pieces.
    #[must_use]
    pub fn full(length: usize) -> Self {
        let mut set = Self::empty(length);
        (0..length).for_each(|piece| _ = set.insert(piece));
        set
    }

    /// The number of pieces of the blob.
    #[must_use]
    pub fn length(&self) -> usize {
        self.length
    }

    /// The number of pieces in the set.
    #[must_use]
    pub fn count(&self) -> usize {
        self.words.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Whether the set has no pieces.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.words.iter().all(|word| *word == 0)
    }

    /// Whether the piece is in the set.
    #[must_use]
    pub fn contains(&self, piece: usize) -> bool {
        piece < self.length && self.words[piece / 64] & (1 << (piece % 64)) != 0
    }

    /// Adds a piece; returns whether it was missing. Pieces beyond the end are ignored.
    pub fn insert(&mut self, piece: usize) -> bool {
        let is_new = piece < self.length && !self.contains(piece);
        if is_new {
            self.words[piece / 64] |= 1 << (piece % 64);
        }
        is_new
    }

    /// Removes a piece; returns whether it was there.
    pub fn remove(&mut self, piece: usize) -> bool {
        let was_present = self.contains(piece);
        if was_present {
            self.words[piece / 64] &= !(1 << (piece % 64));
        }
        was_present
    }

    /// The pieces in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = usize> + '_ {
        self.words.iter().enumerate().flat_map(|(index, word)| {
            let mut word = *word;
            std::iter::from_fn(move || {
                let bit = word.trailing_zeros() as usize;
                // Clear the lowest set bit. Once no bit is left, `bit` is 64.
                word &= word.wrapping_sub(1);
                (bit < 64).then_some(index * 64 + bit)
            })
        })
    }

    /// The pieces that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let words = self.words.iter().zip(&other.words).map(|(word, other_word)| word & other_word);
        Self { words: words.collect(), length: self.length }
    }

    /// The set as bytes: piece 0 is the highest bit of the first byte.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.length.div_ceil(8)];
        for piece in self.iter() {
            bytes[piece / 8] |= 0x80 >> (piece % 8);
        }
        bytes
    }

    /// Decodes the output of [`PieceSet::to_bytes`] for a blob of `length` pieces; `None` if the number of bytes is
    /// wrong, or a bit after the last piece is set.
    #[must_use]
    pub fn from_bytes(length: usize, bytes: &[u8]) -> Option<Self> {
        if bytes.len() != length.div_ceil(8) {
            return None;
        }
        let mut set = Self::empty(length);
        for (index, byte) in bytes.iter().enumerate() {
            for bit in (0..8).filter(|bit| byte & (0x80 >> bit) != 0) {
                if !set.insert(index * 8 + bit) {
                    return None;
                }
            }
        }
        Some(set)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_keep_their_pieces() {
        let mut set = PieceSet::empty(130);
        assert!(set.is_empty() && !set.contains(5) && !set.insert(130));
        for piece in [0, 63, 64, 129] {
            assert!(set.insert(piece) && !set.insert(piece), "{piece}");
        }
        assert_eq!(set.iter().collect::<Vec<_>>(), [0, 63, 64, 129]);
        assert_eq!(set.intersection(&PieceSet::full(130)), set);
        assert!(set.remove(63) && !set.remove(63));
        assert_eq!((set.count(), PieceSet::full(130).count()), (3, 130));
    }

    #[test]
    fn bytes_begin_with_the_first_piece() {
        let mut set = PieceSet::empty(10);
        set.insert(0);
        set.insert(9);
        assert_eq!(set.to_bytes(), [0x80, 0x40]);
        assert_eq!(PieceSet::from_bytes(10, &[0x80, 0x40]), Some(set));
        assert_eq!(PieceSet::from_bytes(10, &[0x80, 0x20]), None, "a piece after the last one");
        assert_eq!(PieceSet::from_bytes(10, &[0x80]), None);
    }
}
