//! Chooses the members to ask about a repository.
//!
//! A lookup asks the closest storage members that the node knows. Those members name closer ones, as in Kademlia, until
//! the members closest to the repository's key have answered. The closest members keep the repository's *directory
//! entry*, which lists the members that have or change the repository. The lookup also asks the replica holders and
//! writers that the entry lists.
//!
//! Any of these members may lie. So a lookup asks more members if their [`Spacing`] is implausible, and accepts a lease
//! only from several [`Witnesses`]. It also asks the last writer of a tag if no answer has that writer's change.
//!
//! A *name* is a tag or the digest of a manifest, and a *writer* is a member that changes names. A *hot* repository has
//! very many readers. A *lease* lets a member answer for the replica holders of a hot repository for a short time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dockless_meta::{NodeId, Stamp};

use crate::spacing::Spacing;
use crate::witnesses::{Verdict, Witnesses};
use crate::{ASKED_MAX, Claim, DIRECTORY_MEMBERS, LEASE, Leasing, Listing, Position};

/// The maximum number of steps, which are requests on the way to the key. It allows eight rounds of three requests, and
/// as many again for members that cannot answer.
const STEPS_MAX: usize = 48;

/// In a large swarm, a lookup asks all members within a radius of the key. This many members are expected within that
/// radius.
const REGION: usize = 2;

/// The closest members are implausibly far from the key if their radius would normally contain this many times more
/// members. About one lookup in ten sees that by chance.
const SPARSE_FACTOR: usize = 2;

/// The number of closest members that a writer tells in a large swarm. If liars mislead the writer, all readers miss
/// its change, so a writer asks more members than a reader does.
const TOLD_OF_CHANGE: usize = 2 * DIRECTORY_MEMBERS;

/// A writer in a large swarm follows each answer: it asks this many of the members that the answer names.
const FOLLOWED: usize = 2;

/// After this many answers, a lookup ends even if their spacing is implausible.
const WIDENED_MAX: usize = 16;

/// The number of members that are asked only to confirm a lease. They do not count as steps.
const WITNESSES_MAX: usize = 16;

/// The number of members that are asked only to follow an answer. They do not count as steps either.
const FOLLOWED_MAX: usize = 24;

/// How far a writer's clock may be behind the clock of a directory member. With a greater skew, each read of the
/// writer's tag costs another request.
const SKEW_MS: u64 = 5_000;

/// The number of members with pulled copies that are asked for names when no replica holder answers.
const COPIES_ASKED: usize = 8;

/// The maximum number of late members in whose place another member is asked. If more are late, this node is probably
/// slow itself.
const HEDGES_MAX: usize = 6;

/// Why members are asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// To read what names point to.
    Read,
    /// To announce a change of names, so that members that reuse earlier answers ask again.
    Change,
    /// To learn who has content.
    Locate,
    /// To tell the directory what this node has.
    Register,
}

/// The answer of a member.
#[derive(Debug, Default)]
pub struct Reply {
    /// Whether the member keeps a trustworthy directory, so that even an empty entry counts as an answer.
    pub counts: bool,
    /// What it has of the repository.
    pub claim: Option<Claim>,
    /// Its directory entry.
    pub listing: Listing,
    /// The replica holders that the member knows to be away.
    pub away: Vec<NodeId>,
    /// Storage members close to the repository.
    pub closer: Vec<(NodeId, Position)>,
    /// The time that is left of its lease on the tag.
    pub lease: Option<Duration>,
    /// The time and writer of the newest change of the tag that the member has. The caller has verified the signature.
    pub change: Option<Stamp>,
    /// The writer that last announced a change of the tag to the member, and the time of that announcement.
    pub announcement: Option<Stamp>,
}

/// What a lookup has found.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// The members that have the repository.
    pub holders: BTreeMap<NodeId, Claim>,
    /// The members that are changing the repository.
    pub writers: BTreeSet<NodeId>,
    /// The members that have read the repository lately.
    pub readers: BTreeSet<NodeId>,
    /// The other members that answered.
    pub answered: BTreeSet<NodeId>,
    /// The members that were needed and did not answer.
    pub silent: BTreeSet<NodeId>,
    /// The number of replica holders that are away or silent; 0 if any replica holder answered.
    pub replica_holders_away: usize,
    /// Whether a replica holder or a writer is away or silent.
    pub lacks_holder: bool,
    /// The distance of the farthest directory member; `None` if too few answers counted.
    pub horizon: Option<u64>,
    /// Whether any answer said that the repository is hot.
    pub is_hot: bool,
    /// How long the result holds from the start of the lookup.
    pub lease: Option<Duration>,
    /// Whether other members passed on that lease. If so, the directory may not have been asked.
    pub is_passed_on: bool,
    /// Whether the steps ran out before the closest members were asked. Finding nothing then proves nothing.
    pub is_exhausted: bool,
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

