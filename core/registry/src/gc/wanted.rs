//! Content that unfinished pushes rely on: blobs and manifests for which the registry told a client that they exist.

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use dockless_oci::{Digest, RepositoryName};

/// The maximum number of entries, about 20 MB. If there are more, everything is protected for a while.
const WANTED_MAX: usize = 100_000;

/// When pushes last asked for which content.
#[derive(Default)]
pub(crate) struct Wanted(Mutex<State>);

#[derive(Default)]
struct State {
    /// Milliseconds since 1970.
    at: HashMap<RepositoryName, HashMap<Digest, u64>>,
    count: usize,
    /// Until this time, everything counts as asked for.
    all_ms: u64,
    removing: HashSet<(RepositoryName, Digest)>,
}

impl Wanted {
    /// Notes that a push relies on this; false if it is being removed.
    pub(super) fn want(&self, repository: &RepositoryName, digest: &Digest, now_ms: u64) -> bool {
        let mut state = self.state();
        if !state.removing.is_empty() && state.removing.contains(&(repository.clone(), digest.clone())) {
            return false;
        }
        if state.count >= WANTED_MAX {
            state.at.clear();
            (state.count, state.all_ms) = (0, now_ms);
        }
        let before = state.at.entry(repository.clone()).or_default().insert(digest.clone(), now_ms);
        state.count += usize::from(before.is_none());
        true
    }

    /// Notes that it does not exist after all.
    pub(super) fn forget(&self, repository: &RepositoryName, digest: &Digest) {
        let mut state = self.state();
        let Some(of_repository) = state.at.get_mut(repository) else { return };
        let removed = of_repository.remove(digest).is_some();
        if of_repository.is_empty() {
            state.at.remove(repository);
        }
        state.count -= usize::from(removed);
    }

    /// Notes that a manifest with these references was pushed. If the same push asked for other content too, it is not
    /// finished, and everything stays protected.
    pub(crate) fn used(&self, repository: &RepositoryName, used: &[Digest], manifest: &Digest) {
        let mut state = self.state();
        let Some(of_repository) = state.at.get(repository) else { return };
        if of_repository.keys().all(|wanted| wanted == manifest || used.contains(wanted)) {
            let count = of_repository.len();
            state.at.remove(repository);
            state.count -= count;
        }
    }

    /// Extends the protection of everything that a push asked for since `since_ms`.
    pub(super) fn renew(&self, repository: &RepositoryName, since_ms: u64, now_ms: u64) {
        if let Some(of_repository) = self.state().at.get_mut(repository) {
            of_repository.values_mut().filter(|at| **at >= since_ms).for_each(|at| *at = now_ms);
        }
    }

    /// When a push last asked for this, in milliseconds since 1970.
    pub(crate) fn last(&self, repository: &RepositoryName, digest: &Digest) -> u64 {
        self.state().last(repository, digest)
    }

    /// Begins to remove something, unless a push asked for it after `until_ms`. From now on pushes are told that it
    /// does not exist.
    pub(super) fn begin_removal(&self, repository: &RepositoryName, digest: &Digest, until_ms: u64) -> bool {
        let mut state = self.state();
        let free = state.last(repository, digest) <= until_ms;
        if free {
            state.removing.insert((repository.clone(), digest.clone()));
        }
        free
    }

    /// Notes that it was removed, or is used after all.
    pub(super) fn end_removal(&self, repository: &RepositoryName, digest: &Digest) {
        self.state().removing.remove(&(repository.clone(), digest.clone()));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // After a panic, at most the count is wrong.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn last(&self, repository: &RepositoryName, digest: &Digest) -> u64 {
        let at = self.at.get(repository).and_then(|wanted| wanted.get(digest)).copied().unwrap_or(0);
        at.max(self.all_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> RepositoryName {
        RepositoryName::parse(text).unwrap()
    }

    #[test]
    fn a_push_ends_when_a_manifest_uses_all_its_blobs() {
        let (wanted, a) = (Wanted::default(), name("a"));
        let [x, y, m] = [b"x", b"y", b"m"].map(|bytes| Digest::sha256(bytes));
        assert!(wanted.want(&a, &x, 10) && wanted.want(&a, &y, 20));
        wanted.used(&a, std::slice::from_ref(&x), &m);
        assert_eq!((wanted.last(&a, &x), wanted.last(&a, &y)), (10, 20), "another push wants y");
        wanted.used(&a, &[x.clone(), y.clone()], &m);
        assert_eq!((wanted.last(&a, &x), wanted.state().count), (0, 0));
    }

    #[test]
    fn content_is_either_promised_to_a_push_or_removed() {
        let (wanted, a, x) = (Wanted::default(), name("a"), Digest::sha256(b"x"));
        assert!(wanted.want(&a, &x, 10));
        assert!(!wanted.begin_removal(&a, &x, 9));
        assert!(wanted.begin_removal(&a, &x, 10));
        assert!(!wanted.want(&a, &x, 11) && wanted.want(&name("b"), &x, 11));
        wanted.end_removal(&a, &x);
        assert!(wanted.want(&a, &x, 12));
        wanted.forget(&a, &x);
        assert_eq!((wanted.last(&a, &x), wanted.state().count), (0, 1));
    }

    #[test]
    fn the_memory_is_bounded() {
        let (wanted, a) = (Wanted::default(), name("a"));
        for number in 0..=WANTED_MAX as u64 {
            assert!(wanted.want(&a, &Digest::sha256(&number.to_le_bytes()), number + 1));
        }
        assert_eq!(wanted.state().count, 1);
        assert_eq!(wanted.last(&a, &Digest::sha256(b"any")), WANTED_MAX as u64 + 1, "as if all were wanted");
    }
}
