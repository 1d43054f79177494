//! A member's directory: which members hold, read and change each repository. The directory is filled from the queries
//! of those members.
//!
//! A *claim* says what a member, the *holder*, has of a repository. A *writer* is a member that changes the
//! repository's *names*, which are its tags and manifest digests. A repository is *hot* if it has too many readers to
//! notify of a change. Readers then get *leases*, which let them reuse an answer for a short time, and a writer waits
//! until those leases have ended.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dockless_meta::{NodeId, Stamp};
use serde::{Deserialize, Serialize};

use crate::table::{MEMBERS_MAX, NEIGHBOURS, closest};
use crate::{LEASE, Position};

/// The maximum number of members of one kind, such as writers, that a lookup asks.
pub const ASKED_MAX: usize = 32;

/// Every lookup reaches this many of the storage members that are closest to the repository.
pub const DIRECTORY_MEMBERS: usize = 3;

/// How long a node reuses answers, unless a writer revokes them. Reuse helps because clients request a tag several
/// times in one pull.
pub const ANSWERS_REUSED_FOR: Duration = Duration::from_secs(1);

/// How long a repository stays hot after it had more readers than a writer could notify.
const HOT_FOR: Duration = Duration::from_secs(5);

/// A member that lookups only pass through holds a lease if it has more readers per second than this.
///
/// In a large swarm, the first steps of the lookups are spread over hundreds of members, so each of those members sees
/// only a small part of the readers.
const PASSING_READERS_MAX: usize = 2;

/// How long a member counts as a writer after it has announced a change. This is longer than the rest of any push
/// takes.
const CHANGING_FOR: Duration = Duration::from_secs(60);

/// How long a claim holds. Holders repeat it every hour.
const CLAIMED_FOR: Duration = Duration::from_secs(3 * 3600);

/// How long a reader stays listed. Other members are told of it because it has probably pulled the repository.
const READ_FOR: Duration = Duration::from_secs(600);

/// The number of holders, of readers and of writers that are remembered for one repository.
const LISTED_MAX: usize = 2 * ASKED_MAX;

/// The size of the sample of readers in one listing, and twice the size of its sample of holders with pulled copies.
/// The asking member exchanges pieces of blobs with these members.
const SAMPLED: usize = 16;

/// The number of tags of a repository whose last writer is remembered.
const ANNOUNCED_MAX: usize = 4;

/// The maximum number of repositories with an entry. An entry takes a few hundred bytes, unless many members use the
/// repository.
const ENTRIES_MAX: usize = 100_000;

/// What a member has of a repository, from the least to the most important.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Claim {
    /// Content that it has pulled.
    Copy,
    /// Images in a container engine or in another registry. Their tags are not in any member's metadata store.
    Engine,
    /// A part of the blobs of a repository that is so large that it is spread over many members.
    Part,
    /// A replica of the repository. The member is one of the repository's replica holders.
    Replica,
    /// Changes that were made on the member itself. Either the replica holders may still lack them, or the member keeps
    /// them anyway.
    Original,
}

/// A query of a member, as far as it concerns the directory.
#[derive(Clone, Copy, Debug, Default)]
pub struct Query {
    /// What the member has.
    pub claim: Option<Claim>,
    /// Whether it will reuse the answer.
    pub is_read: bool,
    /// Whether it is about to change names.
    pub is_change: bool,
    /// Whether the member only announces a change, and says nothing of what it has.
    pub is_notice: bool,
    /// Whether it wants a lease for other members.
    pub wants_lease: bool,
}

/// The members that a directory names for a repository.
#[derive(Clone, Debug, Default)]
pub struct Listing {
    /// The members that are changing the repository, and may be the only ones that know the result so far.
    pub writers: Vec<NodeId>,
    /// The members that have the repository, the most important first.
    pub holders: Vec<(NodeId, Claim)>,
    /// If the query announces a change, these are the members that still reuse an answer. Otherwise they are a sample
    /// of the recent readers.
    pub readers: Vec<NodeId>,
    /// If the query announces a change, this says whether leases may be running. Otherwise it says whether this member
    /// grants a lease.
    pub is_hot: bool,
}

/// A reachable storage member near this member, with a number that changes when it restarts.
pub type Neighbour = (NodeId, Position, u64);

/// A claim that one directory passes to another.
#[derive(Clone, Debug)]
pub struct Handover<K> {
    /// The repository.
    pub name: K,
    /// The member that has the repository.
    pub holder: NodeId,
    /// What the holder has of the repository.
    pub claim: Claim,
    /// How much longer the claim holds.
    pub left: Duration,
}

