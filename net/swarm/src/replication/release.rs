//! Gives up replicas, because they are surplus or because this node leaves the swarm. In both cases, other members must
//! first confirm again that they store everything that is given up.
//!
//! The *replica holders* are the members chosen to store a repository. A *spread* repository has its blobs divided into
//! *parts* with different holders, and a *share* is a set of parts. *Names* are tags and digests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::{Digest, RepositoryName};
use dockless_overlay::Purpose;
use dockless_overlay::placement::guarantors;
use dockless_overlay::spread::Parts;
use dockless_peers::ledger::blobs_of;
use dockless_peers::{LocalReplicas as _, LookupRequest, Placement};
use dockless_runtime::Worker;

use super::Replication;
use super::state::ReplicaState;
use super::tracker::Replica;
use crate::error::{HandOverError, ReplicationError};
use crate::heartbeats::Heartbeats;

/// The minimum time between two searches for surplus replicas. The normal interval is `swarm.surplus_after` / 24.
const SURPLUS_EVERY_MIN: Duration = Duration::from_secs(5);
/// The maximum time between two searches for surplus replicas.
const SURPLUS_EVERY_MAX: Duration = Duration::from_secs(3600);

/// How long a member that is short of space keeps unused surplus replicas of a spread repository.
const CROWDED_SURPLUS_AFTER: Duration = Duration::from_secs(60);

/// The time limit for copying content to others before a member leaves.
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(600);
/// How often a leaving member checks whether the copying has finished.
const POLL_EVERY: Duration = Duration::from_millis(200);

/// The number of repositories that an error names.
const NAMED_MAX: usize = 5;

/// While this exists, the node is not a replica holder and accepts no changes.
pub(crate) struct Leaving<'a>(&'a ReplicaState);

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        self.0.leaving.store(false, Ordering::SeqCst);
        self.0.tracker.lock().schedule_all(Duration::ZERO);
    }
}

/// The members that must confirm the shares of a repository that this node does not keep.
pub(super) struct Guarantors {
    pub(super) is_spread: bool,
    /// Each part that this node does not keep, with the members that must confirm it.
    of_parts: Vec<(Parts, Vec<NodeId>)>,
    /// The members that must confirm the names and manifests, if this node keeps no share at all.
    pub(super) of_names: Option<Vec<NodeId>>,
}

impl Guarantors {
    /// What each member must confirm before this node gives up `released`.
    pub(super) fn shares_by_member(self, released: Parts) -> BTreeMap<NodeId, Parts> {
        let parts = self.of_parts.into_iter().filter(|(part, _)| released.contains(*part));
        let mut shares = BTreeMap::<_, Parts>::new();
        for (share, holders) in parts.chain(self.of_names.map(|holders| (Parts::NONE, holders))) {
            for holder in holders {
                *shares.entry(holder).or_default() |= share;
            }
        }
        shares
    }
}

impl Replication {
    pub(super) fn guarantors(&self, repository: &RepositoryName) -> Result<Guarantors, ReplicationError> {
        let mut members = self.locator.present();
        members.retain(|_, member| member.is_reachable());
        let Placement { ranking, parts, .. } = self.locator.placement(repository, &members)?;
        let mut copies = self.peers.sharing.settings.copies;
        let own = self.peers.discovery.id();
        if self.peers.is_cache() {
            // A cache's copy does not count as a replica, so the cache may give it up even if the swarm has too few
            // members. At least one member must still confirm.
            copies = copies.min(ranking.nodes.len()).max(1);
        }
        let guarantors_among = |nodes: &[NodeId]| guarantors(nodes, copies, &own).map(<[NodeId]>::to_vec);
        let of_parts: Vec<_> =
            parts.iter().filter_map(|(part, nodes)| Some((*part, guarantors_among(nodes)?))).collect();
        let of_names = guarantors_among(&ranking.nodes);
        let of_names = if of_parts.len() == parts.len() { of_names } else { None };
        Ok(Guarantors { is_spread: !parts.is_empty(), of_parts, of_names })
    }

