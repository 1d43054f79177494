//! Tells whether the members that a lookup has found lie as densely around the key as random ids do.
//!
//! The check detects lying members, which can choose their ids. Liars that gather around a key are too close to the
//! key. Liars that name only each other are too far from the key.

use crate::Position;
use crate::table::NEIGHBOURS;

/// A swarm with more storage members than this is large. In a smaller swarm, a node knows most members itself.
const LARGE: u64 = 256;

/// The mean distance between neighbouring storage members of a large swarm.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spacing(u64);

impl Spacing {
    /// Estimates the spacing from the closest neighbours of the node at `own`, because a node knows all of those.
    /// `None` in a small swarm.
    pub(crate) fn around(own: Position, members: impl Iterator<Item = Position>) -> Option<Self> {
        let mut distances: Vec<u64> = members.map(|member| own.distance(member)).collect();
        if distances.len() <= NEIGHBOURS {
            return None;
        }
        let mean = *distances.select_nth_unstable(NEIGHBOURS).1 / NEIGHBOURS as u64;
        (mean < u64::MAX / LARGE).then_some(Self(mean))
    }

    /// The radius around a key that is expected to contain the given number of members.
    pub(crate) fn of(self, members: usize) -> u64 {
        self.0.saturating_mul(members as u64)
    }
}