/// The directory of one member. The key of an entry is the repository's distance from that member, and its name.
#[derive(Debug)]
pub struct Directory<K> {
    own: Position,
    entries: BTreeMap<(u64, K), RepositoryEntry>,
}

#[derive(Debug, Default)]
struct RepositoryEntry {
    /// Each claim with its expiry.
    holders: BTreeMap<NodeId, (Claim, Duration)>,
    /// Each reader with the time of its last query, the latest first.
    readers: VecDeque<(NodeId, Duration)>,
    /// Until when each writer may be changing names.
    writers: BTreeMap<NodeId, Duration>,
    /// The tags that were last announced, the latest first.
    announced: VecDeque<(Box<str>, Stamp)>,
    /// When the repository stops being hot; `None` if it never was hot.
    hot_until: Option<Duration>,
}

impl RepositoryEntry {
    /// Records a claim. If there are too many claims, drops the least important one.
    fn hold(&mut self, node: NodeId, claim: Claim, until: Duration) {
        self.holders.insert(node, (claim, until));
        if self.holders.len() > LISTED_MAX
            && let Some((least, _)) = self.holders.iter().min_by_key(|(_, claim)| **claim)
        {
            self.holders.remove(&least.clone());
        }
    }

    /// The readers that may still be reusing an answer.
    fn reusing(&self, now: Duration) -> impl Iterator<Item = NodeId> {
        self.readers.iter().take_while(move |(_, at)| now <= *at + ANSWERS_REUSED_FOR).map(|(node, _)| *node)
    }

    fn may_be_leased(&self, now: Duration) -> bool {
        self.hot_until.is_some_and(|until| now < until + LEASE)
    }

    /// Removes what has expired. Returns whether anything is left.
    fn expire(&mut self, now: Duration) -> bool {
        self.holders.retain(|_, (_, until)| now < *until);
        self.readers.retain(|(_, at)| now < *at + READ_FOR);
        self.writers.retain(|_, until| now < *until);
        let is_empty = self.holders.is_empty() && self.readers.is_empty() && self.writers.is_empty();
        !is_empty || self.may_be_leased(now)
    }
}

impl<K: Ord + Clone> Directory<K> {
    /// The empty directory of the member at `own`.
    #[must_use]
    pub fn new(own: Position) -> Self {
        Self { own, entries: BTreeMap::new() }
    }

    fn find(&self, key: Position, name: &K) -> Option<&RepositoryEntry> {
        self.entries.get(&(self.own.distance(key), name.clone()))
    }

    fn entry(&mut self, key: Position, name: &K) -> &mut RepositoryEntry {
        if self.entries.len() > ENTRIES_MAX {
            // Drop the farthest repository: closer members are responsible for it.
            self.entries.pop_last();
        }
        self.entries.entry((self.own.distance(key), name.clone())).or_default()
    }

    /// Records the query of a member, and returns the other members that it should know of.
    pub fn on_query(
        &mut self,
        key: Position,
        name: &K,
        node: NodeId,
        query: Query,
        now: Duration,
    ) -> Listing {
        let entry = self.entry(key, name);
        entry.expire(now);
        match query.claim {
            Some(claim) => entry.hold(node, claim, now + CLAIMED_FOR),
            None if query.is_notice => {}
            None => drop(entry.holders.remove(&node)),
        }
        if query.is_read {
            entry.readers.retain(|(reader, _)| *reader != node);
            entry.readers.push_front((node, now));
            entry.readers.truncate(LISTED_MAX);
        }
        if query.is_change && (entry.writers.len() < LISTED_MAX || entry.writers.contains_key(&node)) {
            entry.writers.insert(node, now + CHANGING_FOR);
        }
        if query.wants_lease || entry.reusing(now).count() > ASKED_MAX {
            entry.hot_until = entry.hot_until.max(Some(now + HOT_FOR));
        }

        // Build the listing without the asking member. It has the important holders, a sample of the holders with
        // pulled copies, the latest writers, and readers.
        let mut holders: Vec<_> = entry.holders.iter().filter(|(holder, _)| **holder != node).collect();
        holders.sort_unstable_by_key(|(_, claim)| std::cmp::Reverse(**claim));
        let important = holders.iter().take(ASKED_MAX).filter(|(_, (claim, _))| *claim > Claim::Copy).count();
        holders.truncate(important + SAMPLED / 2);
        let mut writers: Vec<_> = entry.writers.iter().filter(|(writer, _)| **writer != node).collect();
        writers.sort_unstable_by_key(|(_, until)| std::cmp::Reverse(**until));
        let is_hot = entry.hot_until.is_some_and(|until| now < until);
        let (mut readers, is_hot) = if query.is_change {
            (entry.reusing(now).collect(), entry.may_be_leased(now))
        } else {
            // List the readers whose ids are closest to the asking member's id. Each member thus gets different
            // readers, and pieces of blobs spread along a random graph.
            let readers = entry.readers.iter().map(|(reader, _)| (*reader, Position(prefix(reader))));
            (closest(Position(prefix(&node)), readers, SAMPLED + 1), is_hot)
        };
        readers.retain(|reader| *reader != node);
        Listing {
            writers: writers.into_iter().take(ASKED_MAX).map(|(writer, _)| *writer).collect(),
            holders: holders.into_iter().map(|(holder, (claim, _))| (*holder, *claim)).collect(),
            readers,
            is_hot,
        }
    }

