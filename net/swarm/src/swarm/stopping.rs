//! Decides whether the machine of a member may be switched off, and lets other members copy its images before it stops.

use dockless_oci::RepositoryName;
use dockless_rest::nodes::{ReplicaCount, SwarmSafety};

use super::Swarm;
use crate::connection::Running;
use crate::error::SwarmError;
use crate::replication::UnderReplicated;

/// A JSON file in the swarm's state directory. It lists the repositories of which no other member had confirmed a copy
/// when the node last stopped.
pub const LEFT_BEHIND_FILE: &str = "left-behind";

/// The maximum number of repositories that are listed in a response or in `LEFT_BEHIND_FILE`.
const NAMED_MAX: usize = 100;

impl Swarm {
    /// Whether the node is a member that may have the only copy of something. An agent never does, because it only
    /// caches upstream registries.
    #[must_use]
    pub fn may_hand_over(&self) -> bool {
        !self.connection.settings.is_agent && self.connection.running().is_some()
    }

    /// Waits while other members copy what only this node has, for two minutes at most. They must be able to reach this
    /// node meanwhile.
    pub async fn hand_over(&self) {
        let Some(running) = self.connection.running() else { return };
        if !self.may_hand_over() {
            return;
        }
        if running.peers.is_only_member() {
            return;
        }
        let mut unconfirmed = match running.peers.until_stopped(running.safety.hand_over()).await {
            Some(Ok(unconfirmed)) if unconfirmed.is_empty() => {
                if let Some(partner) = running.pair.resign().await {
                    running.heartbeats.call([partner].into()).await;
                }
                return;
            }
            Some(Ok(unconfirmed)) => unconfirmed,
            Some(Err(error)) => {
                return tracing::warn!(%error, "cannot tell whether other members have all images");
            }
            None => {
                return tracing::warn!("the node reconnected, so other members may lack some of its images");
            }
        };
        let count = unconfirmed.len();
        tracing::warn!(count, first = %unconfirmed[0], "no other member has confirmed these repositories as they are here; start this node again to copy them");
        unconfirmed.truncate(NAMED_MAX);
        // Ignore a failure: the warning above is in the log.
        let _ = self.connection.state.save(LEFT_BEHIND_FILE, &(count, unconfirmed)).await;
    }

    /// Reports whether this machine may be switched off, and which content would be at risk.
    pub(crate) async fn safety(&self) -> Result<SwarmSafety, SwarmError> {
        let running = self.connection.running().ok_or(SwarmError::Alone)?;
        let census = running.safety.measure().await?;
        let sharing = &running.peers.sharing;
        let waiting = Vec::from_iter(census.relying_on_this_node());
        let is_unreplicated = |name: &RepositoryName| {
            if sharing.is_withheld_as_private(name) {
                return true;
            }
            self.connection.settings.copies == 1
                && !running.peers.is_cache()
                && running.locator.has_replica(name)
        };
        // Split the repositories that are pushed here and never copied. `unshared` has those that the configuration
        // keeps on this node.
        let (unreplicated, unshared): (Vec<_>, Vec<_>) = sharing
            .pushed_here()?
            .into_iter()
            .filter(|name| !sharing.is_shared(name) || is_unreplicated(name))
            .partition(|name| sharing.is_offered(name));
        // `lacks_accounts` is false for the last member, because no other member could hold a copy.
        let accounts = &self.connection.accounts;
        let has_only_copy =
            census.account_holders == 0 && accounts.is_shared() && accounts.store.has_own_state()?;
        let accounts_copied = !census.lacks_accounts && !has_only_copy;
        let volumes = running.volumes();
        let keeps_content = !unreplicated.is_empty() || !unshared.is_empty() || !volumes.is_empty();
        Ok(SwarmSafety {
            safe: waiting.is_empty() && accounts_copied && !keeps_content,
            waiting: waiting.len(),
            repositories: waiting.into_iter().take(NAMED_MAX).map(on_other_members).collect(),
            accounts_copied,
            unreplicated: unreplicated.len(),
            unshared: unshared.len(),
            volumes,
        })
    }
}

fn on_other_members(entry: &UnderReplicated) -> ReplicaCount {
    ReplicaCount {
        name: entry.repository.clone(),
        copies: entry.replicas.others_answering,
        problem: entry.problem.clone(),
    }
}

impl Running {
    /// Fails if this node has content that it cannot hand over, however long it waits.
    pub(crate) fn check_nothing_stays(&self) -> Result<(), SwarmError> {
        if let Some(volume) = self.peers.registry.volumes().and_then(|volumes| volumes.sizes().pop()) {
            return Err(SwarmError::KeepsVolume(volume.name));
        }
        match self.peers.sharing.unshared_here()?.pop() {
            Some(repository) => Err(SwarmError::KeepsRepository(repository)),
            None => Ok(()),
        }
    }

    /// The repository names of this node's volumes. A swarm replicates only the snapshots of a volume.
    pub(crate) fn volumes(&self) -> Vec<RepositoryName> {
        let volumes = self.peers.registry.volumes().map(|volumes| volumes.sizes()).unwrap_or_default();
        volumes.into_iter().map(|volume| volume.repository).collect()
    }
}
