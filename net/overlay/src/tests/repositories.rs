//! Pushes, reads and replication in a simulated swarm.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use dockless_meta::Stamp;

use super::network::{Network, id, index, millis};
use super::{ABSENT_AFTER, COPIES, TICK};
use crate::absence::{Presence, replica_holders_lost_together};
use crate::placement::{Candidate, CopyState, Ranking, WINDOW, guarantors, plan, rank};
use crate::{ANSWERS_REUSED_FOR, Claim, Findings, LEASE, Leasing, Lookup, Position, Purpose, Query, Reply};

/// The time after which a new node is established, and after which a claim is repeated.
const JOINED_WITHIN: Duration = Duration::from_secs(10);
const REPEATED_AFTER: Duration = Duration::from_secs(3600);

/// The only tag of each repository.
const TAG: &str = "latest";

/// The copy of a repository on one node.
#[derive(Default)]
pub(super) struct Held {
    version: u64,
    writer: usize,
    /// The version and session of each proof.
    proofs: BTreeMap<usize, (u64, u64)>,
    pub(super) chosen: Vec<usize>,
    is_replica_holder: bool,
    pub(super) is_handed_over: bool,
    /// The horizon of the last ranking; `None` if the copies must be checked.
    horizon: Option<u64>,
    /// The claim that was registered, when, and within which horizon.
    registered: Option<(Claim, Duration, u64)>,
}

impl Held {
    pub(super) fn restart(&mut self) {
        *self = Self { version: self.version, writer: self.writer, ..Self::default() };
    }
}

/// What a client gets.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Read {
    Found(u64),
    Unavailable,
    Absent,
}

pub(super) fn key(repository: usize) -> Position {
    Position(fastrand::Rng::with_seed(!(repository as u64)).u64(..))
}

impl Network {
    fn claim(&self, node: usize, repository: usize) -> Option<Claim> {
        Some(match self.nodes[node].held.get(&repository)? {
            Held { is_replica_holder: true, .. } => Claim::Replica,
            Held { is_handed_over: false, writer, .. } if *writer == node => Claim::Original,
            _ => Claim::Copy,
        })
    }

    /// The reply of `node` to a query of `asker`, which may be the same.
    fn reply(
        &mut self,
        node: usize,
        asker: usize,
        repository: usize,
        query: Query,
        purpose: Purpose,
    ) -> Reply {
        let now = self.now;
        let at = key(repository);
        if self.nodes[node].conduct.lies() {
            return self.lie(node, repository);
        }
        if purpose == Purpose::Change && node != asker {
            let announcement = Stamp { time_ms: millis(now), node: id(asker) };
            self.nodes[node].directory.announce(at, &repository, TAG, announcement);
        }
        let mut listing = self.nodes[node].directory.on_query(at, &repository, id(asker), query, now);
        let own = &self.nodes[node];
        let is_lost = |member: &_| own.lost.contains(&index(*member));
        let away =
            listing.holders.iter().filter(|(member, claim)| *claim >= Claim::Replica && is_lost(member));
        let away = away.map(|(member, _)| *member).collect();
        listing.holders.retain(|(member, _)| !is_lost(member) && index(*member) != node);
        listing.writers.retain(|member| !is_lost(member) && index(*member) != node);
        listing.readers.retain(|member| !is_lost(member));
        let count = if matches!(purpose, Purpose::Change | Purpose::Register) { WINDOW } else { WINDOW / 2 };
        let closer = if node == asker { Vec::new() } else { self.closest_known(node, at, count) };
        let announcement = own.directory.announcement(at, &repository, TAG, millis(now));
        let lease = own.leases.get(&repository).and_then(|lease| lease.left(now));
        Reply {
            counts: !own.is_cache && (purpose == Purpose::Register || own.started + JOINED_WITHIN <= now),
            claim: self.claim(node, repository),
            listing,
            away,
            closer,
            lease: if node != asker { lease } else { None },
            change: own.names.get(&repository).map(|version| self.stamps[&(repository, *version)]),
            announcement: announcement.filter(|one| purpose == Purpose::Read && !is_lost(&one.node)),
        }
    }