    /// Records that a member is about to change a tag. `announcement` has that member's id, and the time by this node's
    /// clock.
    pub fn announce(&mut self, key: Position, name: &K, tag: &str, announcement: Stamp) {
        let announced = &mut self.entry(key, name).announced;
        announced.retain(|(known, _)| **known != *tag);
        announced.truncate(ANNOUNCED_MAX - 1);
        announced.push_front((tag.into(), announcement));
    }

    /// The last announcement of a change of a tag, unless it is old and its writer no longer claims the repository.
    #[must_use]
    pub fn announcement(&self, key: Position, name: &K, tag: &str, now_ms: u64) -> Option<Stamp> {
        let entry = self.find(key, name)?;
        let (_, announcement) = entry.announced.iter().find(|(known, _)| **known == *tag)?;
        let age = Duration::from_millis(now_ms.saturating_sub(announcement.time_ms));
        (age < CLAIMED_FOR || entry.holders.contains_key(&announcement.node)).then_some(*announcement)
    }

    /// The members that may be changing names of a repository. No answer about it is reused meanwhile.
    #[must_use]
    pub fn writers(&self, key: Position, name: &K, now: Duration) -> Vec<NodeId> {
        let writers = self.find(key, name).into_iter().flat_map(|entry| &entry.writers);
        writers.filter(|(_, until)| now < **until).map(|(writer, _)| *writer).collect()
    }

    /// Whether this member, which knows `members` others, has so many readers of a repository that it should hold a
    /// lease for them.
    #[must_use]
    pub fn has_many_readers(&self, key: Position, name: &K, members: usize, now: Duration) -> bool {
        self.find(key, name).is_some_and(|entry| {
            let is_only_passed_through =
                members > MEMBERS_MAX / 2 && entry.holders.values().all(|(claim, _)| *claim < Claim::Replica);
            let readers_max = if is_only_passed_through { PASSING_READERS_MAX } else { ASKED_MAX / 2 };
            entry.reusing(now).count() > readers_max
        })
    }

    /// Records that other members may have granted leases. The record lasts as long as a change that was announced now
    /// may take.
    pub fn note_leases(&mut self, key: Position, name: &K, now: Duration) {
        let entry = self.entry(key, name);
        entry.hot_until = entry.hot_until.max(Some(now + CHANGING_FOR));
    }

    /// Whether a change that was just made here must wait for [`LEASE`] until all members serve it.
    #[must_use]
    pub fn may_be_leased(&self, key: Position, name: &K, now: Duration) -> bool {
        self.find(key, name).is_some_and(|entry| entry.may_be_leased(now))
    }

    /// The entries in the neighbourhood of this member. The more distant entries exist only because lookups passed
    /// through this member.
    fn near(&self, neighbours: &[Neighbour]) -> impl Iterator<Item = (&(u64, K), &RepositoryEntry)> {
        let distances = neighbours.iter().map(|(_, position, _)| self.own.distance(*position));
        let radius =
            if neighbours.len() > NEIGHBOURS { distances.max().unwrap_or(u64::MAX) } else { u64::MAX };
        self.entries.iter().take_while(move |((distance, _), _)| *distance <= radius)
    }

    /// The replica holders of the repositories in the neighbourhood, whose loss this member must notice.
    pub fn replica_holders(&self, neighbours: &[Neighbour]) -> impl Iterator<Item = NodeId> {
        let holders = self.near(neighbours).flat_map(|(_, entry)| &entry.holders);
        holders.filter(|(_, (claim, _))| *claim >= Claim::Replica).map(|(node, _)| *node)
    }

