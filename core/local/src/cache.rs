//! A cache in memory for small verified content, by digest.
//!
//! The cache does not check access: the caller must look up in the metadata database whether the digest may be served.
//! The content of a digest never changes, so entries never become outdated.

use bytes::Bytes;
use dockless_oci::Digest;
use dockless_runtime::Lru;

/// The maximum size of an item. Measurements show that larger blobs are read just as quickly from the kernel's page
/// cache, and most manifests are far smaller.
pub const ITEM_BYTES_MAX: usize = 64 << 10;

/// The memory that an item needs in addition to its bytes: the digest and the entry in the map.
const ITEM_OVERHEAD: usize = 256;

/// The capacity of `LargeManifests`: four manifests of the largest size.
const LARGE_BYTES_MAX: u64 = 16 << 20;

/// The number of shards. Each has its own lock, so that threads rarely wait for each other.
const SHARDS: usize = 16;

/// An LRU cache, limited by bytes.
pub(crate) struct Cache {
    shards: Vec<Lru<Digest, Bytes>>,
    shard_bytes_max: u64,
}

impl Cache {
    /// A cache of `bytes_max` bytes, overhead included.
    pub(crate) fn new(bytes_max: usize) -> Self {
        let shard_bytes_max = (bytes_max / SHARDS) as u64;
        let shards = (0..SHARDS).map(|_| Lru::with_cost(usize::MAX, shard_bytes_max)).collect();
        Self { shards, shard_bytes_max }
    }

    /// The content of a digest, if it is cached.
    pub(crate) fn get(&self, digest: &Digest) -> Option<Bytes> {
        self.shard(digest).get(digest)
    }

    /// Adds content that the caller has verified. Items that are too large are ignored.
    pub(crate) fn insert(&self, digest: &Digest, bytes: &Bytes) {
        let cost = (bytes.len() + ITEM_OVERHEAD) as u64;
        if bytes.len() <= ITEM_BYTES_MAX && cost <= self.shard_bytes_max {
            // Copy the bytes, because a slice would keep its whole underlying buffer alive.
            self.shard(digest).get_or_insert_with(digest, cost, || Bytes::copy_from_slice(bytes));
        }
    }

    /// The size of the cache in bytes, overhead included.
    #[cfg(test)]
    pub(crate) fn bytes(&self) -> u64 {
        self.shards.iter().map(Lru::cost).sum()
    }

    fn shard(&self, digest: &Digest) -> &Lru<Digest, Bytes> {
        &self.shards[digest.bytes().next().map_or(0, usize::from) % SHARDS]
    }
}

/// The last few manifests that are too large for the [`Cache`], so that their readers share one copy.
pub(crate) struct LargeManifests {
    recent: Lru<Digest, Bytes>,
    loading: tokio::sync::Mutex<()>,
}

impl Default for LargeManifests {
    fn default() -> Self {
        Self { recent: Lru::with_cost(usize::MAX, LARGE_BYTES_MAX), loading: tokio::sync::Mutex::default() }
    }
}

impl LargeManifests {
    /// Returns the cached manifest, or else loads it. Only one `load` runs at a time.
    pub(crate) async fn get_or_load<E>(
        &self,
        digest: &Digest,
        load: impl Future<Output = Result<Bytes, E>>,
    ) -> Result<Bytes, E> {
        if let Some(bytes) = self.recent.get(digest) {
            return Ok(bytes);
        }
        let _loading = self.loading.lock().await;
        let bytes = match self.recent.get(digest) {
            Some(bytes) => bytes,
            None => load.await?,
        };
        self.recent.insert_with_cost(digest.clone(), bytes.clone(), bytes.len() as u64);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(number: usize, size: usize) -> (Digest, Bytes) {
        let mut bytes = vec![0; size];
        bytes[..8].copy_from_slice(&number.to_le_bytes());
        (Digest::sha256(&bytes), bytes.into())
    }

    #[test]
    fn cached_items_are_returned_and_the_size_is_limited() {
        let cache = Cache::new(1 << 20);
        for number in 0..1_000 {
            let (digest, bytes) = item(number, 10_000);
            cache.insert(&digest, &bytes);
            cache.insert(&digest, &bytes);
            assert_eq!(cache.get(&digest), Some(bytes));
            assert!(cache.bytes() <= 1 << 20);
        }
        assert!(cache.bytes() > 1 << 19, "most of the capacity is used");
    }

    #[test]
    fn the_least_recently_used_items_are_evicted() {
        let cache = Cache::new(1 << 20);
        let (wanted, bytes) = item(0, 1_000);
        cache.insert(&wanted, &bytes);
        for number in 1..5_000 {
            let (digest, bytes) = item(number, 1_000);
            cache.insert(&digest, &bytes);
            assert!(cache.get(&wanted).is_some(), "after {number}");
        }
        assert_eq!(cache.get(&item(1, 1_000).0), None);
    }

    #[test]
    fn large_items_and_caches_of_size_zero_keep_nothing() {
        let (large, bytes) = item(1, ITEM_BYTES_MAX + 1);
        let cache = Cache::new(64 << 20);
        cache.insert(&large, &bytes);
        assert_eq!((cache.get(&large), cache.bytes()), (None, 0));
        let none = Cache::new(0);
        let (small, bytes) = item(2, 8);
        none.insert(&small, &bytes);
        assert_eq!((none.get(&small), none.bytes()), (None, 0));
    }
}
