//! Reads any part of a layer without downloading the rest. The index of a layer divides it into spans, which can be
//! fetched, verified and decompressed one by one.
//!
//! The main modules are:
//!
//! - `indexes`: builds the index of a layer that this node stores.
//! - `received`: gets such an index from another node instead of building it.
//! - `open`: opens layers. For a layer that this node does not store, it gets the index from a source, such as another
//!   node.
//! - `layer`: reads an open layer, and fetches its spans.
//! - `cache`: keeps the fetched spans on disk, in one directory for each layer. This is the *span cache*.
//! - `image`: combines open layers into an image that can be mounted.
//! - `parts`: answers the requests of other nodes for parts of layers.
//!
//! Content comes from a [`Repository`]. The caller must check permissions and the trust policy.

mod cache;
mod error;
mod image;
mod indexes;
mod layer;
mod open;
mod order;
mod origin;
mod parts;
mod pauses;
mod ranges;
mod received;
mod repository;
mod request;
mod secret;
mod trim;
mod ztoc;

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dockless_access::Pattern;
use dockless_index::Tree;
use dockless_oci::Digest;
use dockless_runtime::metric::{Counter, Family};
use dockless_runtime::{Disk, Lru, MetricRegistry, Runtime, SingleFlight};
use parking_lot::Mutex;
use tokio::sync::{RwLock, Semaphore};

pub use self::error::SpanError;
use self::error::disk_error;
pub use self::image::{ImageProgress, ImageRecord, LazyImage};
use self::layer::Layer;
pub use self::open::IfUnindexed;
pub use self::parts::IndexesFor;
use self::pauses::Pauses;
pub use self::ranges::SPAN_RANGE_BYTES_MAX;
pub use self::repository::{PartCheck, ReceivedPart, Repository};
pub use self::request::{LayerPart, PART_MEDIA_TYPE, PartRequest};
pub use self::trim::IsReferenced;

/// The size of the in-memory cache of decompressed spans. The kernel caches what it has read, so this only has to cover
/// one burst of reads.
const DECOMPRESSED_BYTES_MAX: u64 = 24 << 20;
/// The maximum number of file trees that are cached for listings.
const TREES_MAX: usize = 8;
/// The maximum number of inodes in all cached file trees. Each inode takes about 200 bytes.
const TREE_INODES_MAX: u64 = 200_000;
/// The maximum number of indexes and file trees that are built concurrently. Each build keeps a core busy, and takes a
/// few hundred MiB for the largest permitted input.
const BUILDS_MAX: usize = 2;
/// The maximum number of concurrent background downloads of spans. On a slow link, a reader waits behind them.
const DOWNLOADS_MAX: usize = 4;
/// The maximum number of layers that are remembered as impossible to index.
const FAILURES_MAX: usize = 10_000;
/// The maximum number of layers that stay open after their last use, so that the next read need not open them again.
const RECENT_MAX: usize = 64;

/// The section `index` of the settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexSettings {
    /// Whether layers are indexed after a push, a replication or a mirrored pull. With `None`, this indexing begins
    /// when the first image is mounted.
    pub background: Option<bool>,
    /// The maximum size of the span cache. The layers of mounted images do not count.
    pub cache_bytes_max: u64,
    /// How long a read waits for a span.
    pub read_timeout: Duration,
    /// The repositories whose images get a SOCI index as a referrer.
    pub soci: Vec<Pattern>,
}

impl Default for IndexSettings {
    fn default() -> Self {
        Self {
            background: None,
            cache_bytes_max: 10 << 30,
            read_timeout: Duration::from_secs(30),
            soci: Vec::new(),
        }
    }
}

