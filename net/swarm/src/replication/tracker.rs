//! Tracks the replicas of each repository, and chooses the members to which this node offers it for copying. No I/O.
//!
//! The ledger is this node's metadata store, and its index grows with each change. A member's session lasts until the
//! member restarts or is lost. A [`Confirmation`] names a session and a ledger index. It counts only while that session
//! lasts, and only for changes up to that index. So a confirmation never has to be withdrawn: a new push makes it
//! outdated, and so does a restart of the member, which may have lost its disk.
//!
//! Example: B confirms index 40. A push changes the repository at index 45, so B does not count as a replica of the new
//! content until it confirms 45. If B restarts, it does not count as a replica at all until it has confirmed everything
//! again.
//!
//! The replica holders of a repository are the members that must store it. They are chosen from a ranking of the
//! members by their distance from the repository in the key space. The blobs of a large repository are *spread*: they
//! are divided into parts, and each part has its own replica holders. A *share* is a set of parts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dockless_meta::{EventFollower, NodeId};
use dockless_oci::{Digest, RepositoryName};
use dockless_overlay::Position;
use dockless_overlay::placement::{self, CopyState, WINDOW};
use dockless_overlay::spread::Parts;
use dockless_peers::{Members, Placement};
use dockless_transport::Member;

use super::{CONFIRMED_EVERY, RETRY_MAX};

/// After this many failures in a row, such as a full disk, the next member gets a replica as well.
const FAILURES_MAX: u32 = 2;

/// After this many failures, which take two minutes, a new member no longer waits for the replica on another member.
const REFILL_FAILURES_MAX: u32 = 8;

/// With this many offers running, further offers start only for pushes that are waiting.
const AT_ONCE: usize = 12;

#[derive(Default)]
pub(super) struct Tracker {
    pub(super) repositories: BTreeMap<RepositoryName, Tracked>,
    /// Repositories by the time of their next check. Each appears at most once, at the earliest time that was requested
    /// since its last check.
    pub(super) queue: BTreeSet<(Duration, RepositoryName)>,
    /// Follows the events of the ledger; `None` until all repositories were listed.
    pub(super) events: Option<EventFollower>,
    /// The number of running offers.
    pub(super) active: usize,
}

/// The replicas of one repository.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Tracked {
    /// The ledger index of its last change.
    pub(super) changed: u64,
    /// The ledger index at which timestamps in the repository were last replaced. The ledger has no event for such a
    /// change, so only a full comparison of the replicas finds it.
    pub(super) restamped: u64,
    pub(super) refill: Option<Refill>,
    /// The time of its entry in the queue.
    pub(super) due: Option<Duration>,
    pub(super) replicas: BTreeMap<NodeId, Replica>,
    /// Whether this node is a replica holder.
    pub(super) is_holder: bool,
    /// The parts that this node keeps; `None` unless the repository is spread.
    pub(super) own_parts: Option<Parts>,
    /// Whether each replica holder has confirmed its replica or has failed repeatedly.
    pub(super) is_settled: bool,
    /// Whether enough other members are replica holders and have confirmed their replicas.
    pub(super) is_handed_over: bool,
    /// Whether this node is a cache and has only pulled the repository.
    pub(super) is_exempt: bool,
    /// The position of the repository in the key space, and the distance within which a member that comes or goes may
    /// change the replica holders. `None` means that any member may change them.
    pub(super) reach: Option<(Position, u64)>,
    /// The member that has changed the repository, which affects the ranking.
    pub(super) writer: Option<NodeId>,
    /// Whether a lookup for the closest members is running.
    pub(super) is_locating: bool,
    /// When the last such lookup ended.
    pub(super) located_at: Option<Duration>,
    /// When a member last reported that it is still copying.
    pub(super) copying_at: Option<Duration>,
}

/// What the replica holders must confirm before new members are ready.
pub(super) struct Refill {
    /// The ledger index up to which they must confirm.
    index: u64,
    newcomers: BTreeSet<NodeId>,
}