    /// Removes replicas that are not used here and that the replica holders have, until the node leaves the swarm.
    pub(super) async fn keep_evicting_surplus(self: Arc<Self>) {
        let interval =
            (self.peers.sharing.settings.surplus_after / 24).clamp(SURPLUS_EVERY_MIN, SURPLUS_EVERY_MAX);
        let clock = &self.peers.runtime.clock;
        let mut searched_at = clock.monotonic();
        let period = interval.min(CROWDED_SURPLUS_AFTER);
        let mut worker =
            Worker::every(&self.peers.runtime, "evicting surplus replicas", period).first_after(period);
        while worker.next_round().await {
            let now = clock.monotonic();
            let is_all_due = now >= searched_at + interval;
            let result = self.search_surplus(is_all_due).await;
            if is_all_due && result.is_ok() {
                searched_at = now;
            }
            worker.record(&result);
        }
    }

    /// Searches all repositories if that is due. In between, a node that is short of space searches only the spread
    /// repositories.
    async fn search_surplus(&self, is_all_due: bool) -> Result<(), ReplicationError> {
        let sharing = &self.peers.sharing;
        let surplus_after = sharing.settings.surplus_after;
        let is_crowded = self.peers.own_status(None).is_crowded;
        let repositories = if is_all_due {
            sharing.shared_here()?
        } else {
            self.state
                .spread
                .lock()
                .iter()
                .filter(|name| is_crowded && sharing.is_shared(name))
                .cloned()
                .collect()
        };
        let mut result = Ok(());
        for repository in repositories {
            // Evict sooner from a spread repository, because clients may push more to this node than its disk holds.
            let is_urgent = is_crowded && self.state.is_spread(&repository);
            let unused_for = if is_urgent { surplus_after.min(CROWDED_SURPLUS_AFTER) } else { surplus_after };
            match self.evict_surplus(&repository, unused_for).await {
                Ok(()) => {}
                Err(error @ ReplicationError::Ledger(_)) => result = Err(error),
                Err(error) => {
                    tracing::debug!(%repository, %error, "evicting a surplus replica failed; it is kept until the next check");
                }
            }
            tokio::task::yield_now().await;
        }
        result
    }

    async fn evict_surplus(
        &self,
        repository: &RepositoryName,
        unused_for: Duration,
    ) -> Result<(), ReplicationError> {
        let guarantors = self.guarantors(repository)?;
        let keeps_everything = guarantors.of_names.is_none() && guarantors.of_parts.is_empty();
        if self.state.is_leaving() || keeps_everything {
            return Ok(());
        }
        let mut idle = self.idle_manifests(repository, unused_for)?;
        let mut blobs = BTreeSet::new();
        // The parts whose blobs are evicted while the manifests stay; `None` if whole images are evicted.
        let mut released = None;
        if guarantors.of_names.is_none() {
            blobs = self.blobs_only_of(repository, &idle)?;
            blobs.retain(|blob| guarantors.of_parts.iter().any(|(part, _)| *part == Parts::of(blob.hex())));
            let mut parts = Parts::NONE;
            for blob in &blobs {
                parts |= Parts::of(blob.hex());
            }
            released = Some(parts);
        }
        let is_spread = guarantors.is_spread;
        let wanted = guarantors.shares_by_member(released.unwrap_or(Parts::ALL));
        if idle.is_empty() || wanted.is_empty() {
            return Ok(());
        }
        if !self.is_placed(repository) {
            // Look up the replica holders first and evict in a later round, because this node may not know the right
            // members yet.
            self.locator.look_up(LookupRequest::new(repository, Some(&[]), Purpose::Register)).await;
            return Ok(());
        }
        let _releasing = self.state.begin_release(repository, released).await;
        for (holder, share) in wanted {
            let share = is_spread.then_some(share);
            let confirmation =
                self.replicate_to(&self.peers.member(&holder), repository, share, None).await?;
            idle.retain(|digest| !confirmation.incomplete.contains(digest));
        }
        // Check again, because a manifest may have been used while the holders were confirming.
        let idle = &idle & &self.idle_manifests(repository, unused_for)?;
        if released.is_none() {
            tracing::info!(%repository, manifests = idle.len(), "evicting surplus content that the replica holders have confirmed");
            return Ok(self.peers.registry.replicas().drop_copies(repository, idle).await?);
        }
        let blobs = &blobs & &self.blobs_only_of(repository, &idle)?;
        tracing::info!(%repository, blobs = blobs.len(), "evicting surplus content that the replica holders have confirmed");
        Ok(self.peers.registry.replicas().drop_blob_copies(repository, blobs).await?)
    }

