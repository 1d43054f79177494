//! Ensures that enough members have a proven copy of everything that this node has.
//!
//! Every node that has content of a repository offers it to the repository's keepers, whether or not it is one of them.
//! A copy counts only with a [`Proof`]. Acknowledgements, the status, leaving and the removal of surplus copies all
//! rely on these proofs.

pub(crate) mod expiries;
mod offer;
mod protocol1;
mod receive;
mod release;
pub(crate) mod spread;
pub(crate) mod summary;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dockless_meta::event::Event;
use dockless_meta::{LedgerError, NodeId, View};
use dockless_oci::{Reference, RepositoryName};
use dockless_overlay::placement::{self, Candidate, CopyState, Ranking, WINDOW};
use dockless_overlay::spread::{Parts, rank_parts};
use dockless_overlay::{Position, Purpose};
use dockless_registry::{Error, NamesError};
use dockless_runtime::{Backoff, timeout};
use dockless_transport::Member;
use futures_util::future::join_all;
use tokio::sync::watch;

use self::offer::Proof;
use self::receive::Jobs;
use crate::directory::position;
use crate::lock;
use crate::lookup::Subject;
use crate::membership::Sessions;
use crate::swarm::Running;

/// The time limit for copying the content of one request: 100 GB at 30 MB/s.
const COPIED_WITHIN: Duration = Duration::from_secs(3600);

/// The minimum and maximum time between two attempts with one member.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// After this many failures in a row, such as a full disk, the next member gets a copy as well.
const FAILURES_MAX: u32 = 2;

/// How often the node looks for changes of its content and of the members.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The delay before content from other members is offered. Their own offers usually make the copies meanwhile.
const PASSED_ON_AFTER: Duration = Duration::from_secs(1);

/// How often a keeper confirms everything again, because files can get lost.
const CONFIRMED_EVERY: Duration = Duration::from_secs(6 * 3600);

/// The number of running offers from which only those for waiting pushes are started.
const AT_ONCE: usize = 12;

/// The number of tags and of manifests that are read to find the writer of a repository.
const SAMPLE: usize = 64;

/// The number of events that are read at once.
const PAGE: usize = 1_000;

/// How long a push waits for `swarm.acknowledge` copies, and how long if a member is still copying. Many proxies give
/// up after a minute, and would hide the reason.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(50);
const ACKNOWLEDGED_WHILE_COPYING: Duration = Duration::from_secs(600);

/// The replication state of a node. It is rebuilt after a restart.
#[derive(Default)]
pub(crate) struct Copies {
    tracker: Mutex<Tracker>,
    progress: watch::Sender<()>,
    jobs: Jobs,
    leaving: AtomicBool,
    /// The repository whose surplus copy is being removed, and the parts if its manifests stay.
    releasing: Mutex<Option<(RepositoryName, Option<Parts>)>>,
}

#[derive(Default)]
struct Tracker {
    repositories: BTreeMap<RepositoryName, Tracked>,
    /// Repositories by the time of their next check.
    queue: BTreeSet<(Duration, RepositoryName)>,
    /// The ledger index up to which events were read.
    read: Option<u64>,
    /// The number of running offers.
    active: usize,
}

/// The copies of one repository.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
struct Tracked {
    /// The ledger index of its last change.
    changed: u64,
    due: Option<Duration>,
    replicas: BTreeMap<NodeId, Replica>,
    is_keeper: bool,
    /// Of a spread repository, the blobs that this node keeps.
    own_parts: Option<Parts>,
    /// Whether each keeper has confirmed its copy or has failed repeatedly.
    is_settled: bool,
    /// Whether enough other members are keepers and have confirmed their copies.
    is_handed_over: bool,
    /// Whether this node is a cache and has only pulled it.
    is_exempt: bool,
    /// The position of the repository and the horizon of its ranking.
    reach: Option<(Position, u64)>,
    writer: Option<NodeId>,
    /// Whether a lookup for the closest members is running, and when the last one ended.
    is_locating: bool,
    located_at: Option<Duration>,
    /// When a member last reported that it is still copying.
    copying_at: Option<Duration>,
}

