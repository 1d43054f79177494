//! Gives up copies, as surplus or by leaving the swarm. Both need new proofs for the whole repository.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dockless_oci::RepositoryName;

use dockless_overlay::Purpose;
use dockless_overlay::placement::guarantors;

use super::offer::CopyError;
use super::{Copies, Replica};
use crate::lock;
use crate::lookup::Subject;
use crate::swarm::Running;

/// The limits of the time between two searches for surplus copies, which is `swarm.surplus_after` / 24.
const SURPLUS_EVERY_MIN: Duration = Duration::from_secs(5);
const SURPLUS_EVERY_MAX: Duration = Duration::from_secs(3600);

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
        let interval = (self.sharing.settings.surplus_after / 24).clamp(SURPLUS_EVERY_MIN, SURPLUS_EVERY_MAX);
        loop {
            self.runtime.clock.sleep(interval).await;
            for repository in self.shared_here().unwrap_or_default() {
                if let Err(error) = self.drop_surplus(&repository).await {
                    tracing::debug!(%repository, %error, "a surplus copy was not removed");
                }
                *lock(&self.copies.releasing) = None;
                tokio::task::yield_now().await;
            }
        }
    }

    async fn drop_surplus(&self, repository: &RepositoryName) -> Result<(), CopyError> {
        let settings = &self.sharing.settings;
        let mut members = self.present();
        members.retain(|_, member| member.is_reachable());
        let ranking = self.ranking(repository, &members)?.0.nodes;
        let keepers = guarantors(&ranking, settings.copies, &self.discovery.id());
        let Some(keepers) = keepers.filter(|_| !self.copies.is_leaving()) else { return Ok(()) };
        let mut idle = self.registry.idle_manifests(repository, settings.surplus_after)?;
        let view = self.registry.snapshot()?;
        // Nobody confirms expired manifests, so they are left to garbage collection.
        idle.retain(|digest| matches!(self.offer_of(&view, repository, digest), Ok(Some(_))));
        drop(view);
        if idle.is_empty() {
            return Ok(());
        }
        if !self.is_placed(repository) {
            // The members that this node knows may be far from the keepers.
            self.look_up(Subject::new(repository, Some(&[]), Purpose::Register)).await;
            return Ok(());
        }
        *lock(&self.copies.releasing) = Some(repository.clone());
        for keeper in keepers {
            let proof = self.prove(&self.member(keeper), repository, None).await?;
            idle.retain(|digest| !proof.incomplete.contains(digest));
        }
        let still_idle = self.registry.idle_manifests(repository, settings.surplus_after)?;
        idle.retain(|digest| still_idle.contains(digest));
        tracing::info!(%repository, manifests = idle.len(), "removed copies that other members keep");
        Ok(self.registry.drop_copies(repository, idle).await?)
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
                !tracked.is_exempt && tracked.proven(&members, tracked.changed).next().is_none()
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
