//! Remembers which blob files were verified, by their identity: inode, size and change time.

use dockless_oci::digest::Digest;
use dockless_runtime::{Lru, Stat};

/// The maximum number of entries, which together take about 4 MiB. An evicted entry is read again from the file in
/// which the store saves each blob's verification.
const FILES_MAX: usize = 16_384;

/// An LRU cache of the identities that files had when they were verified.
pub(crate) struct VerifiedFiles(Lru<Digest, Stat>);

impl VerifiedFiles {
    pub(crate) fn new() -> Self {
        Self(Lru::new(FILES_MAX))
    }

    /// Whether the file of `digest` had this `identity` when it was last verified.
    pub(crate) fn has(&self, digest: &Digest, identity: &Stat) -> bool {
        self.0.get(digest).as_ref() == Some(identity)
    }

    pub(crate) fn insert(&self, digest: Digest, identity: Stat) {
        self.0.insert(digest, identity);
    }

    pub(crate) fn remove(&self, digest: &Digest) {
        self.0.remove(digest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(inode: u64) -> Stat {
        Stat { is_dir: false, size: 1, inode, changed_ns: 7 }
    }

    fn digest(n: u64) -> Digest {
        Digest::sha256(&n.to_le_bytes())
    }

    #[test]
    fn only_an_unchanged_file_is_known() {
        let files = VerifiedFiles::new();
        files.insert(digest(1), identity(1));
        assert!(files.has(&digest(1), &identity(1)));
        assert!(!files.has(&digest(2), &identity(1)));
        for changed in [Stat { size: 2, ..identity(1) }, Stat { changed_ns: 8, ..identity(1) }, identity(2)] {
            assert!(!files.has(&digest(1), &changed), "{changed:?}");
        }
        files.remove(&digest(1));
        assert!(!files.has(&digest(1), &identity(1)));
    }

    #[test]
    fn the_least_recently_used_files_are_forgotten() {
        let files = VerifiedFiles::new();
        files.insert(digest(0), identity(0));
        for n in 1..3 * FILES_MAX as u64 {
            files.insert(digest(n), identity(n));
            assert!(files.has(&digest(0), &identity(0)), "after {n}");
        }
        assert!(files.0.len() <= FILES_MAX);
        assert!(!files.has(&digest(1), &identity(1)), "it is the least recently used one");
    }
}