/// A lookup in progress. The caller asks the members of [`Lookup::due`] and reports the result of each request.
#[derive(Debug)]
pub struct Lookup {
    own: NodeId,
    key: Position,
    purpose: Purpose,
    /// The known storage members with their distances from the key, the closest first.
    ranked: BTreeSet<(u64, NodeId)>,
    states: BTreeMap<NodeId, State>,
    /// Members to ask whatever their position.
    extra: Vec<NodeId>,
    /// The mean distance between members; `None` in a small swarm.
    spacing: Option<Spacing>,
    /// The number of answers that the lookup needs from members with a trustworthy directory (`Reply::counts`).
    wanted: usize,
    steps: usize,
    /// `None` unless a lease may still end the lookup.
    witnesses: Option<Witnesses>,
    witnesses_asked: usize,
    followed: usize,
    /// The changes of the tag that the answers have reported.
    changes: BTreeSet<Stamp>,
    /// The announced changes of the tag; `None` once they have been compared with `changes`.
    announcements: Option<Vec<Stamp>>,
    away: BTreeSet<NodeId>,
    /// Whether a replica holder has answered.
    has_replica_holder: bool,
    /// Whether every answer so far said that the repository is hot.
    is_all_hot: bool,
    found: Findings,
}

impl Lookup {
    /// Begins a lookup of `key` by the node `own`, which is at `position`.
    ///
    /// `known` has the storage members that the node knows, including the node itself if it is one. `reply` is the
    /// node's own answer.
    pub fn new(
        own: NodeId,
        position: Position,
        key: Position,
        purpose: Purpose,
        known: impl Iterator<Item = (NodeId, Position)>,
        reply: Reply,
    ) -> Self {
        let mut ranked: Vec<_> = known.map(|(node, position)| (key.distance(position), node)).collect();
        let spacing =
            Spacing::around(position, ranked.iter().map(|(distance, _)| Position(key.0 ^ distance)));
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
            spacing,
            wanted: if spacing.is_some() && purpose == Purpose::Change {
                TOLD_OF_CHANGE
            } else {
                DIRECTORY_MEMBERS
            },
            steps: 0,
            witnesses: None,
            witnesses_asked: 0,
            followed: 0,
            changes: BTreeSet::new(),
            announcements: Some(Vec::new()),
            away: BTreeSet::new(),
            has_replica_holder: false,
            is_all_hot: true,
            found: Findings::default(),
        };
        lookup.on_reply(own, reply);
        lookup
    }

    /// Also asks members that the directory may not list, although they may have names of the repository.
    pub fn include(&mut self, nodes: impl Iterator<Item = NodeId>) {
        self.extra.extend(nodes.take(ASKED_MAX));
    }

    /// Lets a read end with the leases of other members. Must be called before the first request.
    pub fn accept_leases(&mut self, leasing: Leasing) {
        let known = self.ranked.iter().copied().filter(|(_, node)| *node != self.own);
        self.witnesses = Witnesses::new(leasing, self.spacing, known.collect());
    }

    /// Whether answers must name closer members even if this node knows the three closest, which may all be liars.
    #[must_use]
    pub fn needs_hints(&self) -> bool {
        self.spacing.is_some()
    }

    /// Skips a member that is silent or lost.
    pub fn avoid(&mut self, node: NodeId) {
        self.states.entry(node).or_insert(State::Avoided);
    }

    /// The members to ask now.
    pub fn due(&mut self) -> Vec<NodeId> {
        if self.found.is_passed_on {
            return Vec::new();
        }
        let mut due = self.next_witnesses().unwrap_or_else(|| self.next_members());
        if due.is_empty() && !self.found.is_passed_on && !self.has(State::Asked) {
            due = self.cross_check();
        }
        due
    }

    /// The members that must still confirm a lease; `None` if the lookup goes on to the directory instead.
    fn next_witnesses(&mut self) -> Option<Vec<NodeId>> {
        let may_answer = |node: &NodeId| {
            matches!(self.states.get(node), None | Some(State::Asked | State::Answered { counts: true }))
        };
        match self.witnesses.as_ref()?.verdict(may_answer) {
            Verdict::Unoffered => None,
            Verdict::Confirmed(left) => {
                self.found.lease = Some(left);
                self.found.is_passed_on = true;
                Some(Vec::new())
            }
            Verdict::Awaits(nodes) if self.witnesses_asked < WITNESSES_MAX => {
                let due = self.ask_once(nodes);
                self.witnesses_asked += due.len();
                // Go on to the directory if no request is open. An awaited member may have answered before another
                // member named it. Its distance was then unknown, so its answer confirms nothing.
                self.has(State::Asked).then_some(due)
            }
            Verdict::Awaits(_) | Verdict::Refused => {
                self.witnesses = None;
                None
            }
        }
    }

    /// Returns the `nodes` that are neither asked nor avoided yet, and marks them as asked.
    fn ask_once(&mut self, mut nodes: Vec<NodeId>) -> Vec<NodeId> {
        nodes.retain(|node| {
            let is_new = !self.states.contains_key(node);
            if is_new {
                self.states.insert(*node, State::Asked);
            }
            is_new
        });
        nodes
    }

    /// The next steps, and the holders and writers that the answers have named.
    fn next_members(&mut self) -> Vec<NodeId> {
        let mut due = self.next_steps();
        due.append(&mut self.extra);
        let reads_names = matches!(self.purpose, Purpose::Read | Purpose::Change);
        if reads_names {
            due.extend(self.replica_holders());
        }
        let mut due = self.ask_once(due);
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

    /// Returns further members to ask once all answers have arrived. These members may know what liars have left out.
    fn cross_check(&mut self) -> Vec<NodeId> {
        if self.wanted < WIDENED_MAX && self.is_sparse() {
            self.wanted += DIRECTORY_MEMBERS;
            let due = self.next_members();
            return if due.is_empty() { self.cross_check() } else { due };
        }
        // Ask the writer of each announced change that no answer has. Replica holders may have confirmed the change and
        // dropped it, but its writer keeps it for days.
        let is_found = |announced: &Stamp| {
            self.changes.iter().any(|change| {
                let skew_ms = if change.node == announced.node { SKEW_MS } else { 0 };
                announced.time_ms < change.time_ms.saturating_add(skew_ms)
            })
        };
        let announcements = self.announcements.take().unwrap_or_default();
        let writers = announcements.iter().filter(|stamp| !is_found(stamp)).map(|stamp| stamp.node).collect();
        self.ask_once(writers)
    }

    /// Whether the closest members that have answered are so far from the key that others were probably not named.
    fn is_sparse(&self) -> bool {
        let mut answered = self
            .ranked
            .iter()
            .filter(|(_, node)| matches!(self.states.get(node), Some(State::Answered { .. })));
        let (Some(spacing), Some((distance, _))) = (self.spacing, answered.nth(self.wanted - 1)) else {
            return false;
        };
        *distance > spacing.of(SPARSE_FACTOR * self.wanted)
    }

    /// The closest members that must still be asked so that enough answers count.
    ///
    /// In a large swarm, the lookup asks all members within a radius of the key, and one member beyond it. Otherwise,
    /// liars that gather at the key could displace the honest members.
    fn next_steps(&mut self) -> Vec<NodeId> {
        let mut due = Vec::new();
        let mut counted = 0;
        let mut closest_failed = 0;
        let mut hedges = 0;
        let radius = self.spacing.map_or(0, |spacing| spacing.of(REGION));
        let mut reached_distance = 0;
        for (distance, node) in &self.ranked {
            // Search more widely if the closest members failed: the directory entry may be lost with them until the
            // holders notice.
            let is_blind = closest_failed >= DIRECTORY_MEMBERS && self.found.holders.is_empty();
            let is_wide = is_blind && self.purpose != Purpose::Register;
            let wanted = if reached_distance < radius { WIDENED_MAX } else { self.wanted };
            let needed = if is_wide { ASKED_MAX } else { wanted };
            if counted >= needed {
                break;
            }
            let counted_before = counted;
            // Count the members that have given a usable answer, or may still give one. A late member does not count,
            // so that the next member is asked in its place, up to `HEDGES_MAX` times.
            match self.states.get(node) {
                None if self.steps == STEPS_MAX => break,
                None => {
                    due.push(*node);
                    self.steps += 1;
                    counted += 1;
                }
                Some(State::Asked | State::Answered { counts: true }) => counted += 1,
                Some(State::Overdue) if hedges == HEDGES_MAX => counted += 1,
                Some(State::Overdue) => hedges += 1,
                Some(State::Failed | State::Avoided) => closest_failed += usize::from(counted == 0),
                Some(State::Answered { counts: false }) => {}
            }
            if counted > counted_before {
                reached_distance = *distance;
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

    /// Records the answer of a member.
    pub fn on_reply(&mut self, node: NodeId, reply: Reply) {
        let Reply { counts, claim, listing, away, closer, lease, change, announcement } = reply;
        self.states.insert(node, State::Answered { counts });
        let closer = closer.into_iter().take(ASKED_MAX).filter(|(hint, _)| *hint != self.own);
        let mut closer: Vec<_> = closer.map(|(hint, at)| (self.key.distance(at), hint)).collect();
        closer.sort_unstable();
        if counts && let Some(&(distance, _)) = self.ranked.iter().find(|(_, known)| *known == node) {
            if self.purpose == Purpose::Change && self.spacing.is_some() {
                self.follow(distance, &closer);
            }
            if let Some(witnesses) = &mut self.witnesses {
                witnesses.on_reply(node, distance, lease, &closer);
            }
        }
        self.ranked.extend(closer);
        self.changes.extend(change);
        if let Some(announcements) = &mut self.announcements {
            announcements.extend(announcement);
        }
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
            let holders_max = if claim > Claim::Copy { 2 * ASKED_MAX } else { ASKED_MAX };
            let has_room = found.holders.len() < holders_max;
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

    /// Asks the closest new members of an answer, even if other answers name closer ones. Otherwise one liar could lead
    /// the whole lookup to its accomplices.
    fn follow(&mut self, sender_distance: u64, closer: &[(u64, NodeId)]) {
        let new = closer
            .iter()
            .filter(|(distance, node)| *distance < sender_distance && !self.states.contains_key(node));
        let new: Vec<NodeId> =
            new.take(FOLLOWED.min(FOLLOWED_MAX - self.followed)).map(|(_, node)| *node).collect();
        self.followed += new.len();
        self.extra.extend(new);
    }

    /// Records that the request to a member has failed.
    pub fn on_failure(&mut self, node: NodeId) {
        self.states.insert(node, State::Failed);
    }

    /// Records that a member has not answered within the usual time.
    pub fn on_overdue(&mut self, node: NodeId) {
        if let Some(state @ State::Asked) = self.states.get_mut(&node) {
            *state = State::Overdue;
        }
    }

    /// Whether to wait for another answer. Late members are waited for only if they are writers, if no replica holder
    /// has answered, or if the caller has found nothing so far (`has_nothing`).
    #[must_use]
    pub fn waits(&self, has_nothing: bool) -> bool {
        if self.found.is_passed_on {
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
        let waits_for_late = needs_late || self.found.answered.is_empty();
        self.has(State::Asked) || (self.has(State::Overdue) && waits_for_late)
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
        let have_writers_answered =
            self.found.writers.iter().all(|writer| self.found.answered.contains(writer));
        let is_leased =
            self.purpose == Purpose::Read && self.is_all_hot && horizon.is_some() && have_writers_answered;
        let closest = self.ranked.iter().map_while(|(_, node)| state(node));
        let is_reached =
            closest.filter(|state| matches!(state, State::Answered { .. })).count() >= DIRECTORY_MEMBERS;
        Findings {
            is_exhausted: self.steps == STEPS_MAX && !is_reached && !self.found.is_passed_on,
            replica_holders_away: if self.has_replica_holder { 0 } else { away.len() },
            lacks_holder: !away.is_empty() || !have_writers_answered,
            lease: self.found.lease.or(is_leased.then_some(LEASE)),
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
        Lookup::new(
            id(99),
            Position(99),
            Position(0),
            Purpose::Read,
            members(10..20).into_iter(),
            Reply::default(),
        )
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

    /// The distance between neighbours in [`large`].
    const SPACING: u64 = 1 << 40;

    /// A read in a large swarm by a node far from the key. It knows its neighbours, and the members whose distance is
    /// their number in tenths of the spacing.
    fn large(known: &[u8]) -> Lookup {
        let neighbours = (0..=20).map(|number| (id(255 - number), Position(!(u64::from(number) * SPACING))));
        let known = neighbours.chain(spaced(known));
        Lookup::new(id(255), Position(u64::MAX), Position(0), Purpose::Read, known, Reply::default())
    }

    fn spaced(numbers: &[u8]) -> Vec<(NodeId, Position)> {
        numbers.iter().map(|number| (id(*number), Position(u64::from(*number) * SPACING / 10))).collect()
    }

    fn leased(left: Duration) -> Reply {
        Reply { lease: Some(left), ..counting() }
    }

    #[test]
    fn members_that_gather_around_the_key_do_not_displace_others() {
        assert_eq!(large(&[5, 15, 45, 50]).due(), [5, 15, 45].map(id));
        assert_eq!(large(&[1, 2, 3, 15, 45, 50]).due(), [1, 2, 3, 15, 45].map(id));
    }

    #[test]
    fn more_members_are_asked_if_the_closest_are_implausibly_far() {
        for (third, more) in [(50, 0), (150, 3)] {
            let mut lookup = large(&[30, 40, third, 160, 170, 180]);
            lookup.due().into_iter().for_each(|node| lookup.on_reply(node, counting()));
            assert_eq!(lookup.due().len(), more);
        }
    }

    #[test]
    fn a_lease_ends_a_read_only_if_three_members_have_one() {
        for (last, lease) in [(leased(LEASE / 2), Some(LEASE / 2)), (counting(), None)] {
            let mut lookup = read();
            lookup.accept_leases(Leasing::Takes);
            assert_eq!(lookup.due(), [10, 11, 12].map(id));
            lookup.on_reply(id(10), Reply { closer: members(1..9), ..leased(LEASE) });
            lookup.on_failure(id(11));
            assert_eq!(lookup.due(), [id(13)]);
            lookup.on_reply(id(12), leased(LEASE));
            assert!(lookup.due().is_empty() && lookup.waits(false));
            lookup.on_reply(id(13), last);
            assert_eq!(lookup.due().len(), if lease.is_some() { 0 } else { 3 });
            assert_eq!(lookup.finish().lease, lease);
        }
    }

    #[test]
    fn only_a_member_that_a_witness_names_confirms_a_lease_in_its_place() {
        let mut lookup = large(&[200, 201, 202, 203, 204, 205]);
        lookup.accept_leases(Leasing::Takes);
        lookup.due();
        lookup.on_reply(id(200), Reply { closer: spaced(&[1, 2, 3]), ..leased(LEASE) });
        lookup.on_reply(id(201), Reply { closer: spaced(&[10, 90]), ..counting() });
        lookup.on_reply(id(202), leased(LEASE));
        let due = lookup.due();
        assert!(due[0] == id(90) && due[1..].iter().all(|node| *node > id(202)), "{due:?}");
        due.into_iter().for_each(|node| lookup.on_reply(node, leased(LEASE)));
        assert!(lookup.due().is_empty() && lookup.finish().is_passed_on);
    }

    #[test]
    fn the_last_writer_is_asked_if_no_answer_has_its_change() {
        let stamp = |number, time_ms| Some(Stamp { time_ms, node: id(number) });
        let cases = [
            (stamp(50, 60_010), false),
            (stamp(50, 59_000), false),
            (stamp(51, 70_000), false),
            (stamp(50, 1_000), true),
            (stamp(51, 59_000), true),
            (None, true),
        ];
        for (change, is_asked) in cases {
            let mut lookup = read();
            for node in lookup.due() {
                let claim = Some(Claim::Replica);
                let announcement = stamp(50, 60_000);
                lookup.on_reply(node, Reply { claim, change, announcement, ..counting() });
            }
            assert_eq!(lookup.due(), Vec::from_iter(is_asked.then_some(id(50))), "{change:?}");
        }
    }

    #[test]
    fn a_lookup_that_is_led_on_until_its_steps_run_out_says_so() {
        let known = members(200..203).into_iter();
        let mut lookup =
            Lookup::new(id(255), Position(255), Position(0), Purpose::Read, known, Reply::default());
        let mut due = lookup.due();
        while let Some(node) = due.pop() {
            lookup.on_reply(node, Reply { closer: members(node.0[0] - 3..node.0[0]), ..counting() });
            due.extend(lookup.due());
        }
        let found = lookup.finish();
        assert!(found.is_exhausted && found.answered.len() == STEPS_MAX);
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
