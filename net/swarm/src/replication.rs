//! Ensures that enough members have a confirmed replica of everything that this node has.
//!
//! The *replica holders* are the members chosen to store a repository. Every node that has content of the repository
//! sends them an [`offer`], which asks them to copy that content. The node need not be a replica holder itself. The
//! holders [`receive`] the offer. A replica counts only once the [`tracker`] has its confirmation. Acknowledgements,
//! the status, leaving and the eviction of surplus replicas ([`release`]) all rely on these confirmations.
//!
//! So the count of replicas may be too low, but a member that has not confirmed never raises it. Nobody coordinates:
//! all nodes rank the members of a repository in the same way, and a repeated offer copies nothing twice.
//!
//! Example, with two copies: A gets a push for a repository whose ranking is B, C, D. A offers it to B and C. C has a
//! full disk and fails twice, so A also offers it to D. Once B and D have confirmed, A's own copy is surplus.
//!
//! The *ledger* is this node's metadata store. A *spread* repository is so large that each replica holder stores only
//! some *parts* of its blobs. The *expiries* are the times at which replicas of untagged manifests stop being offered.

mod acknowledge;
mod census;
mod expiries;
mod offer;
mod own_layers;
mod receive;
mod release;
mod spread;
pub(crate) mod state;
mod summary;
mod surplus;
mod tracker;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::event::Event;
use dockless_meta::{EventFollower, View};
use dockless_oci::RepositoryName;
use dockless_overlay::Purpose;
use dockless_overlay::spread::Parts;
use dockless_peers::wire::position;
use dockless_peers::{LocalReplicas as _, Locator, LookupRequest, Members, Peers, Sessions, State, label};
use dockless_registry::Error;
use dockless_runtime::metric::Counter;
use dockless_runtime::{Backoff, Worker};
use dockless_transport::Member;
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::tracker::{Confirmation, Replica};
use crate::names::NameResolver;

pub(crate) use self::census::UnderReplicated;
pub(crate) use self::expiries::Expiries;
pub(crate) use self::state::ReplicaState;
pub(crate) use self::summary::Differences;
/// The time limit for copying the content of one request: 100 GB at 30 MB/s.
const COPIED_WITHIN: Duration = Duration::from_secs(3600);

/// The minimum time between two attempts with one member.
const RETRY_MIN: Duration = Duration::from_millis(500);
/// The maximum time between two attempts with one member. Also the interval at which all repositories are listed.
const RETRY_MAX: Duration = Duration::from_secs(60);

/// How often the node looks for changes of its content and of the members.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The delay before content from other members is offered. The offers of those members usually create the replicas in
/// the meantime.
const PASSED_ON_AFTER: Duration = Duration::from_secs(1);

/// How often a replica holder confirms everything again, because files can get lost.
const CONFIRMED_EVERY: Duration = Duration::from_secs(6 * 3600);

/// How often the expiries and the spread repositories are checked for changes that nobody has announced.
const SAVED_EVERY: Duration = Duration::from_secs(30);
/// The retries of a failed save. They are frequent, so that the problem ends soon after a full disk has room again.
const SAVE_RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(5));
/// How long changes of the expiries and the spread repositories are collected for one write.
const SAVED_AFTER: Duration = Duration::from_secs(1);

/// Replicates the repositories of this node, and stores the replicas that other members offer.
pub(crate) struct Replication {
    peers: Arc<Peers>,
    locator: Arc<Locator>,
    names: Arc<NameResolver>,
    state: Arc<ReplicaState>,
    expiries: Mutex<Expiries>,
    /// The repositories for which a background task is retrying to fetch missing layers.
    completing: Mutex<BTreeSet<RepositoryName>>,
    files: State,
    /// Notified when the expiries or the spread repositories must be saved.
    state_changed: Notify,
    /// Whether this node is a cache that has never held replicas for this swarm.
    is_pure_cache: bool,
    /// Counts the names and manifests in offers to other members.
    offered: Counter,
}

