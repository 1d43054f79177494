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

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dockless_meta::event::Event;
use dockless_meta::{LedgerError, NodeId, View};
use dockless_oci::{Reference, RepositoryName};
use dockless_registry::Error;
use dockless_runtime::{Backoff, timeout};
use dockless_transport::Member;
use tokio::sync::watch;

use self::offer::Proof;
use self::receive::Jobs;
use crate::holders::{ASK_ALL_MAX, key_of};
use crate::lock;
use crate::swarm::{RECONNECTING, Running};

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
    /// The repository whose surplus copy is being removed.
    releasing: Mutex<Option<RepositoryName>>,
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
struct Tracked {
    /// The ledger index of its last change.
    changed: u64,
    due: Option<Duration>,
    replicas: BTreeMap<NodeId, Replica>,
    is_keeper: bool,
    /// Whether each keeper has confirmed its copy or has failed repeatedly.
    is_settled: bool,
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

type Members = BTreeMap<NodeId, Member>;

impl Copies {
    pub(crate) fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::SeqCst)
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
        tracked.is_settled = false;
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
    /// The members that are proven to have everything up to a ledger index.
    fn proven<'a>(
        &'a self,
        members: &'a Members,
        index: u64,
    ) -> impl Iterator<Item = (&'a Member, &'a Proof)> {
        let proofs =
            self.replicas.iter().filter_map(|(node, replica)| members.get(node).zip(replica.proof.as_ref()));
        proofs.filter(move |(member, proof)| proof.covers(member, index))
    }

    fn problem(&self) -> Option<String> {
        self.replicas.values().find_map(|replica| replica.problem.clone())
    }
}