/// The replica on one member.
#[derive(Default)]
pub(super) struct Replica {
    pub(super) confirmation: Option<Confirmation>,
    /// Whether an offer to the member is running.
    pub(super) is_active: bool,
    pub(super) failures: u32,
    /// Whether the member refused the last offer.
    pub(super) is_refused: bool,
    pub(super) retry_at: Duration,
    pub(super) problem: Option<String>,
}

/// A member has confirmed that it durably holds this node's tags, manifests and blobs of a repository.
#[derive(Clone)]
pub(super) struct Confirmation {
    /// The session of the member.
    pub(super) session_ms: u64,
    /// The ledger index of this node.
    pub(super) index: u64,
    /// When the member last confirmed everything.
    pub(super) full_at: Duration,
    /// When the member last confirmed changes.
    pub(super) renewed_at: Duration,
    /// For a spread repository, the only blobs that the member has confirmed.
    pub(super) parts: Option<Parts>,
    /// Manifests with blobs that neither node has.
    pub(super) incomplete: BTreeSet<Digest>,
    /// Some of the blobs that the member had and this node lacked at the time of the confirmation.
    pub(super) lacking_here: BTreeSet<Digest>,
    /// Whether the member has since denied having one of these, so that it must confirm everything again.
    pub(super) is_doubted: bool,
}

impl Confirmation {
    /// Whether it is valid for everything up to a ledger index.
    pub(super) fn covers(&self, member: &Member, index: u64) -> bool {
        self.session_ms == member.session_ms && self.index >= index
    }

    /// The blobs that the confirmation covers.
    pub(super) fn parts(&self) -> Parts {
        self.parts.unwrap_or(Parts::ALL)
    }

    /// When it must be renewed although nothing has changed.
    pub(super) fn due(&self) -> Duration {
        if self.incomplete.is_empty() && !self.is_doubted {
            self.full_at + CONFIRMED_EVERY
        } else {
            self.renewed_at + RETRY_MAX / 4
        }
    }
}

impl Tracker {
    /// Schedules a check of a repository for `at`, unless an earlier check is scheduled.
    pub(super) fn schedule(&mut self, repository: &RepositoryName, at: Duration) -> &mut Tracked {
        let tracked = self.repositories.entry(repository.clone()).or_default();
        if tracked.due.is_none_or(|due| at < due) {
            if let Some(due) = tracked.due.replace(at) {
                self.queue.remove(&(due, repository.clone()));
            }
            self.queue.insert((at, repository.clone()));
        }
        tracked
    }

    pub(super) fn note_change(&mut self, repository: &RepositoryName, index: u64, at: Duration) {
        let tracked = self.schedule(repository, at);
        tracked.changed = tracked.changed.max(index);
        tracked.is_settled = false;
        tracked.is_handed_over = false;
        tracked.is_exempt = false;
    }

    /// Records that no member has a layer that this node lacks. Members do not announce what they garbage-collect.
    pub(super) fn note_unknown_layer(&mut self, repository: &RepositoryName, layer: &Digest) {
        let Some(tracked) = self.repositories.get_mut(repository) else { return };
        for confirmation in tracked.replicas.values_mut().filter_map(|replica| replica.confirmation.as_mut())
        {
            confirmation.is_doubted |= confirmation.lacking_here.contains(layer);
        }
        self.schedule(repository, Duration::ZERO);
    }

    /// Records that timestamps in a repository were replaced, and schedules a check at once.
    pub(super) fn note_restamp(&mut self, repository: &RepositoryName, index: u64) {
        self.note_change(repository, index, Duration::ZERO);
        let tracked = self.schedule(repository, Duration::ZERO);
        tracked.restamped = index;
        for replica in tracked.replicas.values_mut() {
            replica.retry_at = Duration::ZERO;
        }
    }

