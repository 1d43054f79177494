//! What the copies between two registries share, also from one run of a rule to the next.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::{BlobStream, LinkMemory, Manifest, SourceError};
use dockless_runtime::{Clock, Lru, Runtime, async_trait};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::BLOBS_MAX;

/// The sizes at which blobs begin to count as medium and as large. Each class has its own permits, so that a small
/// image does not wait behind large ones.
const CLASS_BYTES: [u64; 2] = [4 << 20, 128 << 20];

/// The blobs of one class that are handled at once.
const AT_ONCE: usize = 16;

/// The same under a bandwidth limit, so that images are finished one after another and no connection idles.
const LIMITED_AT_ONCE: usize = 4;

/// The size of the manifests that are remembered.
const MANIFEST_BYTES_MAX: u64 = 16 << 20;

/// Under a bandwidth limit, bytes are sent in pieces of at most this size.
const PIECE_BYTES: usize = 16 << 10;

/// Time in which nothing was sent counts for this long. It makes up for timers that fire late.
const BURST: Duration = Duration::from_millis(50);

/// The bytes of blobs that are being transferred, or were.
#[derive(Debug, Default)]
pub struct CopyProgress {
    /// Of all transfers that have begun.
    pub total: AtomicU64,
    /// Those that were sent.
    pub sent: AtomicU64,
    /// The number of blobs that were transferred.
    pub blobs: AtomicU64,
}

/// Keeps unfinished uploads across a restart. If it fails, they begin again.
#[async_trait]
pub trait UploadJournal: Send + Sync {
    /// The entry with a key of hexadecimal digits.
    async fn read(&self, key: &str) -> Option<String>;

    /// Replaces or removes an entry.
    async fn write(&self, key: &str, entry: Option<String>);
}

/// The limits of the transfers between two registries, and what they have learned.
pub struct Transfers {
    pub(super) progress: Arc<CopyProgress>,
    /// For blobs of the target, a repository that had each. They are mounted from there.
    pub(super) holders: Lru<Digest, RepositoryName>,
    /// Locked until the first repository has the blob, so that the others can mount it.
    pub(super) first: Lru<Digest, Arc<tokio::sync::Mutex<()>>>,
    /// Manifests that were read from the source, which may count each read.
    pub(super) manifests: Lru<(RepositoryName, Digest), Manifest>,
    pub(super) link: LinkMemory,
    pub(super) journal: Option<Arc<dyn UploadJournal>>,
    permits: [Semaphore; CLASS_BYTES.len() + 1],
    limit: Option<Arc<Bandwidth>>,
}

impl Default for Transfers {
    fn default() -> Self {
        Self::with(None, None)
    }
}

impl Transfers {
    /// `bandwidth` is the limit for all blobs together, in bytes per second.
    #[must_use]
    pub fn new(runtime: &Runtime, bandwidth: Option<u64>, journal: Arc<dyn UploadJournal>) -> Self {
        let limit = bandwidth.map(|bytes_per_second| {
            Arc::new(Bandwidth {
                clock: runtime.clock.clone(),
                bytes_per_second,
                used_until: Mutex::default(),
            })
        });
        Self::with(limit, Some(journal))
    }

    fn with(limit: Option<Arc<Bandwidth>>, journal: Option<Arc<dyn UploadJournal>>) -> Self {
        let at_once = if limit.is_some() { LIMITED_AT_ONCE } else { AT_ONCE };
        Self {
            progress: Arc::default(),
            holders: Lru::new(BLOBS_MAX),
            first: Lru::new(BLOBS_MAX),
            manifests: Lru::with_cost(BLOBS_MAX, MANIFEST_BYTES_MAX),
            link: LinkMemory::default(),
            journal,
            permits: std::array::from_fn(|_| Semaphore::new(at_once)),
            limit,
        }
    }

    /// The permits for blobs of a size.
    pub(super) fn permits(&self, size: u64) -> &Semaphore {
        &self.permits[CLASS_BYTES.partition_point(|bytes| *bytes <= size)]
    }

    /// Bytes under the bandwidth limit, if there is one.
    pub(super) fn limited(&self, bytes: BlobStream) -> BlobStream {
        match self.limit.clone() {
            Some(limit) => limit.apply(bytes),
            None => bytes,
        }
    }
}

struct Bandwidth {
    clock: Arc<dyn Clock>,
    bytes_per_second: u64,
    /// The monotonic time at which all bytes so far are paid for.
    used_until: Mutex<Duration>,
}

impl Bandwidth {
    /// How long to wait before sending this many bytes.
    fn reserve(&self, bytes: usize) -> Duration {
        let (now, mut until) = (self.clock.monotonic(), self.used_until.lock());
        let takes = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second.max(1) as f64);
        *until = (*until).max(now.saturating_sub(BURST)) + takes;
        until.saturating_sub(now)
    }

    fn apply(self: Arc<Self>, bytes: BlobStream) -> BlobStream {
        let split = |bytes: Bytes| {
            let starts = (0..bytes.len()).step_by(PIECE_BYTES);
            stream::iter(
                starts
                    .map(move |at| Ok::<_, SourceError>(bytes.slice(at..bytes.len().min(at + PIECE_BYTES)))),
            )
        };
        let wait = move |piece: Bytes| {
            let pause = Some(self.reserve(piece.len())).filter(|pause| !pause.is_zero());
            let pause = pause.map(|pause| self.clock.sleep(pause));
            async move {
                if let Some(pause) = pause {
                    pause.await;
                }
                Ok::<_, SourceError>(piece)
            }
        };
        bytes.map_ok(split).try_flatten().and_then(wait).boxed()
    }
}
