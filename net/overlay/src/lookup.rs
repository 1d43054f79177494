//! Chooses the members to ask about a repository.
//!
//! A lookup asks the closest storage members that the node knows. They name closer ones, as in Kademlia, until those
//! with the directory entry have answered. It also asks the replica holders and writers that these name.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dockless_meta::NodeId;

use crate::{Claim, DIRECTORY_MEMBERS, LEASE, Leasing, Listing, Position};

/// The number of members that a lookup asks for one reason, such as being a writer.
pub const ASKED_MAX: usize = 32;

/// The number of members that a lookup asks on its way: eight steps of three, and as many that cannot answer.
const STEPS_MAX: usize = 48;

/// The number of members with pulled copies that are asked for names when no replica holder answers.
const COPIES_ASKED: usize = 8;

/// The number of late members that are replaced. If more are late, this node is probably slow itself.
const HEDGES_MAX: usize = 6;

/// Why members are asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// To read what names point to.
    Read,
    /// To change names: members that reuse answers will then ask again.
    Change,
    /// To learn who has content.
    Locate,
    /// To tell the directory what this node has.
    Register,
}

/// The answer of a member.
#[derive(Debug, Default)]
pub struct Reply {
    /// Whether it keeps a directory that can be believed, also where that says nothing.
    pub counts: bool,
    /// What it has of the repository.
    pub claim: Option<Claim>,
    /// Its directory entry.
    pub listing: Listing,
    /// Keepers that it knows to be away.
    pub away: Vec<NodeId>,
    /// Storage members close to the repository.
    pub closer: Vec<(NodeId, Position)>,
    /// The time that is left of its lease on the tag, with its own position.
    pub lease: Option<(Duration, Position)>,
}

/// What a lookup has found.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// The members that have the repository.
    pub holders: BTreeMap<NodeId, Claim>,
    /// The members that are changing it.
    pub writers: BTreeSet<NodeId>,
    /// Members that have read it lately.
    pub readers: BTreeSet<NodeId>,
    /// The other members that answered.
    pub answered: BTreeSet<NodeId>,
    /// The members that were needed and did not answer.
    pub silent: BTreeSet<NodeId>,
    /// The number of replica holders that are away or silent; 0 if another one answered.
    pub replica_holders_away: usize,
    /// Whether a replica holder or a writer is away or silent.
    pub lacks_holder: bool,
    /// The distance of the farthest directory member; `None` if too few answers counted.
    pub horizon: Option<u64>,
    /// Whether any answer said that the repository is hot.
    pub is_hot: bool,
    /// How long the result holds from the start of the lookup, and the member that passed on this lease, if one did.
    pub lease: Option<(Option<NodeId>, Duration)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Asked,
    /// Asked, and so late that another member takes its place.
    Overdue,
    Answered {
        counts: bool,
    },
    Failed,
    /// Known to be silent or lost, and asked only if nobody can take its place.
    Avoided,
}

/// A lookup in progress. The caller asks the members of [`Lookup::due`] and reports what became of each request.
#[derive(Debug)]
pub struct Lookup {
    own: NodeId,
    key: Position,
    purpose: Purpose,
    ranked: BTreeSet<(u64, NodeId)>,
    states: BTreeMap<NodeId, State>,
    /// Members to ask whatever their position.
    extra: Vec<NodeId>,
    leasing: Leasing,
    /// The member that is asked alone at first.
    first: Option<NodeId>,
    steps: usize,
    away: BTreeSet<NodeId>,
    has_replica_holder: bool,
    is_all_hot: bool,
    found: Findings,
}

