//! Decides which repositories are spread. Each replica holder (a member chosen to store the repository) of a spread
//! repository has all its tags and manifests, but only some of its blobs.
//!
//! A node begins to spread a repository once it stores more than `swarm.spread_above` bytes of it. The other nodes
//! learn of this from its replication requests and responses. A node that has not learned of it yet does no harm, apart
//! from creating surplus replicas.

use std::collections::BTreeSet;

use dockless_oci::RepositoryName;

use super::Replication;

/// The maximum number of spread repositories on one node, chosen so that their names fit in a state file.
const SPREAD_MAX: usize = 10_000;

/// The spread repositories of a node. They stay spread when they shrink.
pub(super) type Spread = BTreeSet<RepositoryName>;

impl Replication {
    pub(super) fn note_spread(&self, repository: &RepositoryName) {
        let mut spread = self.state.spread.lock();
        if spread.len() < SPREAD_MAX && spread.insert(repository.clone()) {
            tracing::info!(%repository, "a repository exceeds `swarm.spread_above`; its blobs are spread over more members");
            self.state_changed.notify_one();
        }
    }

    /// Begins to spread a repository that has become large.
    pub(super) fn spread_if_large(&self, repository: &RepositoryName) {
        let settings = &self.peers.sharing.settings;
        let usage = self.peers.registry.stored().view().and_then(|view| Ok(view.usage(repository)?));
        if settings.copies > 1 && usage.is_ok_and(|usage| usage.bytes > settings.spread_above) {
            self.note_spread(repository);
        }
    }
}