/// The copy on one member.
#[derive(Default)]
struct Replica {
    proof: Option<Proof>,
    is_active: bool,
    failures: u32,
    retry_at: Duration,
    problem: Option<String>,
}

/// A repository with too few copies on connected members.
pub(crate) struct MissingCopies {
    pub(crate) repository: RepositoryName,
    /// Including those on members that are away for less than `swarm.absent_after`.
    pub(crate) copies: usize,
    pub(crate) problem: Option<String>,
}

/// The orders in which members become keepers of a repository.
struct Placement {
    /// The keepers of all of it; of a spread repository, only of its names and manifests.
    ranking: Ranking,
    /// The keepers of each part; empty unless it is spread.
    parts: Vec<(Parts, Vec<NodeId>)>,
    /// Its writer, if it has only one.
    writer: Option<NodeId>,
}

type Members = BTreeMap<NodeId, Member>;

impl Copies {
    pub(crate) fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::SeqCst)
    }

    /// Whether this node is a keeper of a repository, and whether the keepers have everything without it.
    pub(crate) fn role_in(&self, repository: &RepositoryName) -> (bool, bool) {
        let tracker = lock(&self.tracker);
        tracker.repositories.get(repository).map_or((false, false), |one| (one.is_keeper, one.is_handed_over))
    }

    /// Whether this node keeps blobs of a spread repository.
    pub(crate) fn keeps_parts(&self, repository: &RepositoryName) -> bool {
        lock(&self.tracker).repositories.get(repository).is_some_and(Tracked::keeps_parts)
    }

    /// The members that get offers, and whether this node must notice their loss. The keepers watch each other, so one
    /// that has handed over need not.
    pub(crate) fn partners(&self) -> BTreeMap<NodeId, bool> {
        let mut partners = BTreeMap::new();
        for tracked in lock(&self.tracker).repositories.values() {
            for node in tracked.replicas.keys() {
                *partners.entry(*node).or_default() |= !tracked.is_handed_over || tracked.keeps_parts();
            }
        }
        partners
    }
}

impl Tracker {
    /// Checks a repository at `at`, unless that is planned earlier.
    fn schedule(&mut self, repository: &RepositoryName, at: Duration) -> &mut Tracked {
        let tracked = self.repositories.entry(repository.clone()).or_default();
        if tracked.due.is_none_or(|due| at < due) {
            if let Some(due) = tracked.due.replace(at) {
                self.queue.remove(&(due, repository.clone()));
            }
            self.queue.insert((at, repository.clone()));
        }
        tracked
    }

    fn note_change(&mut self, repository: &RepositoryName, index: u64, at: Duration) {
        let tracked = self.schedule(repository, at);
        tracked.changed = tracked.changed.max(index);
        (tracked.is_settled, tracked.is_handed_over, tracked.is_exempt) = (false, false, false);
    }

    /// Checks the repositories whose keepers may change with some members.
    fn schedule_affected(&mut self, moved: &[(NodeId, Position)], at: Duration) {
        let is_affected = |tracked: &Tracked| {
            moved.iter().any(|(node, position)| {
                tracked.reach.is_none_or(|(key, horizon)| key.distance(*position) <= horizon)
                    || tracked.writer == Some(*node)
                    || tracked.replicas.contains_key(node)
            })
        };
        let affected =
            self.repositories.iter().filter(|(_, tracked)| !tracked.is_exempt && is_affected(tracked));
        for repository in affected.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.schedule(&repository, at).is_settled = false;
        }
    }

    fn schedule_all(&mut self, at: Duration) {
        for repository in self.repositories.keys().cloned().collect::<Vec<_>>() {
            self.schedule(&repository, at).is_settled = false;
        }
    }

    fn next_due(&mut self, now: Duration) -> Option<RepositoryName> {
        if self.active >= AT_ONCE || self.queue.first()?.0 > now {
            return None;
        }
        let (_, repository) = self.queue.pop_first()?;
        self.repositories.entry(repository.clone()).or_default().due = None;
        Some(repository)
    }
}

impl Tracked {
    fn keeps_parts(&self) -> bool {
        self.own_parts.is_some_and(|parts| parts != Parts::NONE)
    }