/// What [`Replication`] is built from.
pub(crate) struct ReplicationParts {
    pub(crate) peers: Arc<Peers>,
    pub(crate) locator: Arc<Locator>,
    pub(crate) names: Arc<NameResolver>,
    /// The state that `locator` reads.
    pub(crate) state: Arc<ReplicaState>,
    pub(crate) files: State,
    pub(crate) is_pure_cache: bool,
    pub(crate) offered: Counter,
}

impl Replication {
    /// Loads the saved state, and starts the background tasks.
    pub(crate) async fn start(parts: ReplicationParts) -> Arc<Self> {
        let ReplicationParts { peers, locator, names, state, files, is_pure_cache, offered } = parts;
        let expiries = Mutex::new(files.load("expiries").await);
        let state_changed = Notify::new();
        let replication = Arc::new(Self {
            completing: Mutex::default(),
            peers,
            locator,
            names,
            state,
            expiries,
            files,
            state_changed,
            is_pure_cache,
            offered,
        });
        replication.peers.registry.replicas().set_replica_holders(Arc::<Self>::downgrade(&replication));
        replication.peers.spawn("replication", replication.clone().maintain_replicas());
        replication.peers.spawn("surplus replicas", replication.clone().keep_evicting_surplus());
        replication.peers.spawn("state of replication", replication.clone().save_changes());
        replication
    }

    /// Saves the expiries and the spread repositories when they change, until the node leaves the swarm.
    async fn save_changes(self: Arc<Self>) {
        let mut saved_expiries = self.expiries.lock().clone();
        let mut saved_spread = self.state.spread.lock().clone();
        if let Ok(view) = self.peers.registry.stored().view() {
            self.state.spread.lock().retain(|name| view.repository_exists(name).unwrap_or(true));
        }
        let mut worker = Worker::every(&self.peers.runtime, "saving the state of replication", SAVED_EVERY)
            .debounced(SAVED_AFTER)
            .retrying(SAVE_RETRY);
        while worker.next_round_or(self.state_changed.notified()).await {
            let mut result = Ok(());
            let expiries = self.expiries.lock().clone();
            if expiries != saved_expiries {
                result = self.files.save("expiries", &expiries).await.map(|()| saved_expiries = expiries);
            }
            let spread = self.state.spread.lock().clone();
            if spread != saved_spread {
                result = result.and(self.files.save("spread", &spread).await.map(|()| saved_spread = spread));
            }
            worker.record(&result);
        }
    }

    /// Ensures that there are enough replicas, until the node leaves the swarm.
    async fn maintain_replicas(self: Arc<Self>) {
        let clock = &*self.peers.runtime.clock;
        let mut progress = self.state.progress.subscribe();
        let mut sessions = Sessions::default();
        let mut listed_at = clock.monotonic();
        let mut worker = Worker::every(&self.peers.runtime, "replicating changed repositories", CHECK_EVERY)
            .woken_by_changes(self.peers.discovery.changes());
        while worker.next_round_or(progress.changed()).await {
            self.peers.forget_departed();
            let members = self.locator.present();
            let now = clock.monotonic();
            let moved = sessions.changed(members.values());
            if !moved.is_empty() {
                // Delay the check: members often arrive together, and the first to arrive would otherwise get replicas
                // that belong on the others.
                self.state.tracker.lock().schedule_affected(&moved, now + CHECK_EVERY);
            }
            // List all repositories now and then: a repository can become shared without a change of its content.
            let lists_all = now > listed_at + RETRY_MAX;
            if lists_all {
                listed_at = now;
            }
            worker.record(&self.track_changes(lists_all));
            let next_due = || self.state.tracker.lock().next_due(now);
            while let Some(repository) = next_due() {
                self.replicate(&repository, &members);
                tokio::task::yield_now().await;
            }
        }
    }

