//! Places in the key space of Kademlia.

/// The first 64 bits of the Kademlia key of a member or repository. Node ids break ties.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position(pub u64);

impl Position {
    /// The XOR distance.
    #[must_use]
    pub fn distance(self, other: Self) -> u64 {
        self.0 ^ other.0
    }

    /// The number of leading bits that two positions share. In the Kademlia routing table of either position, this is
    /// the index of the bucket for the other position.
    #[must_use]
    pub fn bucket(self, other: Self) -> usize {
        self.distance(other).leading_zeros() as usize
    }
}
