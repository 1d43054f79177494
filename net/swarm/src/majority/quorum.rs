//! Decides whose votes a new immutable tag needs. Does no I/O.
//!
//! The *voters* of a repository are the storage members closest to its name, whether they answer or not. Absence does
//! not change them, so both sides of a partition count the same members, and at most one side has a majority.
//!
//! A join does change them, and a voter that is away does not learn of it. Example: C is cut off from A and B, and then
//! X and Y join on its side. C, X and Y are a majority of the five, while A and B still see a majority of three. So a
//! push also needs enough of the voters from before each absence to deny the others a majority: two of A, B and C.

use std::collections::BTreeSet;

use dockless_meta::NodeId;
use dockless_overlay::Position;
use dockless_overlay::table::closest;

/// The fewest voters of which one may be away. It applies if `swarm.copies` is lower.
const VOTERS_MIN: usize = 3;

/// A storage member that may store the repository.
#[derive(Clone, Copy)]
pub(super) struct Candidate {
    pub(super) node: NodeId,
    pub(super) position: Position,
    /// When this node first met it, in milliseconds since 1970; 0 for this node.
    pub(super) met_ms: u64,
    /// When it was last seen, if it does not answer now.
    pub(super) lost_ms: Option<u64>,
}

/// A push needs the votes of `needed` of these voters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Quorum {
    pub(super) voters: BTreeSet<NodeId>,
    pub(super) needed: usize,
}

impl Quorum {
    pub(super) fn is_met_by(&self, granted: &BTreeSet<NodeId>) -> bool {
        self.voters.intersection(granted).count() >= self.needed
    }
}

/// The quorums for the repository at `key`, all of which a push must meet.
pub(super) fn quorums(key: Position, candidates: &[Candidate], copies: usize) -> BTreeSet<Quorum> {
    let voters_among = |is_counted: &dyn Fn(&Candidate) -> bool| {
        let counted = candidates.iter().filter(|one| is_counted(one)).map(|one| (one.node, one.position));
        BTreeSet::from_iter(closest(key, counted, copies.max(VOTERS_MIN)))
    };
    let current = voters_among(&|_| true);
    let mut quorums = BTreeSet::new();
    for lost in candidates {
        let Some(lost_ms) = lost.lost_ms else { continue };
        let earlier = voters_among(&|one| one.met_ms <= lost_ms || one.node == lost.node);
        if earlier.contains(&lost.node) && earlier != current {
            quorums.insert(Quorum { needed: earlier.len().div_ceil(2), voters: earlier });
        }
    }
    if !current.is_empty() {
        quorums.insert(Quorum { needed: current.len() / 2 + 1, voters: current });
    }
    quorums
}

#[cfg(test)]
mod tests {
    use dockless_transport::{NodeKey, position_of, position_of_node};

    use super::*;

    fn candidate(number: u8, met_ms: u64, lost_ms: Option<u64>) -> Candidate {
        let node = NodeKey::from_seed([number; 32]).id();
        Candidate { node, position: position_of_node(&node), met_ms, lost_ms }
    }

    /// Whether the candidates that answer may set a tag in the repository with this number.
    fn may_set(repository: u8, candidates: &[Candidate]) -> bool {
        let answering = candidates.iter().filter(|one| one.lost_ms.is_none()).map(|one| one.node).collect();
        quorums(position_of(&[repository]), candidates, 2).iter().all(|quorum| quorum.is_met_by(&answering))
    }

    #[test]
    fn exactly_one_side_of_a_partition_has_the_majority() {
        for repository in 0..20 {
            for side in 0..32_u8 {
                let view = |side: u8| {
                    Vec::from_iter((0..5).map(|one| candidate(one, 1, (side >> one & 1 == 0).then_some(5))))
                };
                assert_ne!(may_set(repository, &view(side)), may_set(repository, &view(!side)));
            }
        }
    }

    #[test]
    fn members_that_join_a_minority_give_it_no_majority() {
        let mut candidates = vec![candidate(0, 0, None), candidate(1, 1, Some(5)), candidate(2, 1, Some(5))];
        candidates.extend((3..9).map(|one| candidate(one, 9, None)));
        assert!((0..50).all(|repository| !may_set(repository, &candidates)));
        candidates[1].lost_ms = None;
        assert!((0..50).all(|repository| may_set(repository, &candidates)));
    }
}
