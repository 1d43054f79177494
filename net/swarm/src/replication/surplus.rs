//! Tells the registry which of its content is a cache of the swarm, and gets the confirmations for evicting it.

use std::collections::BTreeSet;
use std::time::Duration;

use dockless_oci::{Digest, RepositoryName};
use dockless_overlay::Purpose;
use dockless_overlay::spread::Parts;
use dockless_peers::{LocalReplicas as _, LookupRequest};
use dockless_registry::ReplicaHolders;
use dockless_runtime::{BoxFuture, async_trait, timeout};
use futures_util::future::try_join_all;

use super::Replication;
use super::release::Guarantors;
use crate::error::ReplicationError;

/// How long a writer waits for the replica holders.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(5);

/// After they have not answered in time, nothing is evicted for this long, or each pull would wait again.
const RETRY_AFTER: Duration = Duration::from_secs(20);

impl Replication {
    /// The members that must confirm a repository before this node gives it up; `None` if it is a replica holder.
    fn guarantors_of_all(&self, repository: &RepositoryName) -> Option<Guarantors> {
        if self.state.is_leaving() || !self.peers.sharing.is_shared(repository) {
            return None;
        }
        self.guarantors(repository).ok().filter(|guarantors| guarantors.of_names.is_some())
    }

    /// Whether the replica holders have these manifests with their blobs now.
    async fn confirm(
        &self,
        repository: &RepositoryName,
        manifests: &BTreeSet<Digest>,
    ) -> Result<bool, ReplicationError> {
        if !self.is_placed(repository) {
            // The members that this node knows may be far from the replica holders.
            self.locator.look_up(LookupRequest::new(repository, Some(&[]), Purpose::Register)).await;
        }
        let Some(guarantors) = self.guarantors_of_all(repository) else { return Ok(false) };
        let view = self.peers.registry.stored().view()?;
        // Nobody confirms expired manifests.
        if !manifests.iter().all(|digest| matches!(self.offer_of(&view, repository, digest), Ok(Some(_)))) {
            return Ok(false);
        }
        drop(view);
        let is_spread = guarantors.is_spread;
        let mut confirming = Vec::new();
        for (holder, share) in guarantors.shares_by_member(Parts::ALL) {
            let member = self.peers.member(&holder);
            let share = is_spread.then_some(share);
            confirming.push(async move { self.replicate_to(&member, repository, share, None).await });
        }
        let confirmations = try_join_all(confirming).await?;
        Ok(confirmations.iter().all(|confirmation| confirmation.incomplete.is_disjoint(manifests)))
    }
}

#[async_trait]
impl ReplicaHolders for Replication {
    fn is_cache(&self) -> bool {
        self.peers.is_cache()
    }

    fn is_surplus(&self, repository: &RepositoryName) -> bool {
        self.guarantors_of_all(repository).is_some()
    }

    async fn release(
        &self,
        repository: &RepositoryName,
        manifests: &BTreeSet<Digest>,
        remove: BoxFuture<'_, ()>,
    ) {
        let clock = &*self.peers.runtime.clock;
        if clock.monotonic() < *self.state.unconfirmed_until.lock() {
            return;
        }
        let confirming = async {
            let releasing = self.state.begin_release(repository, None).await;
            (self.confirm(repository, manifests).await, releasing)
        };
        match timeout(clock, CONFIRMED_WITHIN, Box::pin(confirming)).await {
            Ok((Ok(true), _releasing)) => remove.await,
            Ok((Ok(false), _)) => {}
            Ok((Err(error), _)) => {
                tracing::debug!(%repository, %error, "the replica holders did not confirm a cached image; it is kept");
            }
            Err(_) => {
                tracing::info!(%repository, "the replica holders did not confirm a cached image in time; it is kept");
                *self.state.unconfirmed_until.lock() = clock.monotonic() + RETRY_AFTER;
            }
        }
    }
}
