//! Decides whether the read of a tag may rely on the leases of other members, instead of asking the replica holders.
//!
//! A *lease* lets a member answer for the replica holders for a short time. Leases exist only for *hot* tags, which
//! many members read. A read without leases goes on to the *directory*: the members closest to the repository, which
//! know its replica holders.
//!
//! A liar can claim a lease on an outdated tag, and name accomplices that do the same. So a lease must be found on each
//! of several disjoint paths, as in S/Kademlia. Each path begins at a member that this node knew before. If one path
//! ends at an honest member, the read has the newest tag.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dockless_meta::NodeId;

use crate::spacing::Spacing;
use crate::{DIRECTORY_MEMBERS, LEASE, Leasing};

/// The number of paths in a large swarm. In a small swarm, the paths are the directory members themselves.
///
/// Four paths would too often all begin at liars, because liars name each other, and so take more than their share of a
/// node's routing table.
const PATHS: usize = 6;

/// The members closest to a hot repository have so many readers that each holds a lease. This is their approximate
/// number.
const NEAR: usize = 8;

/// The approximate number of *inner* members, which are the closest to a repository. They renew their leases at the
/// replica holders. All other members renew their leases at inner members.
const INNER: usize = 32;

/// What a read does next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// No member has offered a lease so far.
    Unoffered,
    /// The read needs the answers of these members.
    Awaits(Vec<NodeId>),
    /// The read ends, and its result holds for this time.
    Confirmed(Duration),
    /// The read goes on to the directory.
    Refused,
}

#[derive(Debug)]
enum Answer {
    Lease(Duration),
    /// The members with which a path may continue, in the order of preference.
    Hints(Vec<NodeId>),
}

/// The answers of one read about leases.
#[derive(Debug)]
pub(crate) struct Witnesses {
    leasing: Leasing,
    spacing: Option<Spacing>,
    /// The members at which paths may begin, in the order of preference.
    starts: Vec<NodeId>,
    answers: BTreeMap<NodeId, Answer>,
    /// Whether the read follows the paths, because a member has offered a lease or because this node renews at inner
    /// members.
    expects_leases: bool,
    /// Whether an answer has shown that the tag is not hot.
    is_refused: bool,
}

impl Witnesses {
    /// Returns `None` if the read accepts no leases from other members. `known` has the other members with their
    /// distances from the repository, the closest first. `spacing` is `None` in a small swarm.
    pub(crate) fn new(
        leasing: Leasing,
        spacing: Option<Spacing>,
        mut known: Vec<(u64, NodeId)>,
    ) -> Option<Self> {
        let mut expects_leases = false;
        match (leasing, spacing) {
            (Leasing::Never, _) => return None,
            (Leasing::Renews(own_distance), Some(spacing)) => {
                let inner = spacing.of(INNER);
                if own_distance <= inner {
                    return None;
                }
                // Sort the inner members by their distance from this node. Each node thus prefers different inner
                // members, which reduces the load on the closest ones.
                known.sort_by_key(
                    |(distance, _)| if *distance <= inner { distance ^ own_distance } else { u64::MAX },
                );
                expects_leases = true;
            }
            _ => {}
        }
        let starts = known.into_iter().map(|(_, node)| node).collect();
        Some(Self { leasing, spacing, starts, answers: BTreeMap::new(), expects_leases, is_refused: false })
    }

    /// Records the answer of a member at `distance` from the repository: its lease, if any, and the `closer` members
    /// that it named, the closest first.
    pub(crate) fn on_reply(
        &mut self,
        node: NodeId,
        distance: u64,
        lease: Option<Duration>,
        closer: &[(u64, NodeId)],
    ) {
        let lease = lease.filter(|left| match self.leasing {
            Leasing::Renews(own_distance) => distance < own_distance && *left >= LEASE / 2,
            Leasing::Takes | Leasing::Never => true,
        });
        if let Some(left) = lease {
            self.expects_leases = true;
            self.answers.insert(node, Answer::Lease(left));
            return;
        }
        // Give up on leases if this member is near the repository, or if the swarm is small. If the tag were hot, such
        // a member would have a lease.
        self.is_refused |= self.spacing.is_none_or(|spacing| distance <= spacing.of(NEAR));
        // Keep the named members that at least halve the distance. Prefer the farthest of them, to reduce the load on
        // the closest members.
        let hints = closer.iter().rev().filter(|(hint_distance, _)| *hint_distance <= distance / 2);
        self.answers.insert(node, Answer::Hints(hints.map(|(_, hint)| *hint).collect()));
    }

    /// Follows the paths, and skips the members for which `may_answer` is false.
    pub(crate) fn verdict(&self, may_answer: impl Fn(&NodeId) -> bool) -> Verdict {
        if self.is_refused {
            return Verdict::Refused;
        }
        if !self.expects_leases {
            return Verdict::Unoffered;
        }
        let paths = if self.spacing.is_some() { PATHS } else { DIRECTORY_MEMBERS };
        let starts: Vec<NodeId> = self.starts.iter().copied().filter(&may_answer).take(paths).collect();
        if starts.len() < paths {
            return Verdict::Refused;
        }
        let mut used: BTreeSet<NodeId> = starts.iter().copied().collect();
        let mut awaited = Vec::new();
        let mut shortest = LEASE;
        for mut node in starts {
            while let Some(Answer::Hints(hints)) = self.answers.get(&node) {
                let Some(next) = hints.iter().find(|hint| may_answer(hint) && used.insert(**hint)) else {
                    return Verdict::Refused;
                };
                node = *next;
            }
            match self.answers.get(&node) {
                Some(Answer::Lease(left)) => shortest = shortest.min(*left),
                _ => awaited.push(node),
            }
        }
        if awaited.is_empty() { Verdict::Confirmed(shortest) } else { Verdict::Awaits(awaited) }
    }
}
