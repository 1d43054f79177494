//! Decides between two changes of an immutable tag: the change that this node knows, and one that another member (node)
//! of the swarm has sent. Does no I/O.
//!
//! The earliest push under the rule keeps the tag. A *restoration* is a change that sets the tag back to that push. A
//! *stamp* (a time and a node id) orders changes; the time 0 means unknown. A sender that has the immutability rule
//! adds an *attestation*, which states the time of the original push. Storage members keep replicas and resolve
//! conflicts; caches follow them.
//!
//! All members reach the same result, for three reasons. Pushes are ordered by time and then by digest. A restoration
//! carries the time of the original push. And no member restores a push if it knows an earlier push.

use dockless_meta::{NodeId, Stamp};
use dockless_oci::Digest;

use super::ReceivedChange;

/// The latest change of a tag on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TagState {
    /// The image of the tag; `None` if the tag is deleted.
    pub(super) target: Option<Digest>,
    pub(super) stamp: Stamp,
    /// When the image was first pushed to the tag. After a restoration, this is earlier than the stamp.
    pub(super) pushed_ms: u64,
}

/// The node that decides.
pub(super) struct DecidingNode {
    pub(super) id: NodeId,
    pub(super) is_cache: bool,
    /// Since when the node has had the immutability rule for the tag.
    pub(super) rule_since_ms: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Ignore,
    /// Merge the change.
    Merge,
    /// Record a conflict. If `restored_ms` is set, write a restoration with that time. Otherwise merge the received
    /// change if it is newer than the known one.
    Conflict {
        kept: Digest,
        pushed_ms: u64,
        rejected: Option<Digest>,
        restored_ms: Option<u64>,
    },
}

pub(super) fn decide(known: Option<&TagState>, received: &ReceivedChange, node: &DecidingNode) -> Decision {
    let time_ms = received.stamp.time_ms;
    let is_newer = known.is_none_or(|known| known.stamp < received.stamp);
    let latest_wins = if is_newer { Decision::Merge } else { Decision::Ignore };
    // The change is a restoration if its attested push is earlier than the change itself.
    let restoration = received.attestation.as_ref().filter(|attested| attested.pushed_ms < time_ms);
    let restoration = restoration.zip(received.target.as_ref());
    let accept = |kept: &Digest, pushed_ms, rejected| Decision::Conflict {
        kept: kept.clone(),
        pushed_ms,
        rejected,
        restored_ms: None,
    };

    // The tag is unknown or deleted on this node.
    let Some((known, current)) = known.and_then(|known| Some((known, known.target.as_ref()?))) else {
        return match restoration {
            Some((attested, kept)) if is_newer => accept(kept, attested.pushed_ms, attested.rejected.clone()),
            _ => latest_wins,
        };
    };

    // Handle the cases that need no comparison of the two pushes: a restoration of the current image, a newer
    // restoration on a cache, an outdated change on a cache, and a change from before the rule.
    let is_same_image = received.target.as_ref() == Some(current);
    match restoration {
        Some((attested, kept)) if is_same_image && (is_newer || attested.pushed_ms < known.pushed_ms) => {
            return accept(kept, attested.pushed_ms.min(known.pushed_ms), attested.rejected.clone());
        }
        Some((attested, kept)) if node.is_cache && is_newer => {
            return accept(kept, attested.pushed_ms, Some(current.clone()));
        }
        None if !is_newer && node.is_cache => return Decision::Ignore,
        None if is_newer && predates_rule(known, received, node) => return Decision::Merge,
        _ => {}
    }
    if is_same_image {
        return Decision::Ignore;
    }
    // This node took its push without the rule, and so without votes. A later one that has had them keeps the tag.
    let is_own_without_votes = known.stamp.node == node.id && known.pushed_ms < node.rule_since_ms;
    let has_votes = received.target.is_some() && received.is_under_rule() && restoration.is_none();
    if is_newer && is_own_without_votes && has_votes {
        return Decision::Merge;
    }
    // A cache may have been away while the rule was lifted, so it leaves the decision to the storage members. It
    // follows only an attested change, unless the time of its own change is unknown.
    if node.is_cache {
        let follows = received.attestation.is_some() || known.stamp.time_ms == 0;
        return if follows { latest_wins } else { Decision::Ignore };
    }

    // A storage member keeps the earlier push.
    let pushed_ms = restoration.map_or(time_ms, |(attested, _)| attested.pushed_ms);
    // A push from before the rule cannot win, because the push may have been replaced legitimately while its member was
    // away. Nor can one that may have had no votes. `max(1)` also excludes a push whose time is unknown.
    let competes =
        restoration.is_some() || (received.is_under_rule() && pushed_ms >= node.rule_since_ms.max(1));
    match &received.target {
        // The received push is earlier, so it wins. It needs a restoration if its stamp is not the newest.
        Some(rival) if competes && (pushed_ms, rival) < (known.pushed_ms, current) => Decision::Conflict {
            kept: rival.clone(),
            pushed_ms,
            rejected: Some(current.clone()),
            restored_ms: (!is_newer).then(|| known.stamp.time_ms.max(pushed_ms) + 1),
        },
        // The known push wins, so undo the newer change with a restoration.
        target if is_newer => Decision::Conflict {
            kept: current.clone(),
            pushed_ms: known.pushed_ms,
            rejected: target.clone(),
            restored_ms: Some(time_ms.max(known.pushed_ms) + 1),
        },
        _ => Decision::Ignore,
    }
}