    /// Starts a refill: chooses the replica holders again, including a new member and excluding the members that are
    /// away.
    pub(crate) fn refill(&self, newcomer: &Member) -> Result<(), Error> {
        self.track_changes(true)?;
        let mut absent = self.locator.present();
        absent.retain(|_, member| !member.is_reachable());
        {
            let mut replaced = self.state.replaced.lock();
            replaced.retain(|node, _| self.peers.discovery.member(node).is_some());
            replaced.extend(absent.values().map(|member| (member.node, member.session_ms)));
        }
        let moved =
            Vec::from_iter(absent.values().chain([newcomer]).map(|member| (member.node, member.position)));
        self.state.tracker.lock().begin_refill(
            newcomer.node,
            &moved,
            self.peers.runtime.clock.monotonic() + CHECK_EVERY,
        );
        Ok(())
    }

    /// The number of repositories for which [`Replication::refill`] has not ended. Also returns the name and last error
    /// of one such repository that `newcomer` may read.
    pub(crate) fn refilling(&self, newcomer: Option<&Member>) -> (usize, Option<String>) {
        let tracker = self.state.tracker.lock();
        let pending = || {
            tracker.repositories.iter().filter(|(_, tracked)| tracked.refill.is_some() && !tracked.is_exempt)
        };
        let example = pending().find(|(name, _)| self.peers.sharing.may_read(newcomer, name));
        let example = example.map(|(name, tracked)| match tracked.problem() {
            Some(problem) => format!("{name} ({problem})"),
            None => name.to_string(),
        });
        (pending().count(), example)
    }

    pub(crate) fn repository_count(&self) -> usize {
        self.state.tracker.lock().repositories.len()
    }

