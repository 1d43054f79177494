//! The latest pulls of manifests, collected in memory until the next run of garbage collection stores them in the
//! ledger (the metadata database).

use std::collections::{BTreeMap, BTreeSet};

use dockless_oci::{Digest, RepositoryName};
use parking_lot::Mutex;

/// The maximum number of manifests that are remembered between two runs, about 10 MB. Further pulls are recorded only
/// in the use log, the node's separate file of pull times.
const PULLED_MAX: usize = 50_000;

/// Manifests that were pulled since the last run.
#[derive(Default)]
pub(crate) struct RecentPulls(Mutex<State>);

#[derive(Default)]
struct State {
    manifests: BTreeMap<RepositoryName, BTreeSet<Digest>>,
    /// The number of digests in all repositories together.
    count: usize,
}

impl RecentPulls {
    /// Records a pull.
    pub(crate) fn note(&self, repository: &RepositoryName, digest: &Digest) {
        let mut state = self.0.lock();
        let is_known = state.manifests.get(repository).is_some_and(|known| known.contains(digest));
        if !is_known && state.count < PULLED_MAX {
            state.manifests.entry(repository.clone()).or_default().insert(digest.clone());
            state.count += 1;
        }
    }

    /// Removes and returns all entries.
    pub(super) fn take(&self) -> Vec<(RepositoryName, Digest)> {
        let state = std::mem::take(&mut *self.0.lock());
        let mut pulls = Vec::new();
        for (repository, digests) in state.manifests {
            pulls.extend(digests.into_iter().map(|digest| (repository.clone(), digest)));
        }
        pulls
    }
}
