//! Chooses the replica holders of a repository: the members that must keep a copy of it.
//!
//! Nodes may know different members and so choose different replica holders. Such a disagreement creates surplus
//! copies, but never loses a copy, because a node gives up a copy only after all replica holders have confirmed their
//! copies again.

use dockless_meta::NodeId;

use crate::Position;

/// The size of the window, which is the set of closest members from which replica holders in different zones are
/// chosen.
///
/// With three zones of equal size, one repository in 14 million finds no second zone.
pub const WINDOW: usize = 16;

/// A storage member that may keep a repository.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    pub node: NodeId,
    pub position: Position,
    /// The member's zone; empty if it has no zone.
    pub zone: &'a str,
    /// Whether it is short of space and has no copy of the repository yet.
    pub is_crowded: bool,
}

/// The order in which members become replica holders.
#[derive(Debug)]
pub struct Ranking {
    /// The members, from the most preferred to the least preferred.
    pub nodes: Vec<NodeId>,
    /// The distance from the repository to the farthest member of the window; `u64::MAX` if the window is not full.
    /// More distant members can join and leave without changing the window.
    pub horizon: u64,
}

/// Ranks the candidates for the repository at `key`.
///
/// The `writer`, the member on which the repository was changed, comes first. The closest members follow, and among
/// them, a member is preferred if its zone has the fewest copies so far. Crowded members come last.
#[must_use]
pub fn rank(key: Position, writer: Option<NodeId>, mut candidates: Vec<Candidate<'_>>) -> Ranking {
    candidates.sort_unstable_by_key(|member| (member.is_crowded, key.distance(member.position), member.node));
    let uncrowded = candidates.iter().take(WINDOW).take_while(|member| !member.is_crowded).count();
    let horizon = if uncrowded == WINDOW { key.distance(candidates[WINDOW - 1].position) } else { u64::MAX };

    // The first `ranked` candidates are in their final order. The next is chosen among those up to `window`.
    let mut ranked = 0;
    let mut window = uncrowded;
    if let Some(writer_index) = candidates.iter().position(|member| Some(member.node) == writer) {
        candidates[..=writer_index].rotate_right(1);
        ranked = 1;
        if writer_index >= window {
            window += 1;
        }
    }
    while ranked < window {
        let copies_in_zone = |index: &usize| {
            candidates[..ranked].iter().filter(|member| member.zone == candidates[*index].zone).count()
        };
        let next = (ranked..window).min_by_key(copies_in_zone).unwrap_or(ranked);
        candidates[ranked..=next].rotate_right(1);
        ranked += 1;
    }
    Ranking { nodes: candidates.into_iter().map(|member| member.node).collect(), horizon }
}

/// What a node knows of the copy on a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyState {
    /// The member is this node.
    Own,
    /// The member has confirmed that its copy is complete.
    Proven,
    /// The member has not confirmed a complete copy, but is reachable and has not failed repeatedly.
    Awaited,
    /// The member is away, has a full disk, or refuses.
    Unavailable,
}

/// The members that should have a copy.
#[derive(Debug, Default)]
pub struct Plan {
    /// The other members to which this node offers a copy. They are the replica holders, and the unavailable members
    /// that rank before a replica holder.
    pub chosen: Vec<NodeId>,
    /// Whether this node is a replica holder.
    pub is_replica_holder: bool,
    /// Whether a replica holder has yet to confirm its copy.
    pub is_waiting: bool,
    /// Whether enough replica holders were found.
    pub is_full: bool,
}

/// Takes members in the order of a ranking until `copies` of them have a copy or are expected to make one.
pub fn plan(ranking: &[NodeId], copies: usize, mut state: impl FnMut(&NodeId) -> CopyState) -> Plan {
    let mut plan = Plan::default();
    let mut replica_holders = 0;
    for node in ranking {
        if replica_holders == copies {
            break;
        }
        let state = state(node);
        replica_holders += usize::from(state != CopyState::Unavailable);
        plan.is_replica_holder |= state == CopyState::Own;
        plan.is_waiting |= state == CopyState::Awaited;
        if state != CopyState::Own {
            plan.chosen.push(*node);
        }
    }
    plan.is_full = replica_holders == copies;
    plan
}

/// The members that must all confirm their copies anew before a node removes its own; `None` if the node must keep its
/// copy.
#[must_use]
pub fn guarantors<'a>(ranking: &'a [NodeId], copies: usize, own: &NodeId) -> Option<&'a [NodeId]> {
    ranking.get(..copies).filter(|replica_holders| !replica_holders.contains(own))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ranks members whose distance is their number. Those of the zone `full` are crowded.
    fn ranked(writer: Option<u8>, zones: &[&str]) -> Vec<u8> {
        let candidates = zones.iter().zip(0_u8..).map(|(zone, number)| Candidate {
            node: NodeId([number; 32]),
            position: Position(number.into()),
            zone,
            is_crowded: *zone == "full",
        });
        let ranking = rank(Position(0), writer.map(|number| NodeId([number; 32])), candidates.collect());
        ranking.nodes.iter().map(|node| node.0[0]).collect()
    }

    #[test]
    fn the_writer_comes_first_then_the_closest_members() {
        assert_eq!(ranked(Some(2), &["", "", "", ""]), [2, 0, 1, 3]);
        assert_eq!(ranked(Some(9), &["", ""]), [0, 1]);
        assert_eq!(ranked(Some(19), &[""; 20])[..3], [19, 0, 1]);
    }

    #[test]
    fn copies_go_to_different_zones_and_last_to_crowded_members() {
        assert_eq!(ranked(Some(1), &["a", "a", "b", "b", "c"]), [1, 2, 4, 0, 3]);
        assert_eq!(ranked(None, &["full", "a", "a"]), [1, 2, 0]);
    }

    #[test]
    fn an_unavailable_member_is_replaced_but_still_gets_offers() {
        let ranking = [0, 1, 2, 3].map(|number| NodeId([number; 32]));
        let states = [CopyState::Unavailable, CopyState::Own, CopyState::Awaited, CopyState::Proven];
        let plan = plan(&ranking, 2, |node| states[usize::from(node.0[0])]);
        assert_eq!(plan.chosen, [ranking[0], ranking[2]]);
        assert!(plan.is_replica_holder && plan.is_waiting && plan.is_full);
    }

    #[test]
    fn a_copy_stays_on_a_replica_holder_and_without_enough_others() {
        let ranking = [0, 1, 2].map(|number| NodeId([number; 32]));
        assert_eq!(guarantors(&ranking, 2, &ranking[2]), Some(&ranking[..2]));
        assert_eq!(guarantors(&ranking, 2, &ranking[1]), None);
        assert_eq!(guarantors(&ranking[..1], 2, &ranking[2]), None);
    }
}
