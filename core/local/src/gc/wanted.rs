//! Content that unfinished pushes rely on: blobs and manifests for which the registry told a client that they exist.
//!
//! The registry keeps one entry for each such blob or manifest, with the time of the last request. Garbage collection
//! does not remove content that has a recent entry.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::ops::RangeInclusive;

use dockless_oci::{Digest, RepositoryName};
use parking_lot::Mutex;

/// The maximum number of entries, about 20 MB. Beyond it, the older half is dropped, and all content counts as
/// requested at the time of the newest dropped entry.
const WANTED_MAX: usize = 500_000;

/// The number of sets in `State::released`. Another cluster member asks before it removes a batch of content, and each
/// member removes only one batch at a time.
const RELEASED_MAX: usize = 32;

/// The hashes of a repository and of a digest.
type Key = (u64, u64);

/// When pushes last asked for which content. Times are milliseconds since 1970.
#[derive(Default)]
pub struct Wanted(Mutex<State>);

#[derive(Default)]
struct State {
    asked_ms: BTreeMap<Key, u64>,
    /// The time of the newest entry that was dropped.
    dropped_ms: u64,
    /// When a push last extended the protection of a repository's dropped entries, by the hash of the repository.
    renewed_ms: HashMap<u64, u64>,
    /// The content that this node is removing now.
    removing: HashSet<Key>,
    /// The content that other members were recently allowed to remove: one set for each request, the newest first.
    released: VecDeque<HashSet<Key>>,
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn key(repository: &RepositoryName, digest: &Digest) -> Key {
    (hash(repository), hash(digest))
}

fn keys_of(repository: &RepositoryName) -> RangeInclusive<Key> {
    let repository = hash(repository);
    (repository, 0)..=(repository, u64::MAX)
}

impl Wanted {
    /// Notes that a push relies on this content; false if the content is being removed.
    pub(super) fn want(&self, repository: &RepositoryName, digest: &Digest, now_ms: u64) -> bool {
        let key = key(repository, digest);
        let mut state = self.0.lock();
        if state.removing.contains(&key) {
            return false;
        }
        if state.asked_ms.len() >= WANTED_MAX {
            state.drop_older_half();
        }
        state.asked_ms.insert(key, now_ms);
        true
    }

    /// Removes the entry of content that does not exist after all.
    pub(super) fn forget(&self, repository: &RepositoryName, digest: &Digest) {
        self.0.lock().asked_ms.remove(&key(repository, digest));
    }

    /// Notes that `manifest` was pushed with the references `used`, and removes their entries. If the repository has
    /// entries for other content too, the push is not finished, and everything stays protected.
    pub fn used(&self, repository: &RepositoryName, used: &[Digest], manifest: &Digest) {
        let keys = keys_of(repository);
        if self.0.lock().asked_ms.range(keys.clone()).next().is_none() {
            return;
        }
        let (repository_hash, _) = *keys.start();
        let digests = used.iter().chain([manifest]);
        let used: HashSet<Key> = digests.map(|digest| (repository_hash, hash(digest))).collect();
        let mut state = self.0.lock();
        if state.asked_ms.range(keys).all(|(key, _)| used.contains(key)) {
            for key in &used {
                state.asked_ms.remove(key);
            }
        }
    }

    /// Extends the protection of everything that a push asked for since `since_ms`.
    pub(super) fn renew(&self, repository: &RepositoryName, since_ms: u64, now_ms: u64) {
        let mut state = self.0.lock();
        for (_, at_ms) in
            state.asked_ms.range_mut(keys_of(repository)).filter(|(_, at_ms)| **at_ms >= since_ms)
        {
            *at_ms = now_ms;
        }
        // `max(1)`, because the time 0 means that no entry was dropped.
        if state.last_dropped_ms(hash(repository)) >= since_ms.max(1) {
            state.renewed_ms.insert(hash(repository), now_ms);
        }
    }

    /// The latest time at which a push may have asked for this content, counting dropped entries; 0 if none has asked.
    pub fn last(&self, repository: &RepositoryName, digest: &Digest) -> u64 {
        self.0.lock().last(key(repository, digest))
    }

    /// Begins to remove content, unless a push asked for it after `until_ms`. Returns whether the removal has begun.
    /// During the removal, pushes are told that the content does not exist.
    ///
    /// Dropped entries count only if they are newer than `paused_ms`. A push without a request since that time is
    /// considered over. Dropped entries protect all content, so a busy registry would never remove anything if they
    /// counted for the whole grace period.
    pub(super) fn begin_removal(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        until_ms: u64,
        paused_ms: u64,
    ) -> bool {
        let key = key(repository, digest);
        let mut state = self.0.lock();
        let (repository_hash, _) = key;
        let was_asked_for = state.asked_ms.get(&key).is_some_and(|at_ms| *at_ms > until_ms);
        let is_free = !was_asked_for && state.last_dropped_ms(repository_hash) <= paused_ms;
        if is_free {
            state.removing.insert(key);
        }
        is_free
    }