impl Lookup {
    /// Begins with the storage members that the node knows, including itself if it is one, and its own `reply`.
    pub fn new(
        own: NodeId,
        key: Position,
        purpose: Purpose,
        known: impl Iterator<Item = (NodeId, Position)>,
        reply: Reply,
    ) -> Self {
        let mut ranked: Vec<_> = known.map(|(node, position)| (key.distance(position), node)).collect();
        if ranked.len() > 2 * STEPS_MAX {
            ranked.select_nth_unstable(2 * STEPS_MAX);
            ranked.truncate(2 * STEPS_MAX);
        }
        let mut lookup = Self {
            own,
            key,
            purpose,
            ranked: ranked.into_iter().collect(),
            states: BTreeMap::new(),
            extra: Vec::new(),
            leasing: Leasing::Never,
            first: None,
            steps: 0,
            away: BTreeSet::new(),
            has_replica_holder: false,
            is_all_hot: true,
            found: Findings::default(),
        };
        lookup.on_reply(own, reply);
        lookup
    }

    /// Also asks members that may have names of which the directory does not know.
    pub fn include(&mut self, nodes: impl Iterator<Item = NodeId>) {
        self.extra.extend(nodes.take(ASKED_MAX));
    }

    /// Lets a read end with a lease. `giver` passed on the last one.
    pub fn accept_leases(&mut self, leasing: Leasing, giver: Option<NodeId>) {
        (self.leasing, self.first) = (leasing, giver.filter(|_| leasing != Leasing::Never));
    }

    /// Passes over a member that is silent or lost.
    pub fn avoid(&mut self, node: NodeId) {
        self.states.entry(node).or_insert(State::Avoided);
    }

    /// The members to ask now.
    pub fn due(&mut self) -> Vec<NodeId> {
        if self.found.lease.is_some() {
            return Vec::new();
        }
        match self.first.map(|first| (first, self.states.get(&first))) {
            Some((first, None)) => {
                self.states.insert(first, State::Asked);
                return vec![first];
            }
            Some((_, Some(State::Asked))) => return Vec::new(),
            _ => {}
        }
        let mut due = self.next_steps();
        due.append(&mut self.extra);
        let reads_names = matches!(self.purpose, Purpose::Read | Purpose::Change);
        if reads_names {
            due.extend(self.replica_holders());
        }
        due.retain(|node| {
            !self.states.contains_key(node) && self.states.insert(*node, State::Asked).is_none()
        });
        if !reads_names {
            return due;
        }
        let mut needed: Vec<NodeId> = self.found.writers.iter().copied().collect();
        if !self.has_replica_holder && !self.has(State::Asked) {
            let copies =
                self.found.holders.iter().filter(|(_, claim)| matches!(claim, Claim::Copy | Claim::Part));
            needed.extend(self.replica_holders().chain(copies.map(|(node, _)| *node).take(COPIES_ASKED)));
        }
        for node in needed {
            if matches!(self.states.get(&node), None | Some(State::Avoided)) {
                self.states.insert(node, State::Asked);
                due.push(node);
            }
        }
        due
    }

    /// The closest members that must still be asked so that enough answers count.
    fn next_steps(&mut self) -> Vec<NodeId> {
        let (mut due, mut counted, mut passed, mut hedges) = (Vec::new(), 0, 0, 0);
        for (_, node) in &self.ranked {
            // The entry may have been lost with its members, until the holders have noticed that.
            let is_blind = passed >= DIRECTORY_MEMBERS && self.found.holders.is_empty();
            let is_wide = is_blind && self.purpose != Purpose::Register;
            if counted >= if is_wide { ASKED_MAX } else { DIRECTORY_MEMBERS } {
                break;
            }
            match self.states.get(node) {
                None if self.steps == STEPS_MAX => break,
                None => {
                    due.push(*node);
                    (self.steps, counted) = (self.steps + 1, counted + 1);
                }
                Some(State::Asked | State::Answered { counts: true }) => counted += 1,
                Some(State::Overdue) if hedges == HEDGES_MAX => counted += 1,
                Some(State::Overdue) => hedges += 1,
                Some(State::Failed | State::Avoided) => passed += usize::from(counted == 0),
                Some(State::Answered { counts: false }) => {}
            }
        }
        due
    }