    /// The sets of blobs whose copies are counted apart.
    fn shares(&self) -> Vec<Parts> {
        if self.own_parts.is_some() { Parts::each().collect() } else { vec![Parts::ALL] }
    }

    /// The members that are proven to have names, manifests and a share of the blobs up to a ledger index.
    fn proven<'a>(
        &'a self,
        members: &'a Members,
        index: u64,
        share: Parts,
    ) -> impl Iterator<Item = (&'a Member, &'a Proof)> {
        let proofs =
            self.replicas.iter().filter_map(|(node, replica)| members.get(node).zip(replica.proof.as_ref()));
        proofs.filter(move |(member, proof)| proof.covers(member, index) && proof.parts().contains(share))
    }

    /// The proven copies on other members for which `counts` is true, of the share that has the fewest.
    fn fewest_copies(&self, members: &Members, index: u64, counts: impl Fn(&Member) -> bool) -> usize {
        let copies = |share| self.proven(members, index, share).filter(|(member, _)| counts(member)).count();
        self.shares().into_iter().map(copies).min().unwrap_or(0)
    }

    fn problem(&self) -> Option<String> {
        self.replicas.values().find_map(|replica| replica.problem.clone())
    }

    /// Sets the role of this node. Returns the members that get offers, each with its blobs.
    fn choose_keepers(
        &mut self,
        key: Position,
        placement: &Placement,
        members: &Members,
        copies: usize,
    ) -> BTreeMap<NodeId, Parts> {
        let is_spread = !placement.parts.is_empty();
        let whole = (if is_spread { Parts::NONE } else { Parts::ALL }, &placement.ranking.nodes);
        let shares = std::iter::once(whole).chain(placement.parts.iter().map(|(part, nodes)| (*part, nodes)));
        let (mut wanted, mut own, mut moving) = (BTreeMap::<_, Parts>::new(), Parts::NONE, Parts::NONE);
        let (mut is_full, mut is_waiting, mut is_within) = (true, false, true);
        for (share, ranking) in shares {
            let plan = placement::plan(ranking, copies, |node| {
                let Some(member) = members.get(node) else { return CopyState::Own };
                let replica = self.replicas.entry(*node).or_default();
                let proof = replica.proof_of(share);
                if proof.is_some_and(|proof| proof.covers(member, self.changed)) {
                    return CopyState::Proven;
                }
                if !member.is_reachable() || replica.failures >= FAILURES_MAX {
                    return CopyState::Unavailable;
                }
                if proof.is_none() {
                    moving |= share;
                }
                CopyState::Awaited
            });
            plan.chosen.iter().for_each(|node| *wanted.entry(*node).or_default() |= share);
            if share == whole.0 {
                self.is_keeper = plan.is_keeper;
            } else if plan.is_keeper {
                own |= share;
            }
            is_full &= plan.is_full;
            is_waiting |= plan.is_waiting;
            is_within &= plan.chosen.len() < WINDOW;
        }
        if is_spread {
            self.own_parts = Some(own);
            // A part stays current on its earlier keepers until the new ones have it, so that pushes need not wait for that.
            for (node, replica) in &self.replicas {
                let kept = replica.proof.as_ref().map_or(Parts::NONE, Proof::parts) & moving;
                if kept != Parts::NONE {
                    *wanted.entry(*node).or_default() |= kept;
                }
            }
        }
        self.is_handed_over = is_full && !self.is_keeper && !is_waiting;
        (self.is_settled, self.writer) = (!is_waiting, placement.writer);
        self.reach = (is_full && is_within).then_some((key, placement.ranking.horizon));
        wanted
    }
}

impl Replica {
    /// Its proof, if that is about these blobs.
    fn proof_of(&self, parts: Parts) -> Option<&Proof> {
        self.proof.as_ref().filter(|proof| proof.parts().contains(parts))
    }
}