impl Running {
    /// Ensures that there are enough copies, until the node leaves the swarm.
    pub(crate) async fn keep_copies(self: Arc<Self>) {
        let clock = &*self.runtime.clock;
        let (mut progress, mut membership) = (self.copies.progress.subscribe(), self.discovery.changes());
        let (mut known, mut listed_at) = (Vec::new(), clock.monotonic());
        loop {
            self.forget_departed();
            let (members, now) = (self.present(), clock.monotonic());
            let sessions: Vec<_> =
                members.values().map(|one| (one.node, one.session_ms, one.connected, one.protocol)).collect();
            if sessions != known {
                known = sessions;
                // Members often arrive together, and the first of them would get copies that they need not keep.
                lock(&self.copies.tracker).schedule_all(now + CHECK_EVERY);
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
    pub(crate) async fn acknowledge(self: &Arc<Self>, repository: &RepositoryName) -> Result<(), String> {
        if !self.needs_copies(repository) {
            return Ok(());
        }
        let index = self.registry.snapshot().map_err(|error| error.to_string())?.index();
        lock(&self.copies.tracker).note_change(repository, index, Duration::ZERO);
        self.copies.progress.send_replace(());
        // The copy of a node that is leaving is not enough.
        let wanted = self.sharing.settings.acknowledge.max(1 + usize::from(self.copies.is_leaving()));
        if wanted == 1 {
            return Ok(());
        }
        let clock = &*self.runtime.clock;
        let (begun, mut progress) = (clock.monotonic(), self.copies.progress.subscribe());
        loop {
            let members = self.present();
            let (copies, copying_at, problem) = {
                let mut tracker = lock(&self.copies.tracker);
                let tracked = tracker.repositories.entry(repository.clone()).or_default();
                let others = tracked.proven(&members, index).filter(|(member, _)| member.connected);
                (1 + others.count(), tracked.copying_at, tracked.problem())
            };
            if copies >= wanted {
                return Ok(());
            }
            let until = copying_at.unwrap_or(begun).max(begun) + ACKNOWLEDGED_WITHIN;
            if clock.monotonic() > until.min(begun + ACKNOWLEDGED_WHILE_COPYING) {
                let problem = problem.unwrap_or_else(|| "too few members answer".to_owned());
                return Err(format!(
                    "only {copies} of the {wanted} nodes that `swarm.acknowledge` requires have this change \
                     ({problem}): try again, or see `dockless swarm status`"
                ));
            }
            self.replicate(repository, &members);
            if self.until_stopped(timeout(clock, RETRY_MIN, progress.changed())).await.is_none() {
                return Err(RECONNECTING.to_owned());
            }
        }
    }

    /// The repositories of this node with fewer than `swarm.copies` proven copies on connected members.
    pub(crate) fn missing_copies(&self) -> Result<Vec<MissingCopies>, Error> {
        self.track_changes(true)?;
        let (members, view) = (self.present(), self.registry.snapshot()?);
        let mut missing = Vec::new();
        for (repository, tracked) in &lock(&self.copies.tracker).repositories {
            let (whole, partial): (Vec<_>, Vec<_>) =
                tracked.proven(&members, tracked.changed).partition(|(_, proof)| proof.incomplete.is_empty());
            // A node that is no keeper may have pulled only some layers.
            let is_whole_here = partial.is_empty()
                && (whole.is_empty() || tracked.is_keeper && self.copies.senders(repository).is_empty());
            let own = usize::from(is_whole_here);
            let reachable = own + whole.iter().filter(|(member, _)| member.connected).count();
            if reachable < self.sharing.settings.copies
                && self.needs_copies(repository)
                && view.usage(repository)?.manifests > 0
            {
                let image = partial.first().and_then(|(_, proof)| proof.incomplete.first());
                let problem =
                    image.map(|image| format!("layers of {image} are missing")).or_else(|| tracked.problem());
                missing.push(MissingCopies {
                    repository: repository.clone(),
                    copies: own + whole.len(),
                    problem,
                });
            }
        }
        Ok(missing)
    }

    fn needs_copies(&self, repository: &RepositoryName) -> bool {
        // Content mirrored from another registry can be pulled again.
        (self.sharing.settings.copies > 1 || self.copies.is_leaving())
            && self.sharing.is_shared(repository)
            && !self.registry.is_mirrored(repository)
    }

    /// Members whose copies count: those that are connected, or were until recently.
    fn present(&self) -> Members {
        let now_ms = self.runtime.clock.unix_ms();
        let absent_after =
            if self.copies.is_leaving() { 0 } else { self.sharing.settings.absent_after.as_millis() };
        let present = self.discovery.members().into_iter().filter(|member| {
            member.connected || u128::from(now_ms.saturating_sub(member.seen_ms)) < absent_after
        });
        present.map(|member| (member.node, member)).collect()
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
                if let Some(repository) = changed_repository(&view, event)?
                    && self.needs_copies(repository)
                    && view.usage(repository)?.manifests > 0
                {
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

    /// This node and the members that may read a repository, in the order in which they become its keepers: its writer,
    /// then those whose ids are closest to its key.
    fn ranking(&self, repository: &RepositoryName, members: &Members) -> Result<Vec<NodeId>, Error> {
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
        let own = (!self.copies.is_leaving()).then(|| self.discovery.id());
        let nodes = readers.map(|member| member.node).chain(own);
        let mut ranking = self.discovery.closest_of(&key_of(repository), nodes, usize::MAX);
        ranking.sort_by_key(|node| Some(*node) != writer);
        Ok(ranking)
    }

    /// Starts an offer to each keeper of a repository whose proof is missing or outdated.
    fn replicate(self: &Arc<Self>, repository: &RepositoryName, members: &Members) {
        let now = self.runtime.clock.monotonic();
        let ranking = self.ranking(repository, members);
        let mut tracker = lock(&self.copies.tracker);
        if !self.needs_copies(repository) {
            tracker.repositories.remove(repository);
            return;
        }
        let Ok(ranking) = ranking else {
            tracker.schedule(repository, now + RETRY_MAX);
            return;
        };
        let tracked = tracker.repositories.entry(repository.clone()).or_default();
        (tracked.is_keeper, tracked.is_settled) = (false, true);
        let (mut keepers, mut chosen, mut offers, mut next) =
            (0, Vec::new(), Vec::new(), now + CONFIRMED_EVERY);
        for node in ranking {
            if keepers == self.sharing.settings.copies {
                break;
            }
            let Some(member) = members.get(&node) else {
                tracked.is_keeper = true;
                keepers += 1;
                continue;
            };
            chosen.push(node);
            let replica = tracked.replicas.entry(node).or_default();
            let proof = replica.proof.as_ref().filter(|proof| proof.covers(member, tracked.changed));
            let is_awaited = proof.is_none() && member.connected && replica.failures < FAILURES_MAX;
            keepers += usize::from(proof.is_some() || is_awaited);
            tracked.is_settled &= !is_awaited;
            if !member.connected || member.protocol == 0 || replica.is_active {
                continue;
            }
            let due = proof.map_or(Duration::ZERO, Proof::due).max(replica.retry_at);
            if due <= now {
                replica.is_active = true;
                offers.push((member.clone(), replica.proof.clone()));
            } else {
                next = next.min(due);
            }
        }
        // Other members may remove their copies as surplus.
        tracked.replicas.retain(|node, replica| replica.is_active || chosen.contains(node));
        tracker.schedule(repository, next);
        tracker.active += offers.len();
        drop(tracker);
        for (member, earlier) in offers {
            self.spawn("offer a repository", self.clone().renew_proof(repository.clone(), member, earlier));
        }
    }

    async fn renew_proof(
        self: Arc<Self>,
        repository: RepositoryName,
        member: Member,
        earlier: Option<Proof>,
    ) {
        let (is_first, was_leaving) = (earlier.is_none(), self.copies.is_leaving());
        let proof = self.prove(&member, &repository, earlier).await;
        let now = self.runtime.clock.monotonic();
        {
            let mut tracker = lock(&self.copies.tracker);
            tracker.active -= 1;
            let replica =
                tracker.schedule(&repository, Duration::ZERO).replicas.entry(member.node).or_default();
            *replica = match proof {
                // Leaving needs confirmations from after the moment at which this node stopped giving its own.
                Ok(_) if was_leaving != self.copies.is_leaving() => Replica::default(),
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
        if is_first && self.connected().len() > ASK_ALL_MAX {
            // Closer members may exist that are not connected yet. They become keepers once they are.
            self.look_up_holders(&repository).await;
        }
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