    fn replica_holders(&self) -> impl Iterator<Item = NodeId> {
        self.found.holders.iter().filter(|(_, claim)| **claim >= Claim::Replica).map(|(node, _)| *node)
    }

    fn has(&self, state: State) -> bool {
        self.states.values().any(|known| *known == state)
    }

    /// A member has answered.
    pub fn on_reply(&mut self, node: NodeId, reply: Reply) {
        let Reply { counts, claim, listing, away, closer, lease } = reply;
        let lease = lease.filter(|(left, position)| match self.leasing {
            Leasing::Never => false,
            Leasing::Takes => true,
            Leasing::Renews(distance) => self.key.distance(*position) < distance && *left >= LEASE / 2,
        });
        self.found.lease = self.found.lease.or(lease.map(|(left, _)| (Some(node), left)));
        self.states.insert(node, State::Answered { counts });
        self.ranked
            .extend(closer.into_iter().take(ASKED_MAX).map(|(node, at)| (self.key.distance(at), node)));
        self.away.extend(away.into_iter().take(ASKED_MAX));
        self.has_replica_holder |= claim >= Some(Claim::Replica);
        self.is_all_hot &= listing.is_hot;
        let found = &mut self.found;
        found.is_hot |= listing.is_hot;
        if node != self.own {
            found.answered.insert(node);
            found.holders.remove(&node);
            found.holders.extend(claim.map(|claim| (node, claim)));
        }
        // The limits keep a member that names many others from causing many requests.
        for (holder, claim) in listing.holders {
            let has_room = found.holders.len() < if claim > Claim::Copy { 2 * ASKED_MAX } else { ASKED_MAX };
            if has_room && holder != self.own && !found.answered.contains(&holder) {
                let known = found.holders.entry(holder).or_insert(claim);
                *known = claim.max(*known);
            }
        }
        for writer in listing.writers {
            if writer != self.own && found.writers.len() < 2 * ASKED_MAX {
                found.writers.insert(writer);
            }
        }
        for reader in listing.readers {
            let is_new =
                reader != self.own && found.readers.len() < 4 * ASKED_MAX && found.readers.insert(reader);
            // The readers of a hot repository are too many to tell, so the writer waits for their leases instead.
            if is_new && self.purpose == Purpose::Change && !listing.is_hot {
                self.extra.push(reader);
            }
        }
    }

    /// A request has failed.
    pub fn on_failure(&mut self, node: NodeId) {
        self.states.insert(node, State::Failed);
    }

    /// A member has not answered within the time that is usual.
    pub fn on_overdue(&mut self, node: NodeId) {
        if let Some(state @ State::Asked) = self.states.get_mut(&node) {
            *state = State::Overdue;
        }
    }

    /// Whether to wait for another answer. Late members are waited for only if they are writers, if no replica holder
    /// has answered, or if the caller `has_nothing` so far.
    #[must_use]
    pub fn waits(&self, has_nothing: bool) -> bool {
        if self.found.lease.is_some() {
            return false;
        }
        let is_late = |node: &NodeId| self.states.get(node) == Some(&State::Overdue);
        let needs_late = match self.purpose {
            Purpose::Read | Purpose::Change => {
                has_nothing || !self.has_replica_holder || self.found.writers.iter().any(is_late)
            }
            Purpose::Locate => self.found.holders.is_empty(),
            Purpose::Register => false,
        };
        self.has(State::Asked) || (self.has(State::Overdue) && (needs_late || self.found.answered.is_empty()))
    }