    /// The manifests that were not used here for `unused_for`. No member confirms expired manifests, so those are left
    /// to garbage collection.
    fn idle_manifests(
        &self,
        repository: &RepositoryName,
        unused_for: Duration,
    ) -> Result<BTreeSet<Digest>, ReplicationError> {
        let mut idle = self.peers.registry.replicas().idle_manifests(repository, unused_for)?;
        let view = self.peers.registry.stored().view()?;
        idle.retain(|digest| matches!(self.offer_of(&view, repository, digest), Ok(Some(_))));
        Ok(idle)
    }

    /// The blobs on this node that some of `manifests` reference, and that no other manifest references.
    fn blobs_only_of(
        &self,
        repository: &RepositoryName,
        manifests: &BTreeSet<Digest>,
    ) -> Result<BTreeSet<Digest>, ReplicationError> {
        let view = self.peers.registry.stored().view()?;
        let mut blobs = BTreeSet::new();
        for manifest in manifests {
            blobs.extend(blobs_of(&view, repository, manifest)?);
        }
        let mut found = BTreeSet::new();
        for blob in blobs {
            if view.blob(repository, &blob)?.is_some()
                && view
                    .referencing(repository, &blob, manifests.len() + 1)?
                    .iter()
                    .all(|by| manifests.contains(by))
            {
                found.insert(blob);
            }
        }
        Ok(found)
    }

    /// Copies everything to the members that become the replica holders once this node is gone. Fails unless at least
    /// one of them has confirmed each repository.
    pub(crate) async fn hand_over(&self, heartbeats: &Heartbeats) -> Result<Leaving<'_>, HandOverError> {
        self.state.leaving.store(true, Ordering::SeqCst);
        let leaving = Leaving(&self.state);
        self.track_changes(true)?;
        {
            let mut tracker = self.state.tracker.lock();
            for replica in tracker.repositories.values_mut().flat_map(|tracked| tracked.replicas.values_mut())
            {
                *replica = Replica { is_active: replica.is_active, ..Replica::default() };
            }
            tracker.schedule_all(Duration::ZERO);
        }
        self.state.progress.send_replace(());
        let clock = &self.peers.runtime.clock;
        let until = clock.monotonic() + HANDED_OVER_WITHIN;
        loop {
            clock.sleep(POLL_EVERY).await;
            self.track_changes(false)?;
            if clock.monotonic() < until
                && self.state.tracker.lock().repositories.values().any(|tracked| !tracked.is_settled)
            {
                continue;
            }
            let answered = heartbeats.call(self.state.partners().into_keys().collect()).await;
            let members = self.locator.present();
            let tracker = self.state.tracker.lock();
            let unconfirmed = tracker.repositories.iter().filter(|(_, tracked)| {
                !tracked.is_exempt
                    && tracked.fewest_replicas(&members, tracked.changed, |member| {
                        answered.contains_key(&member.node)
                    }) == 0
            });
            let unconfirmed: Vec<_> = unconfirmed.collect();
            let Some((_, first)) = unconfirmed.first() else { return Ok(leaving) };
            return Err(HandOverError::Unconfirmed {
                count: unconfirmed.len(),
                examples: unconfirmed.iter().take(NAMED_MAX).map(|(name, _)| name.to_string()).collect(),
                problem: first
                    .problem()
                    .unwrap_or_else(|| "no member that could hold a replica responds".to_owned()),
            });
        }
    }
}
