//! The latest pulls of manifests, collected in memory until the next run stores them in the ledger.

use std::collections::{BTreeMap, BTreeSet};

use dockless_oci::{Digest, RepositoryName};
use parking_lot::Mutex;

/// The maximum number of manifests between two runs, about 10 MB. Further pulls are recorded only in the use log.
const PULLED_MAX: usize = 50_000;

/// Manifests that were pulled since the last run.
#[derive(Default)]
pub(crate) struct RecentPulls(Mutex<State>);

#[derive(Default)]
struct State {
    manifests: BTreeMap<RepositoryName, BTreeSet<Digest>>,
    count: usize,
}

impl RecentPulls {
    /// Records a pull.
    pub(crate) fn note(&self, repository: &RepositoryName, digest: &Digest) {
        let mut state = self.0.lock();
        let known = state.manifests.get(repository).is_some_and(|known| known.contains(digest));
        if !known && state.count < PULLED_MAX {
            state.manifests.entry(repository.clone()).or_default().insert(digest.clone());
            state.count += 1;
        }
    }

    /// Removes and returns all entries.
    pub(super) fn take(&self) -> Vec<(RepositoryName, Digest)> {
        let state = std::mem::take(&mut *self.0.lock());
        let of_one = |(repository, digests): (RepositoryName, BTreeSet<Digest>)| {
            digests.into_iter().map(move |digest| (repository.clone(), digest))
        };
        state.manifests.into_iter().flat_map(of_one).collect()
    }
}