impl Running {
    /// Ensures that there are enough copies, until the node leaves the swarm.
    pub(crate) async fn keep_copies(self: Arc<Self>) {
        let clock = &*self.runtime.clock;
        let (mut progress, mut membership) = (self.copies.progress.subscribe(), self.discovery.changes());
        let (mut sessions, mut listed_at) = (Sessions::default(), clock.monotonic());
        loop {
            self.forget_departed();
            let (members, now) = (self.present(), clock.monotonic());
            let moved = sessions.changed(members.values());
            if !moved.is_empty() {
                // Members often arrive together, and the first of them would get copies that they need not keep.
                lock(&self.copies.tracker).schedule_affected(&moved, now + CHECK_EVERY);
            }
            // A repository can become shared without a change of its content.
            let lists = now > listed_at + RETRY_MAX;
            if lists {
                listed_at = now;
            }
            if let Err(error) = self.track_changes(lists) {
                tracing::warn!(%error, "the copies of repositories are not checked");
            }
            let next_due = || lock(&self.copies.tracker).next_due(now);
            while let Some(repository) = next_due() {
                self.replicate(&repository, &members);
                tokio::task::yield_now().await;
            }
            tokio::select! {
                _ = progress.changed() => {}
                _ = membership.changed() => {}
                () = clock.sleep(CHECK_EVERY) => {}
            }
        }
    }

    /// Replicates a change that a client made here. Returns when `swarm.acknowledge` nodes have it.
    pub(crate) async fn acknowledge(self: &Arc<Self>, repository: &RepositoryName) -> Result<(), NamesError> {
        let required = self.sharing.settings.acknowledge;
        if required > 1 && self.sharing.is_withheld_as_private(repository) {
            return Err(NamesError::PrivateNotReplicated { required, repository: repository.clone() });
        }
        if !self.needs_copies(repository) {
            return Ok(());
        }
        let index = self.registry.snapshot()?.index();
        lock(&self.copies.tracker).note_change(repository, index, Duration::ZERO);
        self.copies.progress.send_replace(());
        // The copy of a node that is leaving is not enough, and that of a cache does not count.
        let own = usize::from(!self.is_cache());
        let wanted = self.sharing.settings.acknowledge.max(own + usize::from(self.copies.is_leaving()));
        if wanted == own {
            return Ok(());
        }
        let clock = &*self.runtime.clock;
        let (begun, mut progress) = (clock.monotonic(), self.copies.progress.subscribe());
        loop {
            let members = self.present();
            let (copies, copying_at, problem) = {
                let mut tracker = lock(&self.copies.tracker);
                let tracked = tracker.repositories.entry(repository.clone()).or_default();
                let others = tracked.fewest_copies(&members, index, Member::is_reachable);
                // A cache owes nothing if the request has changed nothing.
                (if tracked.is_exempt { wanted } else { own + others }, tracked.copying_at, tracked.problem())
            };
            if copies >= wanted {
                return Ok(());
            }
            let until = copying_at.unwrap_or(begun).max(begun) + ACKNOWLEDGED_WITHIN;
            if clock.monotonic() > until.min(begun + ACKNOWLEDGED_WHILE_COPYING) {
                let problem = problem.unwrap_or_else(|| "too few members answer".to_owned());
                return Err(NamesError::TooFewReplicas { confirmed: copies, required: wanted, problem });
            }
            self.replicate(repository, &members);
            if self.until_stopped(timeout(clock, RETRY_MIN, progress.changed())).await.is_none() {
                return Err(NamesError::Reconnecting);
            }
        }
    }

    /// The repositories of this node with fewer than `swarm.copies` proven copies on connected members.
    pub(crate) fn missing_copies(&self) -> Result<Vec<MissingCopies>, Error> {
        self.track_changes(true)?;
        let (members, view) = (self.present(), self.registry.snapshot()?);
        let mut missing = Vec::new();
        for (repository, tracked) in &lock(&self.copies.tracker).repositories {
            let is_receiving = !self.copies.senders(repository).is_empty();
            let short = tracked.shares().into_iter().filter_map(|share| {
                let proven = tracked.proven(&members, tracked.changed, share);
                let (whole, partial): (Vec<_>, Vec<_>) =
                    proven.partition(|(_, proof)| proof.incomplete.is_empty());
                // A node that is no keeper may have pulled only some layers.
                let is_whole_here = partial.is_empty()
                    && match tracked.own_parts {
                        Some(parts) => parts.contains(share) && !is_receiving,
                        None => whole.is_empty() || tracked.is_keeper && !is_receiving,
                    };
                let own = usize::from(is_whole_here && !self.is_cache());
                let reachable = own + whole.iter().filter(|(member, _)| member.is_reachable()).count();
                let image = partial.first().and_then(|(_, proof)| proof.incomplete.first());
                (reachable < self.sharing.settings.copies).then_some((own + whole.len(), image))
            });
            if let Some((copies, image)) = short.min_by_key(|(copies, _)| *copies)
                && !tracked.is_exempt
                && self.needs_copies(repository)
                && view.usage(repository)?.manifests > 0
            {
                let problem =
                    image.map(|image| format!("layers of {image} are missing")).or_else(|| tracked.problem());
                missing.push(MissingCopies { repository: repository.clone(), copies, problem });
            }
        }
        Ok(missing)
    }

