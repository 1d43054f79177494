//! Reads any part of a layer without downloading the rest. The index of a layer divides it into spans, which can be
//! fetched, verified and decompressed one by one.
//!
//! `indexes` builds the index of each layer that this node stores, unless `received` gets it from another node. `open`
//! gets the indexes of all other layers from sources, such as other nodes. An open `layer` fetches spans into its
//! directory of the span `cache`. An `image` combines open layers, and `parts` answers other nodes. Content comes from
//! a [`Repository`]; the caller checks permissions and the trust policy.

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
/// The maximum number of file trees that are cached for listings, and of all their inodes (about 200 bytes each).
const TREES_MAX: usize = 8;
const TREE_INODES_MAX: u64 = 200_000;
/// Indexes and trees that are built at once. Each keeps a core busy, and takes up to some hundred MiB at the limits.
const BUILDS_MAX: usize = 2;
/// Spans that are downloaded at once in the background. On a slow link, a reader's request waits behind them.
const DOWNLOADS_MAX: usize = 4;
/// The maximum number of layers that are remembered as impossible to index.
const FAILURES_MAX: usize = 10_000;
/// Layers that stay open after their last use, for the next range or file.
const RECENT_MAX: usize = 64;

/// The section `index` of the settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexSettings {
    /// Whether layers are indexed after a push, a replication or a mirrored pull. `None`: once images are mounted.
    pub background: Option<bool>,
    /// The size of the span cache, without the layers of mounted images.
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
    /// Directories of mounts whose images are not open yet.
    kept: Mutex<Vec<Weak<[PathBuf]>>>,
    recent: Lru<PathBuf, Arc<Layer>>,
    /// The layers that are being opened, by directory, [`Repository::reader_id`] and what to do without an index.
    opening: SingleFlight<(PathBuf, String, IfUnindexed), Result<Arc<Layer>, SpanError>>,
    /// Taken for writing while a directory of the span cache is created or removed, and for reading while one is opened.
    directories: RwLock<()>,
    building: SingleFlight<PathBuf, Result<Bytes, SpanError>>,
    receiving: SingleFlight<PathBuf, Option<Bytes>>,
    /// The layers for whose index a reader waits. All other layers are indexed at low priority.
    awaited: Mutex<Vec<Weak<Digest>>>,
    builds: Semaphore,
    background_builds: Semaphore,
    /// Counts the indexes of stored layers, by whether they were built or received.
    indexes: Family<[(&'static str, &'static str); 1], Counter>,
    downloads: Semaphore,
    refusals: Lru<PathBuf, SpanError>,
    trees: Lru<Vec<u64>, Arc<Tree>>,
    /// Whether the mounts from before the restart have claimed their layers, so that other layers may be removed.
    may_trim: AtomicBool,
    shared: Arc<Shared>,
}

/// The part of [`Layers`] that each open layer refers to.
struct Shared {
    decompressed: Lru<(u64, usize), Bytes>,
    pauses: Pauses,
    /// The bytes that were cached since the cache was last trimmed.
    written: AtomicU64,
    next_serial: AtomicU64,
    /// Bytes of indexes and spans, by where they came from.
    received: Family<[(&'static str, String); 1], Counter>,
}

impl Layers {
    /// Uses the data directory `data`.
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

/// The name of a layer's directories.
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
