//! Spreads the blobs of a large repository over the members that are closest to the repository's key. A blob's digest
//! decides which members store it.
//!
//! The digests are divided into 64 parts. For each part, the members are ranked by rendezvous hashing. When a member
//! joins or leaves, only that member's share of the blobs moves.

use std::ops::{BitAnd, BitOrAssign, Not};

use dockless_meta::NodeId;
use serde::{Deserialize, Serialize};

use crate::Position;
use crate::placement::{Candidate, WINDOW, rank};

/// A set of parts of a repository's blobs, with one bit for each part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Parts(u64);

impl Parts {
    /// No blobs. A member without parts stores only tags and manifests.
    pub const NONE: Self = Self(0);
    /// All blobs.
    pub const ALL: Self = Self(u64::MAX);

    /// The part of the blob whose digest has these hexadecimal digits. All members must agree on it.
    #[must_use]
    pub fn of(hex: &str) -> Self {
        let first_byte = hex.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok()).unwrap_or(0);
        // The first six bits of the digest select one of the 64 parts.
        Self(1 << (first_byte >> 2))
    }

    /// Iterates over the 64 sets that each contain one part.
    pub fn each() -> impl Iterator<Item = Self> {
        (0..u64::BITS).map(|number| Self(1 << number))
    }

    /// Whether the set has all parts of `other`.
    #[must_use]
    pub fn contains(self, other: Self) -> bool {
        self & other == other
    }
}

impl BitAnd for Parts {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl BitOrAssign for Parts {
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

impl Not for Parts {
    type Output = Self;

    fn not(self) -> Self {
        Self(!self.0)
    }
}

/// For each part, the order in which members become its replica holders. The `WINDOW` closest members come first, in
/// different zones as far as possible, and then the next members by distance.
#[must_use]
pub fn rank_parts(key: Position, mut candidates: Vec<Candidate<'_>>) -> Vec<(Parts, Vec<NodeId>)> {
    candidates.sort_unstable_by_key(|member| (member.is_crowded, key.distance(member.position), member.node));
    let (window, rest) = candidates.split_at(WINDOW.min(candidates.len()));
    let ranking = |part: Parts| {
        let hashed_position =
            |member: &Candidate<'_>| Position(mix(mix(key.distance(member.position)) ^ part.0));
        let window = window.iter().map(|member| Candidate { position: hashed_position(member), ..*member });
        // Each position is now a hash, and its distance from position 0 is the hash itself. So `rank` orders by hash.
        let mut nodes = rank(Position(0), None, window.collect()).nodes;
        nodes.extend(rest.iter().take(WINDOW).map(|member| member.node));
        (part, nodes)
    };
    Parts::each().map(ranking).collect()
}

/// The finaliser of `SplitMix64`.
const fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    const ZONES: [&str; 3] = ["a", "b", "c"];

    /// The three replica holders of each part, among members whose distance is their number.
    fn replica_holders(
        members: impl Iterator<Item = u8>,
        zone: impl Fn(u8) -> &'static str,
    ) -> Vec<BTreeSet<u8>> {
        let candidates = members.map(|number| Candidate {
            node: NodeId([number; 32]),
            position: Position(number.into()),
            zone: zone(number),
            is_crowded: zone(number) == "full",
        });
        let rankings = rank_parts(Position(0), candidates.collect());
        rankings.iter().map(|(_, nodes)| nodes.iter().take(3).map(|node| node.0[0]).collect()).collect()
    }

    #[test]
    fn the_closest_members_get_similar_shares() {
        let mut shares = BTreeMap::new();
        for member in replica_holders(0..100, |_| "").into_iter().flatten() {
            *shares.entry(member).or_insert(0) += 1;
        }
        assert!(shares.keys().copied().eq(0..16), "{shares:?}");
        assert!(shares.values().all(|share| (4..=20).contains(share)), "twelve each: {shares:?}");
    }

    #[test]
    fn a_member_that_leaves_moves_only_its_own_parts() {
        let before = replica_holders(0..9, |_| "");
        let after = replica_holders(1..9, |_| "");
        for (before, after) in before.iter().zip(&after) {
            assert!(before.difference(after).all(|member| *member == 0));
        }
    }

    #[test]
    fn each_part_is_in_all_zones_and_on_no_crowded_member() {
        let zone = |number| if number == 0 { "full" } else { ZONES[usize::from(number) % 3] };
        for replica_holders in replica_holders(0..10, zone) {
            assert_eq!(replica_holders.into_iter().map(zone).collect::<BTreeSet<_>>(), ZONES.into());
        }
    }

    #[test]
    fn the_part_of_a_digest_does_not_change() {
        assert_eq!(["03ff", "0400", "ff00"].map(Parts::of), [1, 2, 1 << 63].map(Parts));
    }
}