/// Whether the received change was made before this node had the immutability rule.
fn predates_rule(known: &TagState, received: &ReceivedChange, node: &DecidingNode) -> bool {
    let is_attested = received.attestation.is_some();
    // A tag that the node had before it joined the swarm has the time 0. The node may have had the rule long before it
    // joined, so only a change with an attested time may replace such a tag.
    let is_from_before_joining = known.stamp == Stamp { time_ms: 0, node: node.id };
    let is_before_rule = received.stamp.time_ms < node.rule_since_ms;
    // Retention rules backdate their deletions, so the time of a deletion is trusted only with an attestation.
    let has_reliable_time = received.target.is_some() || is_attested;
    let has_attested_time = is_attested && received.stamp.time_ms > 0;
    is_before_rule && has_reliable_time && (!is_from_before_joining || has_attested_time)
}

#[cfg(test)]
mod tests {
    use dockless_meta::NameChange;
    use dockless_oci::{Reference, RepositoryName};

    use super::super::Attestation;
    use super::*;

    /// A member that has the rule since a time, or has none.
    #[derive(Clone, Debug)]
    struct Node {
        id: u8,
        rule_since_ms: Option<u64>,
        is_cache: bool,
        known: TagState,
    }

    fn image(number: u8) -> Option<Digest> {
        (number > 0).then(|| Digest::sha256(&[number]))
    }

    /// A storage member on which the tag was set to an image, or deleted with 0.
    fn node(id: u8, rule_since_ms: Option<u64>, target: u8, time_ms: u64) -> Node {
        let stamp = Stamp { time_ms, node: NodeId([id; 32]) };
        Node {
            id,
            rule_since_ms,
            is_cache: false,
            known: TagState { target: image(target), stamp, pushed_ms: time_ms.max(1) },
        }
    }

