//! Which repositories are spread: each of their keepers has all names and manifests, but only some of the blobs.
//!
//! A node that has more of a repository than `swarm.spread_above` begins to spread it, and the others learn that from
//! its offers and receipts. A node that does not know it yet only causes surplus copies.

use std::collections::BTreeSet;

use dockless_oci::RepositoryName;
use dockless_transport::PARTS;

use crate::lock;
use crate::swarm::Running;

/// The maximum number of spread repositories on one node, whose names fit in a state file.
const SPREAD_MAX: usize = 10_000;

/// The spread repositories of a node. They stay spread when they shrink.
pub(crate) type Spread = BTreeSet<RepositoryName>;

impl Running {
    pub(crate) fn is_spread(&self, repository: &RepositoryName) -> bool {
        lock(&self.spread).contains(repository)
    }

    pub(super) fn note_spread(&self, repository: &RepositoryName) {
        let mut spread = lock(&self.spread);
        if spread.len() < SPREAD_MAX && spread.insert(repository.clone()) {
            tracing::info!(%repository, "the blobs of a large repository are spread over the members");
            self.state_changed.notify_one();
        }
    }

    /// Begins to spread a repository that has become large, unless a member of an earlier release is connected.
    pub(super) fn spread_if_large(&self, repository: &RepositoryName) {
        let settings = &self.sharing.settings;
        let usage = self.registry.snapshot().and_then(|view| Ok(view.usage(repository)?));
        let earlier = || self.discovery.select(|one| (one.connected && one.protocol < PARTS).then_some(()));
        if settings.copies > 1
            && usage.is_ok_and(|usage| usage.bytes > settings.spread_above)
            && earlier().is_empty()
        {
            self.note_spread(repository);
        }
    }
}
