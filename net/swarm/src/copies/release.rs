//! Gives up copies, as surplus or by leaving the swarm. Both need new proofs for all that is given up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dockless_oci::{Digest, RepositoryName};
use dockless_overlay::Purpose;
use dockless_overlay::placement::guarantors;
use dockless_overlay::spread::Parts;

use super::offer::{CopyError, blobs_of};
use super::{Copies, Placement, Replica};
use crate::lock;
use crate::lookup::Subject;
use crate::swarm::Running;

/// The limits of the time between two searches for surplus copies, which is `swarm.surplus_after` / 24.
const SURPLUS_EVERY_MIN: Duration = Duration::from_secs(5);
const SURPLUS_EVERY_MAX: Duration = Duration::from_secs(3600);

/// How long a member that is short of space keeps unused surplus copies of a spread repository.
const CROWDED_SURPLUS_AFTER: Duration = Duration::from_secs(60);

/// The time limit for copying content to others before a member leaves, and the polling interval meanwhile.
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(600);
const POLL_EVERY: Duration = Duration::from_millis(200);

/// The number of repositories that an error names.
const NAMED_MAX: usize = 5;

/// While this exists, the node is no keeper and accepts no changes.
pub(crate) struct Leaving<'a>(&'a Copies);

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        self.0.leaving.store(false, Ordering::SeqCst);
        lock(&self.0.tracker).schedule_all(Duration::ZERO);
    }
}

impl Running {
    /// Removes copies that are not used here and that the keepers have, until the node leaves the swarm.
    pub(crate) async fn keep_dropping_surplus(self: Arc<Self>) {
        let surplus_after = self.sharing.settings.surplus_after;
        let interval = (surplus_after / 24).clamp(SURPLUS_EVERY_MIN, SURPLUS_EVERY_MAX);
        let (clock, mut searched_at) = (&self.runtime.clock, self.runtime.clock.monotonic());
        loop {
            clock.sleep(interval.min(CROWDED_SURPLUS_AFTER)).await;
            let is_crowded = self.standing(None).is_crowded;
            let repositories = if clock.monotonic() >= searched_at + interval {
                searched_at = clock.monotonic();
                self.shared_here().unwrap_or_default()
            } else {
                lock(&self.spread)
                    .iter()
                    .filter(|name| is_crowded && self.sharing.is_shared(name))
                    .cloned()
                    .collect()
            };
            for repository in repositories {
                // The writer of a spread repository may be sent more than its disk holds.
                let is_urgent = is_crowded && self.is_spread(&repository);
                let unused_for =
                    if is_urgent { surplus_after.min(CROWDED_SURPLUS_AFTER) } else { surplus_after };
                if let Err(error) = self.drop_surplus(&repository, unused_for).await {
                    tracing::debug!(%repository, %error, "a surplus copy was not removed");
                }
                *lock(&self.copies.releasing) = None;
                tokio::task::yield_now().await;
            }
        }
    }