    /// Checks repositories now, without the delays that let other offers go first.
    pub(crate) fn hurry<'a>(&self, repositories: impl Iterator<Item = &'a RepositoryName>) {
        let mut tracker = self.state.tracker.lock();
        for repository in repositories {
            tracker.schedule(repository, Duration::ZERO);
        }
        self.state.progress.send_replace(());
    }

    fn needs_replicas(&self, repository: &RepositoryName) -> bool {
        // Content mirrored from another registry needs no replicas, because it can be pulled again.
        (self.peers.sharing.settings.copies > 1 || self.state.is_leaving() || self.peers.is_cache())
            && self.peers.sharing.is_shared(repository)
            && !self.peers.registry.is_mirrored(repository)
    }

    /// Reads from the ledger which repositories have changed, by whatever operation. With `lists_all`, also looks for
    /// repositories that are not tracked.
    fn track_changes(&self, lists_all: bool) -> Result<(), Error> {
        let mut tracker = self.state.tracker.lock();
        let restored = self.peers.tags.take_restored();
        let view = self.peers.registry.stored().view()?;
        let at = self.peers.runtime.clock.monotonic() + PASSED_ON_AFTER;
        for repository in restored.iter().filter(|name| self.needs_replicas(name)) {
            tracker.note_change(repository, view.index(), Duration::ZERO);
        }
        for repository in self.peers.stamps.take_restamped().iter().filter(|name| self.needs_replicas(name)) {
            tracker.note_restamp(repository, view.index());
        }

        // Follow the events of the ledger. If some events are no longer in its log, all repositories are listed below.
        while let Some(mut follower) = tracker.events.filter(|follower| !follower.is_at_end(&view)) {
            let Ok(events) = follower.next_events(&view)? else {
                tracker.events = None;
                break;
            };
            for (index, event) in &events {
                let Some(repository) = changed_repository(&view, event)? else { continue };
                self.locator.note_change(repository);
                let usage = view.usage(repository)?;
                if self.needs_replicas(repository) && (usage.manifests > 0 || usage.tags == 0) {
                    tracker.note_change(repository, *index, at);
                }
            }
            tracker.events = Some(follower);
        }
        if lists_all || tracker.events.is_none() {
            for repository in
                self.peers.sharing.shared_here()?.iter().filter(|name| self.needs_replicas(name))
            {
                if tracker.events.is_none() || !tracker.repositories.contains_key(repository) {
                    tracker.note_change(repository, view.index(), at);
                }
            }

            // Also track the repositories of which only deletions are left.
            let mut changed = view.next_changed_repository(None)?;
            while let Some(repository) = changed {
                if (tracker.events.is_none() || !tracker.repositories.contains_key(&repository))
                    && self.needs_replicas(&repository)
                    && view.usage(&repository)?.manifests == 0
                    && self.keeps_deletions(&view, &repository)?
                {
                    tracker.note_change(&repository, view.index(), at);
                }
                changed = view.next_changed_repository(Some(&repository))?;
            }
            tracker.events = Some(EventFollower::after(view.index()));
        }
        Ok(())
    }

    /// Whether this node has recently looked up the members closest to a repository, among which the replica holders
    /// are chosen.
    fn is_placed(&self, repository: &RepositoryName) -> bool {
        let located_at =
            self.state.tracker.lock().repositories.get(repository).and_then(|tracked| tracked.located_at);
        let at = located_at.max(self.locator.registered_at(repository));
        at.is_some_and(|at| self.peers.runtime.clock.monotonic() < at + CONFIRMED_EVERY)
    }

    /// Marks a repository as exempt from replication if this node is a pure cache and has made no changes in it.
    /// Returns whether the repository is exempt.
    fn mark_if_exempt(&self, repository: &RepositoryName) -> bool {
        let Some(view) = self.peers.registry.stored().view().ok() else {
            return false;
        };
        if !self.is_pure_cache {
            return false;
        }
        if self.locator.has_own_changes(repository).unwrap_or(true) {
            return false;
        }
        let mut tracker = self.state.tracker.lock();
        let tracked = tracker.repositories.entry(repository.clone()).or_default();
        // If the repository has changed since this view, leave it unmarked: the change schedules it again.
        if tracked.changed <= view.index() {
            tracked.is_exempt = true;
            tracked.is_settled = true;
            tracked.is_handed_over = true;
        }
        true
    }

    /// Looks for the members closest to a repository, and then checks it again.
    fn locate(self: &Arc<Self>, repository: &RepositoryName) {
        let mut tracker = self.state.tracker.lock();
        let tracked = tracker.repositories.entry(repository.clone()).or_default();
        if tracked.is_locating {
            return;
        }
        tracked.is_locating = true;
        tracker.active += 1;
        let replication = self.clone();
        let repository = repository.clone();
        self.peers.spawn("find the replica holders", async move {
            replication.locator.look_up(LookupRequest::new(&repository, Some(&[]), Purpose::Register)).await;
            {
                let mut tracker = replication.state.tracker.lock();
                tracker.active -= 1;
                let tracked = tracker.schedule(&repository, Duration::ZERO);
                tracked.is_locating = false;
                tracked.located_at = Some(replication.peers.runtime.clock.monotonic());
            }
            replication.state.progress.send_replace(());
        });
    }

    /// Starts an offer to each replica holder of a repository whose confirmation is missing or outdated.
    fn replicate(self: &Arc<Self>, repository: &RepositoryName, members: &Members) {
        if !self.needs_replicas(repository) {
            self.state.tracker.lock().repositories.remove(repository);
            return;
        }
        if self.mark_if_exempt(repository) {
            return;
        }
        self.spread_if_large(repository);
        let begins_spreading = self.state.is_spread(repository) && {
            let mut tracker = self.state.tracker.lock();
            let own_parts = &mut tracker.repositories.entry(repository.clone()).or_default().own_parts;
            let is_new = own_parts.is_none();
            if is_new {
                *own_parts = Some(Parts::NONE);
            }
            is_new
        };
        if begins_spreading || !self.is_placed(repository) {
            return self.locate(repository);
        }
        let now = self.peers.runtime.clock.monotonic();
        let placement = self.locator.placement(repository, members);
        let mut tracker = self.state.tracker.lock();
        let Ok(placement) = placement else {
            tracker.schedule(repository, now + RETRY_MAX);
            return;
        };
        let tracked = tracker.repositories.entry(repository.clone()).or_default();
        let was_holder = tracked.is_holder;
        let role_before = (was_holder, tracked.is_handed_over, tracked.has_parts());
        let wanted = tracked.choose_holders(
            position(repository),
            &placement,
            members,
            self.peers.sharing.settings.copies,
        );
        if role_before != (tracked.is_holder, tracked.is_handed_over, tracked.has_parts()) {
            self.locator.note_change(repository);
        }
        // Forget the confirmations of members that get no offers any more: they may remove their replicas as surplus.
        tracked.replicas.retain(|node, replica| replica.is_active || wanted.contains_key(node));
        // Confirmations stay valid when this node becomes a holder, so no new offer would report its missing layers.
        let lacking = if was_holder { BTreeSet::new() } else { tracked.lacking_layers() };

        // Collect the offers that are due, and the time at which the next one is.
        let mut offers = Vec::new();
        let mut next_check = now + CONFIRMED_EVERY;
        for (member, parts) in wanted.iter().filter_map(|(node, parts)| Some((members.get(node)?, *parts))) {
            let replica = tracked.replicas.entry(member.node).or_default();
            let is_introduced = member.connected && member.has_description();
            let takes_requests = member.idle || is_introduced;
            if takes_requests && !replica.is_active {
                let confirmation = replica
                    .confirmation_of(parts)
                    .filter(|confirmation| confirmation.covers(member, tracked.changed));
                let due = confirmation.map_or(Duration::ZERO, Confirmation::due).max(replica.retry_at);
                if due <= now {
                    replica.is_active = true;
                    let offered_parts = tracked.own_parts.is_some().then_some(parts);
                    let earlier =
                        replica.confirmation.clone().filter(|earlier| earlier.index >= tracked.restamped);
                    offers.push((member.clone(), offered_parts, earlier));
                } else {
                    next_check = next_check.min(due);
                }
            }
        }
        tracker.schedule(repository, next_check);
        tracker.active += offers.len();
        drop(tracker);
        self.fetch_lacking(repository, &lacking);
        for (member, parts, earlier) in offers {
            let offer = self.clone().renew_confirmation(repository.clone(), member, parts, earlier);
            self.peers.spawn("offer a repository", offer);
        }
    }

    /// Offers a repository to a member, and records the confirmation or the failure in the tracker.
    async fn renew_confirmation(
        self: Arc<Self>,
        repository: RepositoryName,
        member: Member,
        parts: Option<Parts>,
        earlier: Option<Confirmation>,
    ) {
        let was_leaving = self.state.is_leaving();
        let confirmation = self.replicate_to(&member, &repository, parts, earlier).await;
        let lacking = match &confirmation {
            Ok(Confirmation { lacking_here, parts: None, .. }) => lacking_here.clone(),
            _ => BTreeSet::new(),
        };
        let now = self.peers.runtime.clock.monotonic();
        {
            let mut tracker = self.state.tracker.lock();
            tracker.active -= 1;
            let replica =
                tracker.schedule(&repository, Duration::ZERO).replicas.entry(member.node).or_default();
            *replica = match confirmation {
                // Discard the confirmation if this node began or ceased to leave during the offer. A leaving node may
                // rely only on confirmations that it requested after it stopped confirming replicas itself.
                Ok(_) if was_leaving != self.state.is_leaving() => Replica::default(),
                // The member has said that the repository is spread, which does not count as a failure.
                Err(_) if parts.is_none() && self.state.is_spread(&repository) => Replica::default(),
                Ok(confirmation) => Replica { confirmation: Some(confirmation), ..Replica::default() },
                Err(error) => {
                    tracing::debug!(%repository, member = ?member.node, %error, "replicating a repository to a member failed; retrying with back-off");
                    let wait = Backoff::new(RETRY_MIN, RETRY_MAX).delay(replica.failures);
                    Replica {
                        failures: replica.failures.saturating_add(1),
                        retry_at: now + wait,
                        is_refused: error.is_refusal(),
                        problem: Some(format!("{}: {error}", label(&member))),
                        ..Replica::default()
                    }
                }
            };
        }
        // Check the role after recording the confirmation: if this node becomes a holder later, `replicate` fetches.
        self.fetch_lacking(&repository, &lacking);
        self.state.progress.send_replace(());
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