    /// The repositories whose replica holders may change when the `moved` members come or go.
    fn affected(&self, moved: &[(NodeId, Position)]) -> Vec<RepositoryName> {
        let is_affected = |tracked: &Tracked| {
            moved.iter().any(|(node, position)| {
                tracked.reach.is_none_or(|(key, horizon)| key.distance(*position) <= horizon)
                    || tracked.writer == Some(*node)
                    || tracked.replicas.contains_key(node)
            })
        };
        let affected =
            self.repositories.iter().filter(|(_, tracked)| !tracked.is_exempt && is_affected(tracked));
        affected.map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn schedule_affected(&mut self, moved: &[(NodeId, Position)], at: Duration) {
        for repository in self.affected(moved) {
            self.schedule(&repository, at).is_settled = false;
        }
    }

    /// Like [`Tracker::schedule_affected`], for a new member that waits for the result. Earlier failures no longer count.
    pub(super) fn begin_refill(&mut self, newcomer: NodeId, moved: &[(NodeId, Position)], at: Duration) {
        for repository in self.affected(moved) {
            let tracked = self.schedule(&repository, at);
            let mut newcomers = tracked.refill.take().map(|earlier| earlier.newcomers).unwrap_or_default();
            newcomers.insert(newcomer);
            tracked.refill = Some(Refill { index: tracked.changed, newcomers });
            tracked.is_settled = false;
            for replica in tracked.replicas.values_mut() {
                replica.failures = 0;
                replica.is_refused = false;
                replica.retry_at = Duration::ZERO;
            }
        }
    }

    pub(super) fn schedule_all(&mut self, at: Duration) {
        for repository in self.repositories.keys().cloned().collect::<Vec<_>>() {
            self.schedule(&repository, at).is_settled = false;
        }
    }

    pub(super) fn next_due(&mut self, now: Duration) -> Option<RepositoryName> {
        if self.active >= AT_ONCE || self.queue.first()?.0 > now {
            return None;
        }
        let (_, repository) = self.queue.pop_first()?;
        self.repositories.entry(repository.clone()).or_default().due = None;
        Some(repository)
    }
}

impl Tracked {
    /// The layers that other members have confirmed, and that this node lacked then. Empty unless it is a holder of
    /// the whole repository.
    pub(super) fn lacking_layers(&self) -> BTreeSet<Digest> {
        if !self.is_holder || self.own_parts.is_some() {
            return BTreeSet::new();
        }
        let confirmations = self.replicas.values().filter_map(|replica| replica.confirmation.as_ref());
        confirmations.flat_map(|confirmation| confirmation.lacking_here.iter().cloned()).collect()
    }

    pub(super) fn has_parts(&self) -> bool {
        self.own_parts.is_some_and(|parts| parts != Parts::NONE)
    }

    /// The sets of blobs whose replicas are counted apart.
    pub(super) fn shares(&self) -> Vec<Parts> {
        if self.own_parts.is_some() { Parts::each().collect() } else { vec![Parts::ALL] }
    }

    /// The members that are confirmed to have the tags, the manifests and a share of the blobs up to a ledger index.
    pub(super) fn confirmed<'a>(
        &'a self,
        members: &'a Members,
        index: u64,
        share: Parts,
    ) -> impl Iterator<Item = (&'a Member, &'a Confirmation)> {
        let confirmations = self
            .replicas
            .iter()
            .filter_map(|(node, replica)| members.get(node).zip(replica.confirmation.as_ref()));
        confirmations.filter(move |(member, confirmation)| {
            confirmation.covers(member, index) && confirmation.parts().contains(share)
        })
    }

    /// Counts the confirmed replicas of each share, and returns the lowest count. Only other members for which `counts`
    /// is true are included.
    pub(super) fn fewest_replicas(
        &self,
        members: &Members,
        index: u64,
        counts: impl Fn(&Member) -> bool,
    ) -> usize {
        let copies =
            |share| self.confirmed(members, index, share).filter(|(member, _)| counts(member)).count();
        self.shares().into_iter().map(copies).min().unwrap_or(0)
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.replicas.values().find_map(|replica| replica.problem.clone())
    }