    fn send(from: &Node, to: &mut Node) {
        let TagState { target, stamp, pushed_ms } = from.known.clone();
        let change = NameChange {
            repository: RepositoryName::parse("a").unwrap(),
            name: Reference::parse("v1").unwrap(),
            target: target.clone(),
            stamp,
            accounts: false,
            signature: None,
            last_target: None,
        };
        let attests = from.rule_since_ms.is_some() && !from.is_cache;
        let is_under_rule = stamp.node == NodeId([from.id; 32]) && Some(pushed_ms) >= from.rule_since_ms;
        let attestation = attests.then_some(Attestation { pushed_ms, rejected: None, is_under_rule });
        let own = NodeId([to.id; 32]);
        let taken = TagState { target, stamp, pushed_ms: stamp.time_ms };
        let decision = match to.rule_since_ms {
            Some(rule_since_ms) => {
                let deciding = DecidingNode { id: own, is_cache: to.is_cache, rule_since_ms };
                decide(Some(&to.known), &ReceivedChange { change, attestation }, &deciding)
            }
            None if stamp > to.known.stamp => Decision::Merge,
            None => Decision::Ignore,
        };
        match decision {
            Decision::Ignore => {}
            Decision::Merge => to.known = taken,
            Decision::Conflict { kept, pushed_ms, restored_ms, .. } => {
                let stamp =
                    restored_ms.map_or(stamp.max(to.known.stamp), |time_ms| Stamp { time_ms, node: own });
                to.known = TagState { target: Some(kept), stamp, pushed_ms };
            }
        }
    }

    /// Lets members exchange the tag in many orders. All must end with one image, and then stop writing.
    #[track_caller]
    fn assert_converge(nodes: &[Node], winner: u8) {
        for mut seed in 0..50_u64 {
            let mut nodes = nodes.to_vec();
            let mut exchange = |nodes: &mut Vec<Node>| {
                for _ in 0..300 {
                    seed =
                        seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                    let [from, to] = [33, 48].map(|shift| (seed >> shift) as usize % nodes.len());
                    send(&nodes[from].clone(), &mut nodes[to]);
                }
                nodes.iter().map(|node| node.known.clone()).collect::<Vec<_>>()
            };
            let settled = exchange(&mut nodes);
            assert!(settled.iter().all(|known| known.target == image(winner)), "{nodes:#?}");
            assert_eq!(exchange(&mut nodes), settled);
        }
    }

    #[test]
    fn the_earliest_of_three_pushes_wins_on_members_with_and_without_the_rule() {
        let cache = Node { is_cache: true, ..node(5, Some(10), 5, 45) };
        let pushes = [node(1, Some(10), 1, 30), node(2, Some(10), 2, 20), node(3, Some(10), 3, 40)];
        assert_converge(&[&pushes[..], &[node(4, None, 4, 50), cache]].concat(), 2);
    }

    #[test]
    fn a_member_without_the_rule_neither_moves_nor_deletes_the_tag() {
        for (target, time_ms) in [(2, 30), (0, 30), (2, 0)] {
            assert_converge(&[node(1, Some(10), 1, 20), node(2, None, target, time_ms)], 1);
        }
        // The tag is older than the rule, and retention has dated its deletion back.
        assert_converge(&[node(1, Some(10), 1, 5), node(2, None, 0, 6)], 1);
        assert_converge(&[node(1, Some(10), 1, 0), node(2, None, 2, 5)], 1);
    }

    #[test]
    fn a_member_that_gets_the_rule_after_its_push_loses() {
        assert_converge(&[node(1, Some(10), 1, 5), node(2, Some(40), 2, 30)], 1);
        for rule_since_ms in [None, Some(25), Some(40)] {
            assert_converge(&[node(1, Some(10), 1, 30), node(2, rule_since_ms, 2, 20)], 1);
        }
    }

    #[test]
    fn a_member_that_was_away_does_not_undo_changes_from_before_the_rule() {
        for (target, time_ms) in [(2, 20), (0, 20), (2, 35)] {
            assert_converge(&[node(1, Some(30), target, time_ms), node(2, Some(40), 1, 10)], target);
        }
    }

    #[test]
    fn a_cache_follows_a_change_that_was_made_while_the_rule_was_lifted() {
        assert_converge(&[node(1, Some(30), 2, 20), Node { is_cache: true, ..node(2, Some(5), 1, 10) }], 2);
    }
}