    fn needs_copies(&self, repository: &RepositoryName) -> bool {
        // Content mirrored from another registry can be pulled again.
        (self.sharing.settings.copies > 1 || self.copies.is_leaving() || self.is_cache())
            && self.sharing.is_shared(repository)
            && !self.registry.is_mirrored(repository)
    }

    /// Members whose copies count: the storage members that are reachable, or were until recently.
    fn present(&self) -> Members {
        let now_ms = self.runtime.clock.unix_ms();
        let absent_after =
            if self.copies.is_leaving() { 0 } else { self.sharing.settings.absent_after.as_millis() };
        let present = self.discovery.select(|member| {
            let is_there =
                member.is_reachable() || u128::from(now_ms.saturating_sub(member.seen_ms)) < absent_after;
            (is_there && !member.is_cache).then(|| (member.node, member.clone()))
        });
        present.into_iter().collect()
    }

    /// Reads from the ledger which repositories have changed, by whatever operation. With `lists`, also looks for
    /// repositories that are not tracked.
    fn track_changes(&self, lists: bool) -> Result<(), Error> {
        let mut tracker = lock(&self.copies.tracker);
        let view = self.registry.snapshot()?;
        let at = self.runtime.clock.monotonic() + PASSED_ON_AFTER;
        while let Some(read) = tracker.read.filter(|read| *read < view.index()) {
            let events = match view.events(read, PAGE) {
                Err(LedgerError::Trimmed { .. }) => {
                    tracker.read = None;
                    break;
                }
                events => events?,
            };
            for (index, event) in &events {
                let Some(repository) = changed_repository(&view, event)? else { continue };
                self.claims.note_change(repository);
                if self.needs_copies(repository) && view.usage(repository)?.manifests > 0 {
                    tracker.note_change(repository, *index, at);
                }
            }
            tracker.read = Some(events.last().map_or(view.index(), |(index, _)| *index));
        }
        if lists || tracker.read.is_none() {
            for repository in self.shared_here()?.iter().filter(|name| self.needs_copies(name)) {
                if tracker.read.is_none() || !tracker.repositories.contains_key(repository) {
                    tracker.note_change(repository, view.index(), at);
                }
            }
            tracker.read = Some(view.index());
        }
        Ok(())
    }

    /// Ranks this node and the members that may read a repository.
    fn placement(&self, repository: &RepositoryName, members: &Members) -> Result<Placement, Error> {
        let view = self.registry.snapshot()?;
        let (mut changes, _) = view.changes(repository, None, SAMPLE)?;
        for digest in view.manifests(repository, None, SAMPLE)? {
            changes.extend(view.change(repository, &Reference::Digest(digest))?);
        }
        let writer = changes.iter().map(|change| change.stamp).max().map(|stamp| stamp.node);
        // With several writers, each would receive the whole repository in turn.
        let writer = writer.filter(|writer| {
            self.sharing.settings.copies == 1 || changes.iter().all(|change| change.stamp.node == *writer)
        });
        let readers = members.values().filter(|member| self.sharing.may_read(Some(member), repository));
        let holders = self.known_claims(repository);
        let candidates = readers.map(|member| Candidate {
            node: member.node,
            position: member.position,
            zone: &member.zone,
            is_crowded: self.standings.of(member).is_crowded && !holders.contains(&member.node),
        });
        let (node, zone) = (self.discovery.id(), &*self.sharing.settings.zone);
        let own = Candidate { node, position: self.position, zone, is_crowded: false };
        let candidates = candidates.chain((!self.copies.is_leaving() && !self.is_cache()).then_some(own));
        let (key, candidates) = (position(repository), candidates.collect::<Vec<_>>());
        let parts = if self.is_spread(repository) { rank_parts(key, candidates.clone()) } else { Vec::new() };
        Ok(Placement { ranking: placement::rank(key, writer, candidates), parts, writer })
    }