    /// The claims to hand over, by recipient. A recipient has become responsible for the claims, or has restarted.
    ///
    /// `before` and `after` are the neighbours before and after a membership change. Both lists include this member.
    #[must_use]
    pub fn handovers(
        &self,
        before: &[Neighbour],
        after: &[Neighbour],
        now: Duration,
    ) -> BTreeMap<NodeId, Vec<Handover<K>>> {
        let mut handovers: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for ((distance, name), entry) in self.near(after).filter(|(_, entry)| !entry.holders.is_empty()) {
            // An entry has only its XOR distance from this member, which gives back the position of the repository.
            let key = Position(self.own.0 ^ distance);
            let responsible = |members: &[Neighbour]| {
                let mut members = members.to_vec();
                members.sort_unstable_by_key(|(_, position, _)| key.distance(*position));
                members.truncate(DIRECTORY_MEMBERS);
                members
            };
            let earlier = responsible(before);
            if earlier.iter().all(|(_, position, _)| *position != self.own) {
                continue;
            }
            for (node, ..) in responsible(after).into_iter().filter(|member| !earlier.contains(member)) {
                let valid =
                    entry.holders.iter().filter(|(holder, (_, until))| now < *until && **holder != node);
                handovers.entry(node).or_default().extend(valid.map(|(holder, (claim, until))| Handover {
                    name: name.clone(),
                    holder: *holder,
                    claim: *claim,
                    left: until.saturating_sub(now),
                }));
            }
        }
        handovers
    }

    /// Records a claim that another directory hands over, unless this directory already has a claim of that holder.
    pub fn inherit(&mut self, key: Position, handover: &Handover<K>, now: Duration) {
        let entry = self.entry(key, &handover.name);
        if !entry.holders.contains_key(&handover.holder) {
            entry.hold(handover.holder, handover.claim, now + handover.left.min(CLAIMED_FOR));
        }
    }

    /// Removes what has expired.
    pub fn sweep(&mut self, now: Duration) {
        self.entries.retain(|_, entry| entry.expire(now));
    }
}

/// The first 64 bits of a node id.
fn prefix(node: &NodeId) -> u64 {
    node.0.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    const READ: Query =
        Query { claim: None, is_read: true, is_change: false, is_notice: false, wants_lease: false };
    const CHANGE: Query = Query { is_read: false, is_change: true, ..READ };

    fn ask(directory: &mut Directory<&'static str>, number: u8, query: Query, seconds: u64) -> Listing {
        directory.on_query(Position(1), &"app", NodeId([number; 32]), query, Duration::from_secs(seconds))
    }

    #[test]
    fn a_writer_learns_who_reuses_answers_and_readers_learn_the_writer() {
        let mut directory = Directory::new(Position(0));
        ask(&mut directory, 1, READ, 0);
        ask(&mut directory, 2, READ, 5);
        assert_eq!(ask(&mut directory, 3, CHANGE, 5).readers, [NodeId([2; 32])]);
        assert_eq!(ask(&mut directory, 1, READ, 6).writers, [NodeId([3; 32])]);
        assert_eq!(ask(&mut directory, 1, READ, 70).writers, []);
    }

    #[test]
    fn the_last_writer_of_a_tag_is_named_while_it_has_the_repository() {
        let mut directory = Directory::new(Position(0));
        let stamp = |number| Stamp { time_ms: 0, node: NodeId([number; 32]) };
        for (tag, writer) in [("v1", 1), ("latest", 1), ("latest", 2)] {
            directory.announce(Position(1), &"app", tag, stamp(writer));
        }
        ask(&mut directory, 2, Query { claim: Some(Claim::Copy), ..READ }, 0);
        let named = |tag, hours: u64| directory.announcement(Position(1), &"app", tag, hours * 3_600_000);
        assert_eq!([named("v1", 0), named("v1", 4), named("v2", 0)], [Some(stamp(1)), None, None]);
        assert_eq!(named("latest", 4), Some(stamp(2)));
    }

    #[test]
    fn many_copies_do_not_displace_a_replica_holder() {
        let mut directory = Directory::new(Position(0));
        ask(&mut directory, 0, Query { claim: Some(Claim::Replica), ..READ }, 0);
        for number in 1..=200 {
            ask(&mut directory, number, Query { claim: Some(Claim::Copy), ..READ }, number.into());
        }
        assert_eq!(ask(&mut directory, 201, READ, 300).holders[0], (NodeId([0; 32]), Claim::Replica));
        directory.sweep(CLAIMED_FOR * 2);
        assert!(directory.entries.is_empty());
    }

    #[test]
    fn a_writer_waits_until_the_last_lease_has_ended() {
        let mut directory = Directory::new(Position(0));
        let hot: Vec<bool> = (0..40).map(|number| ask(&mut directory, number, READ, 0).is_hot).collect();
        assert_eq!(hot.iter().position(|is_hot| *is_hot), Some(ASKED_MAX));
        assert!(ask(&mut directory, 1, READ, 4).is_hot && !ask(&mut directory, 1, READ, 5).is_hot);
        assert!(ask(&mut directory, 99, CHANGE, 6).is_hot && !ask(&mut directory, 99, CHANGE, 7).is_hot);
    }
}
