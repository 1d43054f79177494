//! Registers this node's claims in the directories of other members. A claim says what the node has of a repository,
//! such as a replica or a cached copy.
//!
//! A repository's *directory* lists these claims, and is kept by the members closest to the repository's key. A *name*
//! is a tag or the digest of a manifest. An *engine* is a container engine on this machine, whose images the node
//! offers.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::{NameChange, NodeId};
use dockless_oci::{Reference, RepositoryName};
use dockless_overlay::{Claim, Findings, Neighbour, Position, Purpose};
use dockless_registry::Error;
use dockless_runtime::{Lru, Worker};
use dockless_transport::Member;
use futures_util::stream::{self, StreamExt as _};
use parking_lot::Mutex;

use super::Locator;
use super::lookup::LookupRequest;
use crate::sessions::Sessions;
use crate::wire::position;

/// How often the node checks for membership changes.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How often the node rechecks all its claims, and removes expired entries from its own directory.
const LIST_EVERY: Duration = Duration::from_secs(10);

/// The time after which a claim is repeated: a third of its validity.
const REPEATED_AFTER: Duration = Duration::from_secs(3600);

/// The number of repositories that are registered at the same time.
const AT_ONCE: usize = 8;

/// If the directory lists this many cached copies, registering another is not worth a separate lookup.
const CACHES_ENOUGH: usize = 8;

/// The maximum number of names, and of manifests, that are searched for a change made by this node. A repository with
/// more is assumed to have such a change.
const SEARCHED_MAX: usize = 20_000;

/// The number of names that are read at once.
const PAGE: usize = 1_000;

/// The number of repositories for which the result of that search is remembered.
const AUTHORED_MAX: usize = 100_000;

/// An idle replica holder is probed every `swarm.absent_after` / 2. This is the lower limit of that interval.
const PROBED_EVERY_MIN: Duration = Duration::from_secs(10);
/// The upper limit of that interval.
const PROBED_EVERY_MAX: Duration = Duration::from_secs(300);

/// The claims of this node.
pub(super) struct Claims {
    registered: Mutex<BTreeMap<RepositoryName, Registration>>,
    /// Repositories whose claims may have changed.
    changed: Mutex<BTreeSet<RepositoryName>>,
    /// The repositories that engines offered when they were last listed.
    of_engines: Mutex<BTreeSet<RepositoryName>>,
    /// For each repository, whether it has a change made by this node.
    authored: Lru<RepositoryName, bool>,
}

/// What the directory was last told.
struct Registration {
    claim: Claim,
    at: Duration,
    key: Position,
    /// The distance from `key` to the farthest member that was told. If a member within this distance changes, the
    /// claim is registered again.
    horizon: u64,
}

impl Default for Claims {
    fn default() -> Self {
        let authored = Lru::new(AUTHORED_MAX);
        Self {
            registered: Mutex::default(),
            changed: Mutex::default(),
            of_engines: Mutex::default(),
            authored,
        }
    }
}

impl Locator {
    /// Notes that this node's claim on a repository may have changed.
    pub fn note_change(&self, repository: &RepositoryName) {
        self.claims.changed.lock().insert(repository.clone());
    }

    /// Notes that a client has changed a repository on this node.
    pub fn note_own_change(&self, repository: &RepositoryName) {
        self.claims.authored.insert(repository.clone(), true);
        self.note_change(repository);
    }

    /// When a lookup with a claim last reached the members closest to a repository.
    pub fn registered_at(&self, repository: &RepositoryName) -> Option<Duration> {
        self.claims.registered.lock().get(repository).map(|registration| registration.at)
    }

    /// Whether an engine of this machine offered a repository when it was last listed.
    pub fn is_in_own_engine(&self, repository: &RepositoryName) -> bool {
        self.claims.of_engines.lock().contains(repository)
    }

    /// What this node has of a repository.
    pub fn claim(&self, repository: &RepositoryName) -> Option<Claim> {
        // Claims are ordered by strength, so `max` below picks the stronger one.
        let of_engine = self.is_in_own_engine(repository).then_some(Claim::Engine);
        let has_images = self.has_images(repository);
        if self.peers.registry.is_mirrored(repository) {
            return of_engine.max(has_images.then_some(Claim::Copy));
        }
        let role = self.replicas.role_in(repository);
        if role.is_holder && has_images {
            return Some(Claim::Replica);
        }
        if !role.is_handed_over && self.is_author(repository) {
            return Some(Claim::Original);
        }
        if has_images && role.has_parts {
            return Some(Claim::Part);
        }
        // If the swarm keeps only one copy, claim a replica, because any member with images may have taken over from a
        // member that has left.
        let is_unreplicated = self.peers.sharing.settings.copies == 1 && !self.peers.is_cache();
        let of_images = if is_unreplicated { Claim::Replica } else { Claim::Copy };
        of_engine.max(has_images.then_some(of_images))
    }

