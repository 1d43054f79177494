//! Tells whether the members that a lookup has found lie as densely around the key as random ids do.
//!
//! Members choose their ids. Liars that gather around a key are too close to it, and liars that name only each other
//! are too far from it.

use crate::Position;
use crate::table::NEIGHBOURS;

/// The number of storage members from which a swarm is large. In a smaller one, a node knows most members itself.
const LARGE: u64 = 256;

/// The mean distance between neighbouring storage members of a large swarm.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spacing(u64);

impl Spacing {
    /// Estimates the spacing from the neighbours of a node, all of which it knows. `None` in a small swarm.
    pub(crate) fn around(own: Position, members: impl Iterator<Item = Position>) -> Option<Self> {
        let mut distances: Vec<u64> = members.map(|member| own.distance(member)).collect();
        if distances.len() <= NEIGHBOURS {
            return None;
        }
        let mean = *distances.select_nth_unstable(NEIGHBOURS).1 / NEIGHBOURS as u64;
        (mean < u64::MAX / LARGE).then_some(Self(mean))
    }

    /// The distance from a key within which that many members are expected.
    pub(crate) fn of(self, members: usize) -> u64 {
        self.0.saturating_mul(members as u64)
    }
}