    /// Runs a lookup and merges the names that it finds. Members with many readers then renew their leases.
    fn look_up(&mut self, node: usize, repository: usize, purpose: Purpose, leasing: Leasing) -> Findings {
        let now = self.now;
        let at = key(repository);
        let query = Query {
            claim: if purpose == Purpose::Change {
                Some(Claim::Original)
            } else {
                self.claim(node, repository)
            },
            is_read: purpose == Purpose::Read,
            is_change: purpose == Purpose::Change,
            is_notice: false,
            wants_lease: matches!(leasing, Leasing::Renews(_)),
        };
        let reply = self.reply(node, node, repository, Query { is_read: false, ..query }, purpose);
        let own = &self.nodes[node];
        let lost = own.lost.iter().map(|member| (member, &own.table[member]));
        let lost = lost.filter(|(_, peer)| !peer.is_cache && now <= peer.seen + TICK);
        let lost: Vec<_> = lost.map(|(member, peer)| (id(*member), peer.position)).collect();
        let mut lookup = Lookup::new(
            id(node),
            own.position,
            at,
            purpose,
            self.storage_members(node).chain(lost.clone()),
            reply,
        );
        lost.iter().for_each(|(member, _)| lookup.avoid(*member));
        lookup.accept_leases(leasing);
        let mut sent = VecDeque::new();
        let mut named = BTreeSet::new();
        let mut newest = None;
        let mut renewing = Vec::new();
        loop {
            // All members that are due get their requests, even if the first answer ends the lookup.
            for member in lookup.due().into_iter().map(index) {
                let is_reached = self.request(node, member);
                sent.push_back((
                    member,
                    is_reached.then(|| self.reply(member, node, repository, query, purpose)),
                ));
                let asked = &mut self.nodes[member];
                let distance = at.distance(asked.position);
                if is_reached
                    && leasing != Leasing::Never
                    && asked.directory.has_many_readers(at, &repository, asked.table.len(), now)
                    && asked.leases.entry(repository).or_default().begin_renewal(leasing, distance, now)
                {
                    renewing.push(member);
                }
            }
            let Some((member, reply)) = sent.pop_front() else { break };
            if !lookup.waits(false) {
                break;
            }
            let Some(mut reply) = reply else {
                lookup.on_failure(id(member));
                continue;
            };
            let table = &self.nodes[node].table;
            reply.closer.retain(|(member, _)| table.get(&index(*member)).is_none_or(|peer| !peer.is_lost));
            named.extend(reply.closer.iter().map(|(member, _)| index(*member)));
            newest = newest.max(self.nodes[member].names.get(&repository).copied());
            lookup.on_reply(id(member), reply);
        }
        let found = lookup.finish();
        let own = &mut self.nodes[node];
        if let Some(newest) = newest
            && purpose != Purpose::Register
        {
            let known = own.names.entry(repository).or_default();
            *known = newest.max(*known);
        }
        if leasing != Leasing::Never && (found.lease.is_some() || own.leases.contains_key(&repository)) {
            own.leases.entry(repository).or_default().extend(now, found.lease);
        }
        if let (Some(held), Some(claim)) = (own.held.get_mut(&repository), query.claim)
            && !found.is_passed_on
        {
            held.registered = Some((claim, now, found.horizon.unwrap_or(u64::MAX)));
        }
        if matches!(purpose, Purpose::Change | Purpose::Register) {
            named.retain(|member| *member != node && !self.nodes[node].table.contains_key(member));
            let ranking = self.ranking(node, repository, &named).nodes;
            for member in
                ranking.into_iter().take(COPIES + 1).map(index).filter(|member| named.contains(member))
            {
                self.connect(node, member);
            }
        }
        for member in renewing {
            let leasing = Leasing::Renews(at.distance(self.nodes[member].position));
            self.look_up(member, repository, Purpose::Read, leasing);
            self.nodes[member].leases.entry(repository).or_default().end_renewal(now);
        }
        found
    }

    pub(super) fn read(&mut self, node: usize, repository: usize) -> Read {
        let own = &self.nodes[node];
        let now = self.now;
        let at = key(repository);
        let is_leased = own.leases.get(&repository).is_some_and(|lease| lease.left(now).is_some());
        let is_reused = own.reused.get(&repository).is_some_and(|until| now < *until)
            && own.directory.writers(at, &repository, now).iter().all(|writer| index(*writer) == node);
        if let Some(version) = own.names.get(&repository)
            && (is_leased || is_reused)
        {
            return Read::Found(*version);
        }
        let found = self.look_up(node, repository, Purpose::Read, Leasing::Takes);
        if found.writers.is_empty() && found.lease.is_none() {
            self.nodes[node].reused.insert(repository, now + ANSWERS_REUSED_FOR);
        }
        if let Some(version) = self.nodes[node].names.get(&repository) {
            return Read::Found(*version);
        }
        let silent: BTreeSet<usize> = found.silent.iter().copied().map(index).collect();
        let is_doubtful = found.answered.is_empty()
            || found.is_exhausted
            || found.replica_holders_away >= COPIES
            || self.doubts(node, repository, &silent)
            || found.answered.iter().any(|member| self.doubts(index(*member), repository, &BTreeSet::new()));
        if is_doubtful { Read::Unavailable } else { Read::Absent }
    }