    /// Whether a client has changed a repository on this node.
    pub fn is_author(&self, repository: &RepositoryName) -> bool {
        self.claims.authored.get(repository).unwrap_or_else(|| {
            // Assume a change if the search fails.
            let found = self.has_own_changes(repository).unwrap_or(true);
            self.claims.authored.get_or_insert_with(repository, 0, || found)
        })
    }

    /// Whether this node keeps a repository as a replica holder or as its writer. A node that has only pulled from the
    /// repository, or only deleted from it, keeps no replica.
    pub fn has_replica(&self, repository: &RepositoryName) -> bool {
        match self.claim(repository) {
            Some(Claim::Replica) => self.replicas.role_in(repository).is_holder,
            Some(Claim::Original) => {
                self.replicas.role_in(repository).is_holder || self.has_images(repository)
            }
            // Each of two servers keeps everything, although it plans its role only seconds after a repository arrives.
            Some(Claim::Copy) => {
                self.peers.only_partner().is_some()
                    && self.peers.sharing.is_shared(repository)
                    && !self.peers.registry.is_mirrored(repository)
            }
            _ => false,
        }
    }

    /// Whether this node may delete an unused manifest for the whole swarm. `pusher` is the node that received the
    /// manifest's push. See [`dockless_registry::Names::may_prune`].
    pub fn may_prune(&self, repository: &RepositoryName, pusher: Option<NodeId>) -> bool {
        let is_unreplicated = self.peers.sharing.settings.copies == 1 && !self.peers.is_cache();
        if self.replicas.role_in(repository).is_holder {
            return true;
        }
        match pusher {
            Some(node) if self.own_ids().contains(&node) => true,
            // The pusher is not a known member, so this node may have taken over from it.
            Some(node) => is_unreplicated && self.peers.discovery.member(&node).is_none(),
            // The pusher is unknown, so the push may be from before this node joined.
            None => is_unreplicated && self.claim(repository) == Some(Claim::Original),
        }
    }

    /// The current id of this node, and the ids of its retired keys.
    fn own_ids(&self) -> Vec<NodeId> {
        self.peers.retired_keys.iter().map(|key| key.id()).chain([self.peers.discovery.id()]).collect()
    }

    fn has_images(&self, repository: &RepositoryName) -> bool {
        let usage = self.peers.registry.stored().view().and_then(|view| Ok(view.usage(repository)?));
        usage.is_ok_and(|usage| usage.manifests > 0)
    }

