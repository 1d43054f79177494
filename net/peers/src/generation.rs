//! Decides which secret a swarm uses after rotations, and tracks the members that the rotations exclude. No I/O.
//!
//! The members of a swarm share a secret. To exclude a member, they rotate the secret and do not give that member the
//! new one. Concurrent rotations produce competing secrets, and the members must then agree on one.

use std::collections::{BTreeMap, BTreeSet};

use dockless_meta::NodeId;
use dockless_transport::Secret;
use serde::{Deserialize, Serialize};

/// What the members know about their secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Generation {
    /// The generation number, higher than that of every secret that this one has replaced.
    pub number: u64,
    /// When the secret was made, in milliseconds since 1970.
    pub issued_ms: u64,
    /// The ids of all members that were ever excluded, each with the time of its exclusion. None of them has the
    /// secret.
    pub excluded: BTreeMap<String, u64>,
    /// For each excluded member, the member that excluded it and the members that passed the exclusion on.
    pub sources: BTreeMap<String, BTreeSet<String>>,
    /// The members in whose exclusion this node has taken part. This field is never taken from another node.
    pub witnessed: BTreeSet<String>,
}

/// How the secret of another member is related to that of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// Both nodes have the same secret.
    Same,
    /// The other member had this node's secret, and has replaced it.
    Successor,
    /// Both nodes have replaced the same secret, each with a different new one.
    Concurrent {
        /// Whether the other member's secret is the greater one, compared byte by byte.
        is_greater: bool,
    },
}

impl Relation {
    /// Relates another member's secret `other` to this node's secret `own`. `is_about_own` says whether the other
    /// member had the secret `own` before.
    pub fn of(other: &Secret, own: &Secret, is_about_own: bool) -> Self {
        if other == own {
            Self::Same
        } else if is_about_own {
            Self::Successor
        } else {
            Self::Concurrent { is_greater: other.0 > own.0 }
        }
    }
}

/// What a node does about the secret of another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The node keeps its secret, and updates what it knows about it.
    Learn(Generation),
    /// The node adopts the other secret.
    Follow(Generation),
    /// The node makes a third secret, because neither is usable: for example, each is known to a member that the other
    /// excludes.
    Renew(Generation),
}

impl Generation {
    /// Whether a node is excluded.
    pub fn excludes(&self, node: &NodeId) -> bool {
        !self.excluded.is_empty() && self.excluded.contains_key(&node.to_string())
    }