    async fn drop_surplus(&self, repository: &RepositoryName, unused_for: Duration) -> Result<(), CopyError> {
        let mut members = self.present();
        members.retain(|_, member| member.is_reachable());
        let Placement { ranking, parts, .. } = self.placement(repository, &members)?;
        let (copies, own) = (self.sharing.settings.copies, self.discovery.id());
        // The members that must confirm each share that this node does not keep.
        let mut shares: Vec<_> = parts
            .iter()
            .filter_map(|(part, nodes)| Some((*part, guarantors(nodes, copies, &own)?)))
            .collect();
        let keepers = guarantors(&ranking.nodes, copies, &own).filter(|_| shares.len() == parts.len());
        if self.copies.is_leaving() || keepers.is_none() && shares.is_empty() {
            return Ok(());
        }
        let mut idle = self.idle_manifests(repository, unused_for)?;
        let (mut blobs, mut released) = (BTreeSet::new(), None);
        if let Some(keepers) = keepers {
            shares.push((Parts::NONE, keepers));
        } else {
            blobs = self.blobs_only_of(repository, &idle)?;
            blobs.retain(|blob| shares.iter().any(|(part, _)| *part == Parts::of(blob.hex())));
            let parts = released.insert(Parts::NONE);
            blobs.iter().for_each(|blob| *parts |= Parts::of(blob.hex()));
            shares.retain(|(part, _)| parts.contains(*part));
        }
        if idle.is_empty() || shares.is_empty() {
            return Ok(());
        }
        if !self.is_placed(repository) {
            // The members that this node knows may be far from the keepers.
            self.look_up(Subject::new(repository, Some(&[]), Purpose::Register)).await;
            return Ok(());
        }
        let mut wanted = BTreeMap::<_, Parts>::new();
        for (share, keepers) in shares {
            keepers.iter().for_each(|keeper| *wanted.entry(keeper).or_default() |= share);
        }
        *lock(&self.copies.releasing) = Some((repository.clone(), released));
        for (keeper, share) in wanted {
            let share = (!parts.is_empty()).then_some(share);
            let proof = self.prove(&self.member(keeper), repository, share, None).await?;
            idle.retain(|digest| !proof.incomplete.contains(digest));
        }
        let idle = &idle & &self.idle_manifests(repository, unused_for)?;
        if released.is_none() {
            tracing::info!(%repository, manifests = idle.len(), "removed copies that other members keep");
            return Ok(self.registry.drop_copies(repository, idle).await?);
        }
        let blobs = &blobs & &self.blobs_only_of(repository, &idle)?;
        tracing::info!(%repository, blobs = blobs.len(), "removed copies that other members keep");
        Ok(self.registry.drop_blob_copies(repository, blobs).await?)
    }

    /// The manifests that were not used here for a time. Nobody confirms expired ones, so they are left to garbage
    /// collection.
    fn idle_manifests(
        &self,
        repository: &RepositoryName,
        unused_for: Duration,
    ) -> Result<BTreeSet<Digest>, CopyError> {
        let mut idle = self.registry.idle_manifests(repository, unused_for)?;
        let view = self.registry.snapshot()?;
        idle.retain(|digest| matches!(self.offer_of(&view, repository, digest), Ok(Some(_))));
        Ok(idle)
    }

    /// The blobs on this node that some of `manifests` reference, and no others.
    fn blobs_only_of(
        &self,
        repository: &RepositoryName,
        manifests: &BTreeSet<Digest>,
    ) -> Result<BTreeSet<Digest>, CopyError> {
        let (view, mut blobs) = (self.registry.snapshot()?, BTreeSet::new());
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

    /// Copies everything to the members that are keepers without this node. Fails unless at least one of them has
    /// confirmed each repository.
    pub(crate) async fn hand_over(&self) -> Result<Leaving<'_>, String> {
        self.copies.leaving.store(true, Ordering::SeqCst);
        let leaving = Leaving(&self.copies);
        self.track_changes(true).map_err(|error| error.to_string())?;
        {
            let mut tracker = lock(&self.copies.tracker);
            for replica in tracker.repositories.values_mut().flat_map(|tracked| tracked.replicas.values_mut())
            {
                *replica = Replica { is_active: replica.is_active, ..Replica::default() };
            }
            tracker.schedule_all(Duration::ZERO);
        }
        self.copies.progress.send_replace(());
        let clock = &self.runtime.clock;
        let until = clock.monotonic() + HANDED_OVER_WITHIN;
        loop {
            clock.sleep(POLL_EVERY).await;
            self.track_changes(false).map_err(|error| error.to_string())?;
            let members = self.present();
            let tracker = lock(&self.copies.tracker);
            if clock.monotonic() < until && tracker.repositories.values().any(|tracked| !tracked.is_settled) {
                continue;
            }
            let unproven = tracker.repositories.iter().filter(|(_, tracked)| {
                !tracked.is_exempt && tracked.fewest_copies(&members, tracked.changed, |_| true) == 0
            });
            let unproven: Vec<_> = unproven.collect();
            let Some((_, first)) = unproven.first() else { return Ok(leaving) };
            let names: Vec<_> = unproven.iter().take(NAMED_MAX).map(|(name, _)| name.as_str()).collect();
            return Err(format!(
                "{} repositories have no confirmed copy on another member, for instance {} ({})",
                unproven.len(),
                names.join(", "),
                first.problem().unwrap_or_else(|| "no member that could keep them answers".to_owned())
            ));
        }
    }
}