    /// Reduces `content` to the items that `is_wanted` accepts, and records that another member may remove the rest.
    /// `is_wanted` gets the time at which a push last asked for the item.
    pub(super) fn keep_or_release(
        &self,
        content: &mut Vec<(RepositoryName, Digest)>,
        is_wanted: impl Fn(&RepositoryName, u64) -> bool,
    ) {
        let mut state = self.0.lock();
        let mut released = HashSet::new();
        content.retain(|(repository, digest)| {
            let key = key(repository, digest);
            let is_kept = is_wanted(repository, state.last(key));
            if !is_kept {
                released.insert(key);
            }
            is_kept
        });
        state.released.truncate(RELEASED_MAX - 1);
        state.released.push_front(released);
    }

    /// Whether another member may be removing this content.
    pub(super) fn is_released(&self, repository: &RepositoryName, digest: &Digest) -> bool {
        let key = key(repository, digest);
        self.0.lock().released.iter().any(|keys| keys.contains(&key))
    }

    /// Ends a removal: the content is gone, or is in use after all.
    pub(super) fn end_removal(&self, repository: &RepositoryName, digest: &Digest) {
        self.0.lock().removing.remove(&key(repository, digest));
    }
}

impl State {
    fn last(&self, key: Key) -> u64 {
        let (repository_hash, _) = key;
        self.asked_ms.get(&key).copied().unwrap_or(0).max(self.last_dropped_ms(repository_hash))
    }

    /// The time of the newest dropped entry that may have belonged to a repository.
    fn last_dropped_ms(&self, repository: u64) -> u64 {
        self.renewed_ms.get(&repository).copied().unwrap_or(0).max(self.dropped_ms)
    }

    fn drop_older_half(&mut self) {
        let mut times: Vec<u64> = self.asked_ms.values().copied().collect();
        let (_, &mut median_ms, _) = times.select_nth_unstable(self.asked_ms.len() / 2);
        self.dropped_ms = self.dropped_ms.max(median_ms);
        self.asked_ms.retain(|_, at_ms| *at_ms > median_ms);
        self.renewed_ms.retain(|_, at_ms| *at_ms > median_ms);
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
        let wanted = Wanted::default();
        let a = name("a");
        let [x, y, m] = [b"x", b"y", b"m"].map(|bytes| Digest::sha256(bytes));
        assert!(wanted.want(&a, &x, 10) && wanted.want(&a, &y, 20));
        wanted.used(&a, std::slice::from_ref(&x), &m);
        assert_eq!((wanted.last(&a, &x), wanted.last(&a, &y)), (10, 20), "another push wants y");
        wanted.used(&a, &[x.clone(), y.clone()], &m);
        assert!(wanted.0.lock().asked_ms.is_empty());
    }

    #[test]
    fn content_is_either_promised_to_a_push_or_removed() {
        let wanted = Wanted::default();
        let a = name("a");
        let x = Digest::sha256(b"x");
        assert!(wanted.want(&a, &x, 10));
        assert!(!wanted.begin_removal(&a, &x, 9, 10));
        assert!(wanted.begin_removal(&a, &x, 10, 10));
        assert!(!wanted.want(&a, &x, 11) && wanted.want(&name("b"), &x, 11));
        wanted.end_removal(&a, &x);
        assert!(wanted.want(&a, &x, 12));
        wanted.forget(&a, &x);
        assert_eq!(wanted.last(&a, &x), 0);
        assert_eq!(wanted.0.lock().asked_ms.len(), 1);
    }

    #[test]
    fn content_is_either_reported_to_another_member_or_released() {
        let wanted = Wanted::default();
        let a = name("a");
        let [x, y] = [b"x", b"y"].map(|bytes| Digest::sha256(bytes));
        assert!(wanted.want(&a, &x, 10));
        let mut content = vec![(a.clone(), x.clone()), (a.clone(), y.clone())];
        wanted.keep_or_release(&mut content, |_, at_ms| at_ms > 0);
        assert_eq!(content, [(a.clone(), x.clone())]);
        assert!(!wanted.is_released(&a, &x) && wanted.is_released(&a, &y));
    }

    #[test]
    fn an_overflow_protects_other_content_only_while_a_push_may_pause() {
        let wanted = Wanted::default();
        let a = name("a");
        let b = name("b");
        let [old, new, other] = [b"o", b"n", b"x"].map(|bytes| Digest::sha256(bytes));
        assert!(wanted.want(&a, &old, 10));
        wanted.0.lock().asked_ms.extend((1..WANTED_MAX as u64).map(|number| ((0, number), 20 + number % 3)));
        assert!(wanted.want(&a, &new, 100));
        assert!(wanted.0.lock().asked_ms.len() < WANTED_MAX / 2);
        assert_eq!((wanted.last(&a, &old), wanted.last(&a, &new)), (21, 100));
        assert!(!wanted.begin_removal(&a, &old, 0, 20), "its push may go on");
        assert!(wanted.begin_removal(&b, &other, 0, 21) && !wanted.begin_removal(&a, &new, 0, 21));
        // A long upload has ended.
        wanted.renew(&a, 5, 200);
        assert!(!wanted.begin_removal(&a, &old, 0, 199) && wanted.begin_removal(&b, &old, 0, 199));
    }
}