    /// The members that are known to have a repository.
    fn known_claims(&self, repository: &RepositoryName) -> BTreeSet<NodeId> {
        let mut holders = self.last_holders(repository);
        if let Some(tracked) = lock(&self.copies.tracker).repositories.get(repository) {
            holders.extend(
                tracked.replicas.iter().filter(|(_, one)| one.proof.is_some()).map(|(node, _)| *node),
            );
        }
        holders
    }

    /// Connects to those of the members that a lookup has named which may become keepers of a repository.
    pub(crate) async fn meet_keepers(&self, repository: &RepositoryName, named: &[NodeId]) {
        let mut members = self.present();
        let new: BTreeSet<NodeId> =
            named.iter().copied().filter(|node| self.discovery.member(node).is_none()).collect();
        for node in &new {
            let mut member = self.member(node);
            // Whether it may read the repository is checked once it has described itself.
            member.accounts = true;
            members.insert(*node, member);
        }
        let Ok(Placement { ranking, parts, .. }) = self.placement(repository, &members) else { return };
        let keepers = if parts.is_empty() { self.sharing.settings.copies } else { WINDOW };
        // One more, in case a keeper refuses or the writer is not known yet.
        let first = ranking.nodes.iter().take(keepers + 1);
        join_all(first.filter(|node| new.contains(node)).map(|node| self.discovery.reach(node))).await;
    }

    /// Whether this node has lately met the members closest to a repository.
    fn is_placed(&self, repository: &RepositoryName) -> bool {
        let located_at =
            lock(&self.copies.tracker).repositories.get(repository).and_then(|one| one.located_at);
        let at = located_at.max(self.claims.registered_at(repository));
        at.is_some_and(|at| self.runtime.clock.monotonic() < at + CONFIRMED_EVERY)
    }

    /// Whether a cache has nothing of a repository that it must hand over. If so, notes that.
    fn exempt(&self, repository: &RepositoryName) -> bool {
        let Some(view) = self.registry.snapshot().ok().filter(|_| self.is_pure_cache) else { return false };
        if self.has_own_changes(repository).unwrap_or(true) {
            return false;
        }
        let mut tracker = lock(&self.copies.tracker);
        let tracked = tracker.repositories.entry(repository.clone()).or_default();
        // After a later change it is scheduled again.
        if tracked.changed <= view.index() {
            (tracked.is_exempt, tracked.is_settled, tracked.is_handed_over) = (true, true, true);
        }
        true
    }

    /// Looks for the members closest to a repository, and then checks it again.
    fn locate(self: &Arc<Self>, repository: &RepositoryName) {
        let mut tracker = lock(&self.copies.tracker);
        if std::mem::replace(
            &mut tracker.repositories.entry(repository.clone()).or_default().is_locating,
            true,
        ) {
            return;
        }
        tracker.active += 1;
        let (running, repository) = (self.clone(), repository.clone());
        self.spawn("find the keepers", async move {
            running.look_up(Subject::new(&repository, Some(&[]), Purpose::Register)).await;
            {
                let mut tracker = lock(&running.copies.tracker);
                tracker.active -= 1;
                let tracked = tracker.schedule(&repository, Duration::ZERO);
                (tracked.is_locating, tracked.located_at) = (false, Some(running.runtime.clock.monotonic()));
            }
            running.copies.progress.send_replace(());
        });
    }

