//! Tells the registry which repositories are surplus, so that it may evict their images.
//!
//! A repository is surplus on a node that only caches it. Before the node evicts an image, the replica holders (the
//! members that must store the repository) have to confirm that they have the image.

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

/// How long an eviction waits for the confirmations of the replica holders.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(5);

/// If the replica holders do not answer in time, nothing is evicted for this long. Otherwise each pull would wait for
/// them again.
const RETRY_AFTER: Duration = Duration::from_secs(20);

impl Replication {
    /// The members that must confirm a repository before this node gives it up. Returns `None` if this node must keep
    /// any of it, for example as a replica holder.
    fn guarantors_of_all(&self, repository: &RepositoryName) -> Option<Guarantors> {
        if self.state.is_leaving() || !self.peers.sharing.is_shared(repository) {
            return None;
        }
        // `of_names` is set only if this node has to keep no part of the repository.
        self.guarantors(repository).ok().filter(|guarantors| guarantors.of_names.is_some())
    }

    /// Whether the replica holders have these manifests with their blobs now.
    async fn confirm(
        &self,
        repository: &RepositoryName,
        manifests: &BTreeSet<Digest>,
    ) -> Result<bool, ReplicationError> {
        if !self.is_placed(repository) {
            // Look up the members that are closest to the repository, because this node may not know its replica
            // holders yet.
            self.locator.look_up(LookupRequest::new(repository, Some(&[]), Purpose::Register)).await;
        }
        let Some(guarantors) = self.guarantors_of_all(repository) else { return Ok(false) };
        let view = self.peers.registry.stored().view()?;
        // Give up if a manifest has expired or is missing here, because no member would confirm it.
        if !manifests.iter().all(|digest| matches!(self.offer_of(&view, repository, digest), Ok(Some(_)))) {
            return Ok(false);
        }
        drop(view);
        // The blobs of a spread repository are divided among several members. Each member confirms only its share.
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
