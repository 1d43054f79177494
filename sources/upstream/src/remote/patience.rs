//! How long a request that changes a registry may make no progress.
//!
//! A stall cannot be told from a very slow link, or from a registry that takes long to store a blob. So the first
//! attempt is given up after half a minute, and each further one for the same content waits twice as long.

use std::time::Duration;

use dockless_oci::Digest;
use dockless_runtime::Lru;

/// The limit of a first attempt.
pub(super) const FIRST: Duration = Duration::from_secs(30);

const LONGEST: Duration = Duration::from_secs(10 * 60);

/// A registry on object storage copies a blob before it confirms the upload, at least this fast.
const STORED_BYTES_PER_SECOND: u64 = 10 << 20;

/// The number of attempts for each blob or manifest that is not stored yet.
#[derive(Default)]
pub(super) struct Patience(Lru<Digest, u32>);

impl Patience {
    /// Counts an attempt, and returns its limit.
    pub(super) fn begin(&self, content: &Digest) -> Duration {
        let earlier = self.0.get(content).unwrap_or(0);
        self.0.insert(content.clone(), earlier.saturating_add(1));
        FIRST.saturating_mul(2_u32.saturating_pow(earlier)).min(LONGEST)
    }

    pub(super) fn end(&self, content: &Digest) {
        self.0.remove(content);
    }
}

/// The additional time for the request that finishes the upload of `size` bytes.
pub(super) fn time_to_store(size: u64) -> Duration {
    Duration::from_secs(size / STORED_BYTES_PER_SECOND).min(LONGEST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_doubles_until_the_content_is_stored() {
        let patience = Patience::default();
        let [one, other] = [b"1", b"2"].map(|bytes| Digest::sha256(bytes));
        assert_eq!([(); 7].map(|()| patience.begin(&one).as_secs()), [30, 60, 120, 240, 480, 600, 600]);
        assert_eq!(patience.begin(&other), FIRST);
        patience.end(&one);
        assert_eq!(patience.begin(&one), FIRST);
    }
}