    /// The exclusions that this generation has and `other` lacks.
    pub fn beyond<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a String, &'a u64)> {
        self.excluded.iter().filter(|(id, _)| !other.excluded.contains_key(*id))
    }

    /// Returns the generation `received` without the exclusions that come from a machine that was itself excluded
    /// earlier.
    ///
    /// Otherwise an excluded machine could exclude others in turn, through a member that has not heard of its exclusion
    /// yet. The machine can lie about the time of such an exclusion. So a node that witnessed the machine's exclusion
    /// ignores the time, and drops every exclusion from that machine.
    pub fn vetted(&self, mut received: Self, sender: &NodeId) -> Self {
        let new_exclusions = Vec::from_iter(received.beyond(self).map(|(id, at_ms)| (id.clone(), *at_ms)));
        for (id, at_ms) in new_exclusions {
            let mut sources = received.sources.remove(&id).unwrap_or_default();
            let was_excluded = |source: &String| {
                self.witnessed.contains(source)
                    || self.excluded.get(source).is_some_and(|since_ms| *since_ms < at_ms)
            };
            if sources.iter().any(was_excluded) {
                received.excluded.remove(&id);
            } else {
                sources.insert(sender.to_string());
                received.sources.insert(id, sources);
            }
        }
        received
    }

    /// Combines two generations. The result has the exclusions of both, each with its earlier time.
    fn merge(&self, other: &Self) -> Self {
        let mut excluded = self.excluded.clone();
        let mut sources = self.sources.clone();
        for (id, _) in other.beyond(self) {
            if let Some(their_sources) = other.sources.get(id) {
                sources.insert(id.clone(), their_sources.clone());
            }
        }
        for (id, at_ms) in &other.excluded {
            excluded
                .entry(id.clone())
                .and_modify(|known_ms| *known_ms = *at_ms.min(known_ms))
                .or_insert(*at_ms);
        }
        Self {
            number: self.number.max(other.number),
            issued_ms: self.issued_ms.max(other.issued_ms),
            excluded,
            sources,
            witnessed: self.witnessed.clone(),
        }
    }

    /// The generation of the secret that replaces this one. `received` is the generation that was sent with the new
    /// secret.
    pub fn successor(&self, received: &Self) -> Self {
        let number = received.number.max(self.number.saturating_add(1));
        Self { number, issued_ms: received.issued_ms, ..self.merge(received) }
    }

    /// Decides what to do about another member's secret; `None` if there is nothing to do, or if the other member must
    /// adopt this node's secret.
    ///
    /// `was_replaced` says that this node had the other secret before. A replaced secret is never used again.
    pub fn step(&self, other: &Self, relation: Relation, was_replaced: bool) -> Option<Step> {
        // The other secret is stricter if it excludes a member that this node's secret does not exclude, and laxer in
        // the reverse case.
        let is_stricter = other.beyond(self).next().is_some();
        let is_laxer = self.beyond(other).next().is_some();
        let merged = self.merge(other);
        let renew = Step::Renew(Self { number: merged.number.saturating_add(1), ..merged.clone() });
        match relation {
            Relation::Same => (merged != *self).then_some(Step::Learn(merged)),
            Relation::Successor if was_replaced => Some(renew),
            Relation::Successor => Some(Step::Follow(self.successor(other))),
            Relation::Concurrent { .. } if is_stricter && (is_laxer || was_replaced) => Some(renew),
            Relation::Concurrent { is_greater } => {
                // Adopt a stricter secret. If both secrets exclude the same members, the higher number wins, and then
                // the greater bytes.
                let wins_by_number =
                    other.number > self.number || (other.number == self.number && is_greater);
                let is_later = !is_laxer && wins_by_number;
                let follows = (is_stricter || is_later) && !was_replaced;
                follows.then_some(Step::Follow(Self { issued_ms: other.issued_ms, ..merged }))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generation(number: u64, excluded: &[&str]) -> Generation {
        Generation {
            number,
            issued_ms: 0,
            excluded: excluded.iter().map(|id| ((*id).to_owned(), 1)).collect(),
            ..Generation::default()
        }
    }

    fn steps(one: &Generation, other: &Generation) -> [Option<Step>; 2] {
        [
            one.step(other, Relation::Concurrent { is_greater: true }, false),
            other.step(one, Relation::Concurrent { is_greater: false }, false),
        ]
    }

    #[test]
    fn of_two_concurrent_secrets_exactly_one_follows_the_other() {
        let follow = |number, excluded| Some(Step::Follow(generation(number, excluded)));
        assert_eq!(steps(&generation(1, &[]), &generation(1, &[])), [follow(1, &[]), None]);
        assert_eq!(steps(&generation(2, &["x"]), &generation(1, &["x"])), [None, follow(2, &["x"])]);
        assert_eq!(steps(&generation(1, &["x"]), &generation(5, &[])), [None, follow(5, &["x"])]);
    }

    #[test]
    fn secrets_that_exclude_different_members_are_both_replaced() {
        let renew = Some(Step::Renew(generation(3, &["x", "y"])));
        assert_eq!(steps(&generation(1, &["x"]), &generation(2, &["y"])), [renew.clone(), renew]);
    }

    #[test]
    fn a_witness_ignores_even_a_backdated_exclusion_by_the_excluded_machine() {
        let revenge = Generation {
            sources: [("a".to_owned(), ["x".to_owned()].into())].into(),
            ..generation(1, &["a"])
        };
        let own = generation(1, &["x"]);
        let teller = NodeId([1; 32]);
        assert_eq!(own.vetted(revenge.clone(), &teller).excluded, revenge.excluded);
        let witness = Generation { witnessed: ["x".to_owned()].into(), ..own };
        assert!(witness.vetted(revenge, &teller).excluded.is_empty());
    }

    #[test]
    fn a_successor_inherits_the_exclusions_and_a_replaced_secret_never_returns() {
        let own = generation(4, &["x"]);
        let told = Generation::default();
        assert_eq!(own.step(&told, Relation::Successor, false), Some(Step::Follow(generation(5, &["x"]))));
        assert_eq!(own.step(&told, Relation::Successor, true), Some(Step::Renew(generation(5, &["x"]))));
        assert_eq!(own.step(&told, Relation::Same, false), None);
    }
}