    /// Whether a tag or manifest of a repository was last changed on this node.
    pub fn has_own_changes(&self, repository: &RepositoryName) -> Result<bool, Error> {
        let own_ids = self.own_ids();
        let is_own = |change: &NameChange| own_ids.contains(&change.stamp.node);
        let view = self.peers.registry.stored().view()?;
        // Read the changes and the manifests side by side, one page of each in turn.
        let mut last_name = None;
        let mut last_digest = None;
        let mut has_more_names = true;
        let mut has_more_manifests = true;
        for _ in 0..SEARCHED_MAX / PAGE {
            if has_more_names {
                let (changes, next) = view.changes(repository, last_name.as_ref(), PAGE)?;
                if changes.iter().any(is_own) {
                    return Ok(true);
                }
                has_more_names = next.is_some();
                last_name = next;
            }
            if has_more_manifests {
                let digests = view.manifests(repository, last_digest.as_ref(), PAGE)?;
                has_more_manifests = !digests.is_empty();
                last_digest = digests.last().cloned();
                for digest in digests {
                    if view.change(repository, &Reference::Digest(digest))?.as_ref().is_some_and(is_own) {
                        return Ok(true);
                    }
                }
            }
            if !has_more_names && !has_more_manifests {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Records that a lookup has registered a claim in the directory. `None` means that the claim was withdrawn.
    pub(super) fn note_registration(
        &self,
        repository: &RepositoryName,
        claim: Option<Claim>,
        found: &Findings,
        at: Duration,
    ) {
        let has_enough_caches =
            found.holders.values().filter(|claim| **claim == Claim::Copy).count() >= CACHES_ENOUGH;
        let mut registered = self.claims.registered.lock();
        match claim {
            Some(claim) => {
                // With a horizon of 0, a surplus cached copy is not registered again when members change.
                let horizon = if has_enough_caches && claim == Claim::Copy {
                    0
                } else {
                    found.horizon.unwrap_or(u64::MAX)
                };
                registered.insert(
                    repository.clone(),
                    Registration { claim, at, key: position(repository), horizon },
                );
            }
            None => {
                registered.remove(repository);
            }
        }
    }

    /// Registers new and changed claims, and those whose directory members have changed, until the node leaves the
    /// swarm.
    pub async fn keep_claims(self: Arc<Self>) {
        let clock = &self.peers.runtime.clock;
        let mut sessions = Sessions::default();
        let mut listed_at = None;
        let mut worker = Worker::every(&self.peers.runtime, "registering repositories", CHECK_EVERY);
        while worker.next_round().await {
            let now = clock.monotonic();
            let begun_ms = clock.unix_ms();
            let changed_members = sessions
                .changed(self.peers.discovery.members().iter().filter(|member| member.is_reachable()));
            let mut changed = std::mem::take(&mut *self.claims.changed.lock());
            if listed_at.is_none_or(|at| at + LIST_EVERY <= now) {
                listed_at = Some(now);
                let before = self.claims.of_engines.lock().clone();
                let of_engines = self.peers.engine_repositories(before).await;
                changed.extend(self.peers.sharing.shared_here().unwrap_or_default());
                changed.extend(of_engines.clone());
                changed.extend(self.claims.registered.lock().keys().cloned());
                *self.claims.of_engines.lock() = of_engines;
            }

            // A claim is due if a member of its directory has changed, or if the claim is new, changed or old.
            let mut due = BTreeSet::new();
            if !changed_members.is_empty() {
                for (repository, known) in self.claims.registered.lock().iter() {
                    if changed_members
                        .iter()
                        .any(|(_, position)| known.key.distance(*position) <= known.horizon)
                    {
                        due.insert(repository.clone());
                    }
                }
            }
            for repository in changed {
                if self.needs_registration(&repository, now) {
                    due.insert(repository);
                }
                tokio::task::consume_budget().await;
            }

            let locator = &*self;
            let register = |repository: RepositoryName| async move {
                locator.look_up(LookupRequest::new(&repository, Some(&[]), Purpose::Register)).await;
            };
            stream::iter(due).for_each_concurrent(AT_ONCE, register).await;
            if !sessions.is_empty() {
                self.peers.statuses.note_registered(begun_ms);
            }
        }
    }

    fn needs_registration(&self, repository: &RepositoryName, now: Duration) -> bool {
        // Test with a member that has the widest access: if it may not read the repository, no member may.
        let mut privileged = Member::new(self.peers.discovery.id());
        privileged.accounts = true;
        privileged.shares_accounts = true;
        if !self.peers.sharing.may_read(Some(&privileged), repository) {
            self.claims.registered.lock().remove(repository);
            return false;
        }
        let claim = self.claim(repository);
        match self.claims.registered.lock().get(repository) {
            Some(known) => Some(known.claim) != claim || known.at + REPEATED_AFTER <= now,
            None => claim.is_some() && (claim > Some(Claim::Copy) || !self.is_hot(repository)),
        }
    }

    /// Keeps the directory of this node and its status current, until it leaves the swarm.
    pub async fn keep_directory(self: Arc<Self>) {
        let clock = &self.peers.runtime.clock;
        let mut before = self.neighbours();
        let mut swept_at = clock.monotonic();
        let mut worker = Worker::every(&self.peers.runtime, "keeping the directory", CHECK_EVERY);
        while worker.next_round().await {
            self.forget_silence();
            self.peers.update_status();
            let after = self.neighbours();
            let now = clock.monotonic();
            if before != after && !self.peers.is_cache() {
                self.hand_over_claims(&before, &after);
            }
            if swept_at + LIST_EVERY <= now {
                swept_at = now;
                self.directory.lock().sweep(now);
                self.watch_replica_holders(&after);
            }
            before = after;
        }
    }

    /// Clears the "silent" (not answering) mark of members that get no heartbeats, because no heartbeat reply would
    /// clear the mark.
    fn forget_silence(&self) {
        for node in self.peers.statuses.silent() {
            let member = self.peers.member(&node);
            if !member.connected || !member.has_description() {
                self.peers.statuses.note_heard(&node);
            }
        }
    }

    /// Keeps the members that this node relies on in the routing table. Also requests regular probes of the members
    /// whose loss this node must notice.
    fn watch_replica_holders(&self, neighbours: &[Neighbour]) {
        let every = (self.peers.sharing.settings.absent_after / 2).clamp(PROBED_EVERY_MIN, PROBED_EVERY_MAX);
        let mut watched: HashMap<NodeId, Option<Duration>> = self
            .replicas
            .partners()
            .into_iter()
            .map(|(node, is_probed)| (node, is_probed.then_some(every)))
            .collect();
        if !self.peers.is_cache() {
            watched.extend(self.directory.lock().replica_holders(neighbours).map(|node| (node, Some(every))));
        }
        self.peers.discovery.watch(watched);
    }
}