    /// Chooses the replica holders, and records whether this node is one. Returns the members that get offers, each
    /// with the parts that it should hold.
    pub(super) fn choose_holders(
        &mut self,
        key: Position,
        placement: &Placement,
        members: &Members,
        copies: usize,
    ) -> BTreeMap<NodeId, Parts> {
        let is_spread = !placement.parts.is_empty();
        // Each share has a ranking. The first share is the whole repository, or only its tags and manifests if the
        // repository is spread.
        let main_share = if is_spread { Parts::NONE } else { Parts::ALL };
        let shares = std::iter::once((main_share, &placement.ranking.nodes))
            .chain(placement.parts.iter().map(|(part, nodes)| (*part, nodes)));
        let mut wanted = BTreeMap::<_, Parts>::new();
        let mut own_parts = Parts::NONE;
        let mut moving_parts = Parts::NONE;
        let mut is_full = true;
        let mut is_waiting = false;
        let mut is_within_window = true;
        let mut is_refilled = true;
        for (share, ranking) in shares {
            let mut awaits_newcomer = false;
            let plan = placement::plan(ranking, copies, |node| {
                // `members` lists only the other members, so a node without an entry is this node.
                let Some(member) = members.get(node) else { return CopyState::Own };
                let replica = self.replicas.entry(*node).or_default();
                let confirmation = replica.confirmation_of(share);
                if confirmation.is_some_and(|confirmation| confirmation.covers(member, self.changed)) {
                    return CopyState::Proven;
                }
                if let Some(refill) = &self.refill
                    && !replica.is_refused
                    && !confirmation.is_some_and(|confirmation| confirmation.covers(member, refill.index))
                {
                    awaits_newcomer |= refill.newcomers.contains(node);
                    is_refilled &= !member.is_reachable() || replica.failures >= REFILL_FAILURES_MAX;
                }
                if !member.is_reachable() || replica.failures >= FAILURES_MAX {
                    return CopyState::Unavailable;
                }
                if confirmation.is_none() {
                    moving_parts |= share;
                }
                CopyState::Awaited
            });
            // A new member that still lacks its replica keeps waiting, even after an interruption or with a full disk,
            // unless other members have all replicas.
            if awaits_newcomer && (!plan.is_full || plan.is_waiting) {
                is_refilled = false;
            }
            for node in &plan.chosen {
                *wanted.entry(*node).or_default() |= share;
            }
            if share == main_share {
                self.is_holder = plan.is_replica_holder;
            } else if plan.is_replica_holder {
                own_parts |= share;
            }
            is_full &= plan.is_full;
            is_waiting |= plan.is_waiting;
            is_within_window &= plan.chosen.len() < WINDOW;
        }
        if is_spread {
            self.own_parts = Some(own_parts);
            // Keep offering a part to its earlier replica holders until the new holders have it, so that pushes need
            // not wait for the move.
            for (node, replica) in &self.replicas {
                let kept =
                    replica.confirmation.as_ref().map_or(Parts::NONE, Confirmation::parts) & moving_parts;
                if kept != Parts::NONE {
                    *wanted.entry(*node).or_default() |= kept;
                }
            }
        }
        if is_refilled {
            self.refill = None;
        }
        self.is_handed_over = is_full && !self.is_holder && !is_waiting;
        self.is_settled = !is_waiting;
        self.writer = placement.writer;
        self.reach = (is_full && is_within_window).then_some((key, placement.ranking.horizon));
        wanted
    }
}

impl Replica {
    /// The replica's confirmation, if it covers these blobs.
    pub(super) fn confirmation_of(&self, parts: Parts) -> Option<&Confirmation> {
        self.confirmation.as_ref().filter(|confirmation| confirmation.parts().contains(parts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_repository_is_due_once_at_its_earliest_time() {
        // All sequences of four changes, each of one of two repositories at one of three times.
        for sequence in 0..6_u64.pow(4) {
            let mut tracker = Tracker::default();
            let mut earliest = BTreeMap::<RepositoryName, Duration>::new();
            for step in 0..4 {
                let choice = sequence / 6_u64.pow(step) % 6;
                let name = RepositoryName::parse(&format!("app{}", choice % 2)).unwrap();
                let at = Duration::from_secs(choice / 2);
                tracker.note_change(&name, choice, at);
                earliest.entry(name).and_modify(|time| *time = at.min(*time)).or_insert(at);
            }
            for now in (0..3).map(Duration::from_secs) {
                let due = Vec::from_iter(std::iter::from_fn(|| tracker.next_due(now)));
                let expected = earliest.iter().filter(|(_, at)| **at == now).map(|(name, _)| name.clone());
                assert_eq!(due, Vec::from_iter(expected), "sequence {sequence}");
            }
        }
    }
}