    /// Ends the lookup.
    #[must_use]
    pub fn finish(self) -> Findings {
        let state = |node: &NodeId| self.states.get(node).copied();
        let is_silent = |node: &NodeId| !matches!(state(node), None | Some(State::Answered { .. }));
        let answered =
            self.ranked.iter().take_while(|(_, node)| !matches!(state(node), None | Some(State::Asked)));
        let mut counted = answered.filter(|(_, node)| state(node) == Some(State::Answered { counts: true }));
        let horizon = counted.nth(DIRECTORY_MEMBERS - 1).map(|(distance, _)| *distance);
        let away: BTreeSet<NodeId> =
            self.replica_holders().filter(is_silent).chain(self.away.iter().copied()).collect();
        let silent: BTreeSet<NodeId> = self
            .states
            .keys()
            .copied()
            .filter(|node| is_silent(node) && state(node) != Some(State::Avoided))
            .collect();
        let has_writers = self.found.writers.iter().all(|writer| self.found.answered.contains(writer));
        let is_leased = self.purpose == Purpose::Read && self.is_all_hot && horizon.is_some() && has_writers;
        Findings {
            replica_holders_away: if self.has_replica_holder { 0 } else { away.len() },
            lacks_holder: !away.is_empty() || !has_writers,
            lease: self.found.lease.or(is_leased.then_some((None, LEASE))),
            horizon,
            silent,
            ..self.found
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> NodeId {
        NodeId([number; 32])
    }

    fn members(numbers: impl Iterator<Item = u8>) -> Vec<(NodeId, Position)> {
        numbers.map(|number| (id(number), Position(number.into()))).collect()
    }

    /// A read by a node that knows the members 10 to 19, whose distance is their number.
    fn read() -> Lookup {
        Lookup::new(id(99), Position(0), Purpose::Read, members(10..20).into_iter(), Reply::default())
    }

    fn counting() -> Reply {
        Reply { counts: true, ..Reply::default() }
    }

    #[test]
    fn closer_members_and_named_replica_holders_are_asked() {
        let mut lookup = read();
        assert_eq!(lookup.due(), [10, 11, 12].map(id));
        lookup.on_reply(id(10), Reply { closer: members(1..9), ..counting() });
        assert_eq!(lookup.due(), [1, 2, 3].map(id));
        let listing =
            Listing { holders: vec![(id(50), Claim::Replica), (id(51), Claim::Copy)], ..Listing::default() };
        lookup.on_reply(id(1), Reply { listing, claim: Some(Claim::Replica), ..counting() });
        assert_eq!(lookup.due(), [id(50)]);
        [2, 3, 11, 12, 50].into_iter().for_each(|number| lookup.on_reply(id(number), counting()));
        assert!(lookup.due().is_empty() && !lookup.waits(true));
        assert_eq!(lookup.finish().horizon, Some(3));
    }

    #[test]
    fn members_that_are_new_silent_or_late_are_replaced() {
        let mut lookup = read();
        lookup.avoid(id(10));
        assert_eq!(lookup.due(), [11, 12, 13].map(id));
        lookup.on_reply(id(11), Reply::default());
        lookup.on_overdue(id(12));
        assert_eq!(lookup.due(), [14, 15].map(id));
        for number in 13..=15 {
            lookup.on_reply(id(number), Reply { claim: Some(Claim::Replica), ..counting() });
        }
        assert!(!lookup.waits(false) && lookup.waits(true));
    }

    #[test]
    fn a_silent_writer_is_asked_and_waited_for() {
        let mut lookup = read();
        lookup.avoid(id(50));
        for node in lookup.due() {
            let listing = Listing { writers: vec![id(50)], is_hot: true, ..Listing::default() };
            lookup.on_reply(node, Reply { listing, claim: Some(Claim::Replica), ..counting() });
        }
        assert_eq!(lookup.due(), [id(50)]);
        lookup.on_overdue(id(50));
        assert!(lookup.waits(false));
    }

    #[test]
    fn many_members_are_asked_if_the_whole_directory_was_lost() {
        let mut lookup = read();
        lookup.due().into_iter().for_each(|node| lookup.on_failure(node));
        assert_eq!(lookup.due().len(), 7);
    }
}
