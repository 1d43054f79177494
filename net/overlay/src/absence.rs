//! Decides whether lost members may have had all copies of a repository.
//!
//! The copies are on the repository's *replica holders*: the member that wrote the repository, and the members whose
//! positions are closest to the repository's key.

use std::collections::BTreeSet;

use crate::Position;
use crate::placement::{Candidate, rank};

/// A storage member, and the time during which a node knew it to be present.
#[derive(Clone, Copy, Debug)]
pub struct Presence<'a> {
    /// The member.
    pub candidate: Candidate<'a>,
    /// When it was first met, in milliseconds.
    pub met_ms: u64,
    /// When it was last seen: now, unless it is disconnected.
    pub seen_ms: u64,
    /// Whether it is unreachable, and was lost so recently that a repository which cannot be found may have been on it.
    pub is_lost: bool,
}

/// Whether all replica holders of the repository at `key` may have been lost within `together_ms` of each other, before
/// other members could replace them.
#[must_use]
pub fn replica_holders_lost_together(
    key: Position,
    members: &[Presence<'_>],
    copies: usize,
    together_ms: u64,
) -> bool {
    let lost = || members.iter().filter(|member| member.is_lost);
    let times: BTreeSet<u64> = lost().map(|member| member.seen_ms).collect();
    // For each time of a loss, take the group of members that were lost from then on within `together_ms`. Check
    // whether the group includes all replica holders of that time.
    times.into_iter().any(|at_ms| {
        let group: Vec<_> =
            lost().filter(|member| (at_ms..=at_ms + together_ms).contains(&member.seen_ms)).collect();
        if group.len() < copies {
            return false;
        }
        let is_in_group = |node: &_| group.iter().any(|member| member.candidate.node == *node);
        let present = members.iter().filter(|member| (member.met_ms..=member.seen_ms).contains(&at_ms));
        let present: Vec<Candidate<'_>> = present.map(|member| member.candidate).collect();
        // One replica holder is the writer, which may be any member. So only the other `copies - 1` holders are checked
        // here. This first ranking ignores zones, because a replica may have been placed before they were set.
        let without_zones = present.iter().map(|candidate| Candidate { zone: "", ..*candidate }).collect();
        if rank(key, None, without_zones).nodes.iter().take(copies - 1).all(is_in_group) {
            return true;
        }
        // With zones, the ranking depends on the writer's zone. Try one lost member of each zone as the writer.
        let mut zones = BTreeSet::new();
        let writers = group.iter().map(|member| member.candidate).filter(|writer| zones.insert(writer.zone));
        let mut rankings = writers.map(|writer| rank(key, Some(writer.node), present.clone()));
        rankings.any(|ranking| ranking.nodes.iter().take(copies).all(is_in_group))
    })
}

#[cfg(test)]
mod tests {
    use dockless_meta::NodeId;

    use super::*;

    /// Members whose distance is their number, with their zones and the times at which they were lost.
    fn is_doubtful(members: &[(&str, Option<u64>)]) -> bool {
        let members = members.iter().zip(0_u8..).map(|((zone, lost_ms), number)| Presence {
            candidate: Candidate {
                node: NodeId([number; 32]),
                position: Position(number.into()),
                zone,
                is_crowded: false,
            },
            met_ms: 0,
            seen_ms: lost_ms.unwrap_or(1_000),
            is_lost: lost_ms.is_some(),
        });
        replica_holders_lost_together(Position(0), &members.collect::<Vec<_>>(), 3, 10)
    }

    #[test]
    fn only_replica_holders_that_were_lost_together_cast_doubt() {
        assert!(is_doubtful(&[("", Some(1)), ("", Some(2)), ("", None), ("", Some(3))]));
        assert!(!is_doubtful(&[("", Some(1)), ("", None), ("", Some(2)), ("", Some(3))]));
        assert!(!is_doubtful(&[("", Some(1)), ("", Some(2)), ("", None), ("", Some(30))]));
    }

    #[test]
    fn replica_holders_in_different_zones_need_not_be_the_closest() {
        assert!(is_doubtful(&[("a", None), ("a", Some(1)), ("b", Some(1)), ("c", Some(1))]));
        assert!(!is_doubtful(&[("a", Some(1)), ("b", None), ("a", Some(1)), ("c", None), ("a", Some(1))]));
    }
}
