//! The index of the spool: which blobs it has, and which to remove next.

use std::collections::HashMap;
use std::sync::Arc;

use dockless_oci::Digest;

/// The unit of [`SpoolIndex::now`].
pub(super) const USES_PER_MS: u64 = 1_000;

/// The blobs in the spool, with their sizes and last uses.
#[derive(Default)]
pub(super) struct SpoolIndex {
    pub(super) held: HashMap<Digest, SpooledBlob>,
    /// The size of `held`, of files being written, and of files being removed.
    pub(super) bytes: u64,
    /// Counts uses, and is kept up with the time since 1970, so that other caches can be compared.
    pub(super) now: u64,
}

/// A blob in the spool.
pub(super) struct SpooledBlob {
    pub(super) size: u64,
    /// [`SpoolIndex::now`] at its last use.
    pub(super) used: u64,
    pub(super) pin: Arc<()>,
}

/// Keeps a blob in the spool.
#[derive(Clone, Debug)]
pub(crate) struct Pin {
    /// The size of the blob in bytes.
    pub(crate) size: u64,
    held: Arc<()>,
}

impl SpoolIndex {
    /// Pins a blob, which counts as a use.
    pub(super) fn pin(&mut self, digest: &Digest) -> Option<Pin> {
        self.now += 1;
        let held = self.held.get_mut(digest)?;
        held.used = self.now;
        Some(Pin { size: held.size, held: held.pin.clone() })
    }

    /// Removes the blob of this pin.
    pub(super) fn forget(&mut self, digest: &Digest, pin: &Pin) {
        if self.held.get(digest).is_some_and(|held| Arc::ptr_eq(&held.pin, &pin.held)) {
            self.bytes -= self.held.remove(digest).map_or(0, |held| held.size);
        }
    }

    /// Adds a blob again whose file could not be removed. Its size was never subtracted.
    pub(super) fn put_back(&mut self, digest: Digest, size: u64) {
        let used = self.now;
        self.held.insert(digest, SpooledBlob { size, used, pin: Arc::default() });
    }

    /// The blobs that are not pinned, each with its last use and its size, the least recently used first.
    pub(super) fn unused(&self) -> Vec<(u64, Digest, u64)> {
        let unused = self.held.iter().filter(|(_, held)| Arc::strong_count(&held.pin) == 1);
        let mut unused: Vec<_> =
            unused.map(|(digest, held)| (held.used, digest.clone(), held.size)).collect();
        unused.sort_unstable();
        unused
    }

    /// Removes a blob whose last use is still `used`. Returns its size, which counts until the file is gone.
    pub(super) fn take_if_unused(&mut self, digest: &Digest, used: u64) -> Option<u64> {
        self.held.get(digest).filter(|held| held.used == used && Arc::strong_count(&held.pin) == 1)?;
        self.held.remove(digest).map(|held| held.size)
    }

    /// Removes the least recently used blobs until `size` more bytes fit. Their sizes count until the files are gone.
    /// `None`, without a change, if too much is in use.
    pub(super) fn take_unused(&mut self, size: u64, bytes_max: u64) -> Option<Vec<(Digest, u64)>> {
        let (mut after, mut victims) = (self.bytes.saturating_add(size), Vec::new());
        for (_, digest, size) in self.unused() {
            if after <= bytes_max {
                break;
            }
            after -= size;
            victims.push((digest, size));
        }
        if after > bytes_max {
            return None;
        }
        for (digest, _) in &victims {
            self.held.remove(digest);
        }
        Some(victims)
    }
}