    fn candidate(&self, member: usize) -> Candidate<'static> {
        let node = &self.nodes[member];
        Candidate { node: id(member), position: node.position, zone: node.zone, is_crowded: false }
    }

    fn doubts(&self, node: usize, repository: usize, silent: &BTreeSet<usize>) -> bool {
        if self.nodes[node].lost.len() + silent.len() < COPIES {
            return false;
        }
        let table = &self.nodes[node].table;
        let now_ms = millis(self.now);
        let known = table
            .iter()
            .map(|(member, peer)| (*member, millis(peer.met), peer.is_lost.then(|| millis(peer.seen))));
        let unmet = silent
            .iter()
            .filter(|member| !table.contains_key(member))
            .map(|member| (*member, 0, Some(now_ms)));
        let members =
            known.chain(unmet).chain([(node, 0, None)]).filter(|(member, ..)| !self.nodes[*member].is_cache);
        let members = members.map(|(member, met_ms, lost_ms)| Presence {
            candidate: self.candidate(member),
            met_ms,
            seen_ms: lost_ms.unwrap_or(now_ms),
            is_lost: lost_ms.is_some(),
        });
        replica_holders_lost_together(
            key(repository),
            &members.collect::<Vec<_>>(),
            COPIES,
            millis(ABSENT_AFTER),
        )
    }

    pub(super) fn push(&mut self, node: usize, repository: usize) {
        let at = key(repository);
        if self.look_up(node, repository, Purpose::Change, Leasing::Never).is_hot {
            self.nodes[node].directory.note_leases(at, &repository, self.now);
        }
        self.latest[repository] += 1;
        let stamp = Stamp { time_ms: millis(self.now), node: id(node) };
        self.stamps.insert((repository, self.latest[repository]), stamp);
        self.store(node, repository, self.latest[repository], node);
        let registered = Some((Claim::Original, self.now, u64::MAX));
        self.nodes[node]
            .held
            .entry(repository)
            .and_modify(|held| held.registered = held.registered.or(registered));
        self.replicate(node, repository);
        if self.nodes[node].directory.may_be_leased(at, &repository, self.now) {
            self.now += LEASE;
        }
    }

    fn store(&mut self, node: usize, repository: usize, version: u64, writer: usize) {
        let node = &mut self.nodes[node];
        if node.conduct.lies() {
            return;
        }
        let held = node.held.entry(repository).or_default();
        if version > held.version {
            (held.version, held.writer, held.horizon, held.is_handed_over) = (version, writer, None, false);
        }
        let known = node.names.entry(repository).or_default();
        *known = version.max(*known);
    }

    /// Ranks the members that a node counts on, and some that were `named` to it.
    fn ranking(&self, node: usize, repository: usize, named: &BTreeSet<usize>) -> Ranking {
        let own = &self.nodes[node];
        let present =
            own.table.iter().filter(|(_, peer)| !peer.is_lost || self.now < peer.seen + ABSENT_AFTER);
        let members = present.map(|(member, _)| *member).chain(named.iter().copied()).chain([node]);
        let candidates =
            members.filter(|member| !self.nodes[*member].is_cache).map(|member| self.candidate(member));
        // The first version has a single writer.
        let writer = own.held.get(&repository).filter(|held| held.version == 1).map(|held| id(held.writer));
        rank(key(repository), writer, candidates.collect())
    }

    /// Makes a member copy a repository. Each side takes the newer version of the other.
    fn offer(&mut self, node: usize, member: usize, repository: usize) -> bool {
        if !self.request(node, member) {
            return false;
        }
        for (from, to) in [(node, member), (member, node)] {
            let Some(&Held { version, writer, .. }) = self.nodes[from].held.get(&repository) else {
                continue;
            };
            self.store(to, repository, version, writer);
        }
        let session = self.nodes[node].table[&member].session;
        self.nodes[node]
            .held
            .entry(repository)
            .and_modify(|held| held.proofs.extend([(member, (held.version, session))]));
        true
    }

    fn replicate(&mut self, node: usize, repository: usize) {
        let ranking = self.ranking(node, repository, &BTreeSet::new());
        let plan = plan(&ranking.nodes, COPIES, |member| {
            let member = index(*member);
            let own = &self.nodes[node];
            let (Some(peer), held) = (own.table.get(&member), &own.held[&repository]) else {
                return CopyState::Own;
            };
            let is_proven = held.proofs.get(&member) == Some(&(held.version, peer.session));
            if is_proven || !peer.is_lost && self.offer(node, member, repository) {
                CopyState::Proven
            } else {
                CopyState::Unavailable
            }
        });
        let held = self.nodes[node].held.get_mut(&repository).unwrap();
        held.chosen = plan.chosen.into_iter().map(index).collect();
        held.proofs.retain(|member, _| held.chosen.contains(member));
        (held.is_replica_holder, held.is_handed_over) =
            (plan.is_replica_holder, plan.is_full && !plan.is_replica_holder);
        held.horizon = Some(ranking.horizon);
    }

    /// Registers and replicates the repositories that have changed, or whose members have.
    pub(super) fn keep_repositories(&mut self, node: usize) {
        let moved = std::mem::take(&mut self.nodes[node].moved);
        for repository in self.nodes[node].held.keys().copied().collect::<Vec<_>>() {
            let distances = moved.iter().filter(|member| !self.nodes[**member].is_cache);
            let nearest =
                distances.map(|member| key(repository).distance(self.nodes[*member].position)).min();
            let is_within = |horizon: u64| nearest.is_some_and(|distance| distance <= horizon);
            let is_stale = |network: &Self, checks_members: bool| {
                network.nodes[node].held[&repository].registered.is_none_or(|(claim, at, horizon)| {
                    Some(claim) != network.claim(node, repository)
                        || at + REPEATED_AFTER <= network.now
                        || checks_members && is_within(horizon)
                })
            };
            if is_stale(self, true) {
                self.look_up(node, repository, Purpose::Register, Leasing::Never);
            }
            let held = &self.nodes[node].held[&repository];
            if held.horizon.is_none_or(is_within) || held.chosen.iter().any(|member| moved.contains(member)) {
                self.replicate(node, repository);
            }
            if is_stale(self, false) {
                self.look_up(node, repository, Purpose::Register, Leasing::Never);
            }
        }
    }

    /// Each node removes the copies that the replica holders confirm anew. That happens days after their last use, so
    /// each holder has repeated its claims, and has met the closest members in doing so.
    pub(super) fn drop_surplus(&mut self) {
        let held = self.nodes.iter_mut().flat_map(|node| node.held.values_mut());
        held.for_each(|held| held.registered = None);
        self.run(2, |_| {});
        for node in 0..self.nodes.len() {
            for repository in self.nodes[node].held.keys().copied().collect::<Vec<_>>() {
                let ranking = self.ranking(node, repository, &BTreeSet::new()).nodes;
                let Some(replica_holders) = guarantors(&ranking, COPIES, &id(node)) else { continue };
                if replica_holders
                    .iter()
                    .all(|replica_holder| self.offer(node, index(*replica_holder), repository))
                {
                    self.nodes[node].held.remove(&repository);
                    self.look_up(node, repository, Purpose::Register, Leasing::Never);
                }
            }
        }
        self.tick();
    }

    /// For each repository, the zones of the running storage members that have its latest version.
    pub(super) fn copies(&self) -> Vec<Vec<&'static str>> {
        let mut copies = vec![Vec::new(); self.latest.len()];
        for node in self.nodes.iter().filter(|node| node.is_up && !node.is_cache) {
            for (repository, held) in &node.held {
                copies[*repository].extend((held.version == self.latest[*repository]).then_some(node.zone));
            }
        }
        copies
    }

    /// Whether everything that a node has is on another one as well.
    pub(super) fn copies_without(&self, gone: usize) -> bool {
        self.nodes[gone].held.iter().all(|(repository, held)| {
            let mut others =
                self.nodes.iter().enumerate().filter(|(node, other)| *node != gone && other.is_up);
            others
                .any(|(_, other)| other.held.get(repository).is_some_and(|copy| copy.version >= held.version))
        })
    }
}