/// The indexes and the span cache of a node.
pub struct Layers {
    runtime: Runtime,
    /// The data directory; `None` for a registry in memory.
    data: Option<PathBuf>,
    settings: IndexSettings,
    /// The open layers, by their directory in the span cache.
    open: Mutex<HashMap<PathBuf, Weak<Layer>>>,
    /// Cache directories that must not be evicted, because they belong to mounts whose images are not open yet.
    kept: Mutex<Vec<Weak<[PathBuf]>>>,
    /// Keeps recently used layers open. The key is the layer's cache directory.
    recent: Lru<PathBuf, Arc<Layer>>,
    /// The layers that are being opened. The key consists of the cache directory, the [`Repository::reader_id`], and
    /// the action to take if the layer has no index.
    opening: SingleFlight<(PathBuf, String, IfUnindexed), Result<Arc<Layer>, SpanError>>,
    /// Taken for writing while a directory of the span cache is created or removed, and for reading while one is opened.
    directories: RwLock<()>,
    /// The indexes that are being built, by the path of the index file.
    building: SingleFlight<PathBuf, Result<Bytes, SpanError>>,
    /// The indexes that are being fetched from other nodes.
    receiving: SingleFlight<PathBuf, Option<Bytes>>,
    /// The layers whose index a reader is waiting for. All other layers are indexed at low priority.
    awaited: Mutex<Vec<Weak<Digest>>>,
    builds: Semaphore,
    background_builds: Semaphore,
    /// Counts the indexes of stored layers, by whether they were built or received.
    indexes: Family<[(&'static str, &'static str); 1], Counter>,
    downloads: Semaphore,
    /// Remembered failures. The key is the index path of a layer that cannot be indexed, or the cache directory of a
    /// layer whose index from another node was wrong.
    refusals: Lru<PathBuf, SpanError>,
    /// The cached file trees of images. The key lists the serial numbers of the image's open layers.
    trees: Lru<Vec<u64>, Arc<Tree>>,
    /// Whether layers may be evicted from the span cache. After a restart, this is false until the existing mounts have
    /// marked their layers as in use.
    may_trim: AtomicBool,
    shared: Arc<Shared>,
}

/// The part of [`Layers`] that each open layer refers to.
struct Shared {
    /// Decompressed spans, by the serial number of the open layer and the number of the span.
    decompressed: Lru<(u64, usize), Bytes>,
    /// Tracks waiting readers, so that background downloads can pause for them.
    pauses: Pauses,
    /// The bytes that were cached since the cache was last trimmed.
    written: AtomicU64,
    /// The serial number for the next layer that is opened.
    next_serial: AtomicU64,
    /// Bytes of indexes and spans, by where they came from.
    received: Family<[(&'static str, String); 1], Counter>,
}

impl Layers {
    /// Keeps the indexes and the span cache below `data`, the node's data directory.
    #[must_use]
    pub fn new(runtime: Runtime, data: Option<PathBuf>, settings: IndexSettings) -> Self {
        Self {
            runtime,
            data,
            settings,
            open: Mutex::default(),
            kept: Mutex::default(),
            recent: Lru::new(RECENT_MAX),
            opening: SingleFlight::default(),
            directories: RwLock::default(),
            building: SingleFlight::default(),
            receiving: SingleFlight::default(),
            awaited: Mutex::default(),
            builds: Semaphore::new(BUILDS_MAX),
            background_builds: Semaphore::new(1),
            indexes: Family::default(),
            downloads: Semaphore::new(DOWNLOADS_MAX),
            refusals: Lru::new(FAILURES_MAX),
            trees: Lru::with_cost(TREES_MAX, TREE_INODES_MAX),
            may_trim: AtomicBool::new(false),
            shared: Arc::new(Shared {
                decompressed: Lru::with_cost(1024, DECOMPRESSED_BYTES_MAX),
                pauses: Pauses::default(),
                written: AtomicU64::new(0),
                next_serial: AtomicU64::new(0),
                received: Family::default(),
            }),
        }
    }

    /// Registers the metrics.
    pub fn register(&self, metrics: &MetricRegistry) {
        let help = "Bytes of indexes and spans that were received, by source";
        metrics.register("span_received_bytes", help, self.shared.received.clone());
        let help = "Indexes of whole layers that this node has built, or has received instead";
        metrics.register("layer_indexes", help, self.indexes.clone());
    }

    /// The subdirectory `name` of the data directory.
    fn directory(&self, name: &str) -> Result<PathBuf, SpanError> {
        Ok(self.data.as_ref().ok_or(SpanError::NoDataDirectory)?.join(name))
    }

    /// Runs `work` on a thread that may block.
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk) -> io::Result<T> + Send + 'static,
    ) -> Result<T, SpanError> {
        let disk = self.runtime.disk.clone();
        self.runtime.blocking("files of indexes", move || work(&*disk)).await?.map_err(disk_error)
    }
}

/// A layer's digest in the form that is used in directory names: `ALGORITHM-HEX`.
fn directory_name(digest: &Digest) -> String {
    format!("{}-{}", digest.algorithm(), digest.hex())
}

/// Turns `NotFound` into `None`.
fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