    /// Starts an offer to each keeper of a repository whose proof is missing or outdated.
    fn replicate(self: &Arc<Self>, repository: &RepositoryName, members: &Members) {
        if !self.needs_copies(repository) {
            lock(&self.copies.tracker).repositories.remove(repository);
            return;
        }
        if self.exempt(repository) {
            return;
        }
        self.spread_if_large(repository);
        let begins_spreading = self.is_spread(repository) && {
            let mut tracker = lock(&self.copies.tracker);
            let own_parts = &mut tracker.repositories.entry(repository.clone()).or_default().own_parts;
            own_parts.is_none() && own_parts.replace(Parts::NONE).is_none()
        };
        if begins_spreading || !self.is_placed(repository) {
            return self.locate(repository);
        }
        let now = self.runtime.clock.monotonic();
        let placement = self.placement(repository, members);
        let mut tracker = lock(&self.copies.tracker);
        let Ok(placement) = placement else {
            tracker.schedule(repository, now + RETRY_MAX);
            return;
        };
        let tracked = tracker.repositories.entry(repository.clone()).or_default();
        let before = (tracked.is_keeper, tracked.is_handed_over, tracked.keeps_parts());
        let wanted =
            tracked.choose_keepers(position(repository), &placement, members, self.sharing.settings.copies);
        if before != (tracked.is_keeper, tracked.is_handed_over, tracked.keeps_parts()) {
            self.claims.note_change(repository);
        }
        // Other members may remove their copies as surplus.
        tracked.replicas.retain(|node, replica| replica.is_active || wanted.contains_key(node));
        let (mut offers, mut next) = (Vec::new(), now + CONFIRMED_EVERY);
        for (member, parts) in wanted.iter().filter_map(|(node, parts)| Some((members.get(node)?, *parts))) {
            let replica = tracked.replicas.entry(member.node).or_default();
            if (member.idle || member.connected && member.protocol > 0) && !replica.is_active {
                let proof = replica.proof_of(parts).filter(|proof| proof.covers(member, tracked.changed));
                let due = proof.map_or(Duration::ZERO, Proof::due).max(replica.retry_at);
                if due <= now {
                    replica.is_active = true;
                    offers.push((member.clone(), tracked.own_parts.map(|_| parts), replica.proof.clone()));
                } else {
                    next = next.min(due);
                }
            }
        }
        tracker.schedule(repository, next);
        tracker.active += offers.len();
        drop(tracker);
        for (member, parts, earlier) in offers {
            let offer = self.clone().renew_proof(repository.clone(), member, parts, earlier);
            self.spawn("offer a repository", offer);
        }
    }

    async fn renew_proof(
        self: Arc<Self>,
        repository: RepositoryName,
        member: Member,
        parts: Option<Parts>,
        earlier: Option<Proof>,
    ) {
        let was_leaving = self.copies.is_leaving();
        let proof = self.prove(&member, &repository, parts, earlier).await;
        let now = self.runtime.clock.monotonic();
        {
            let mut tracker = lock(&self.copies.tracker);
            tracker.active -= 1;
            let replica =
                tracker.schedule(&repository, Duration::ZERO).replicas.entry(member.node).or_default();
            *replica = match proof {
                // Leaving needs confirmations from after the moment at which this node stopped giving its own.
                Ok(_) if was_leaving != self.copies.is_leaving() => Replica::default(),
                // The member has said that the repository is spread, which is no failure of it.
                Err(_) if parts.is_none() && self.is_spread(&repository) => Replica::default(),
                Ok(proof) => Replica { proof: Some(proof), ..Replica::default() },
                Err(error) => {
                    tracing::debug!(%repository, member = ?member.node, %error, "a member has no copy yet");
                    let wait = Backoff::new(RETRY_MIN, RETRY_MAX).delay(replica.failures);
                    Replica {
                        failures: replica.failures.saturating_add(1),
                        retry_at: now + wait,
                        problem: Some(format!("{}: {error}", Self::label(&member))),
                        ..Replica::default()
                    }
                }
            };
        }
        self.copies.progress.send_replace(());
    }
}

/// The repository in which an event changed something that is replicated.
fn changed_repository<'a>(view: &View, event: &'a Event) -> Result<Option<&'a RepositoryName>, Error> {
    Ok(match event {
        Event::ManifestPut { repository, .. }
        | Event::ManifestDeleted { repository, .. }
        | Event::TagSet { repository, .. }
        | Event::TagDeleted { repository, .. } => Some(repository),
        Event::BlobLinked { repository, digest, .. } => {
            view.referenced_by(repository, digest)?.map(|_| repository)
        }
        _ => None,
    })
}
