//! Transfers a layer as a delta from a similar layer, its base. `dockless-delta` defines the format: a sequence of
//! windows, each of which rebuilds one range of the layer.
//!
//! A node that lacks a layer names [similar](dockless_local::similar) layers that it has. The sender [makes](maker) the delta in
//! the background and keeps it in its [`cache`]. Each response has the windows that are ready from an offset on, so the
//! receiver begins before the delta is complete. The receiving side is in `download/delta.rs`.

pub(crate) mod bases;
pub(crate) mod cache;
pub(crate) mod link;
mod maker;
pub(crate) mod pushed;

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dockless_delta::{DeltaError, HEAD_BYTES, WINDOW_BYTES_MAX, Window, WindowHead, window_buffer};
use dockless_local::{Error, LocalStorage};
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::metric::{Counter, Family};
use dockless_runtime::{Lru, MetricRegistry};
use dockless_store::{Blob, StoreError};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use self::cache::DeltaCache;
use self::maker::Maker;

pub(crate) use self::link::LinkMemory;
/// The type of the responses to a [`DeltaRequest`].
pub const DELTA_MEDIA_TYPE: &str = "application/vnd.dockless.delta.v1";

/// The suffix after the digest in a blob's path that requests a delta.
pub const DELTA_SUFFIX: &str = ".delta";

/// The suffix that requests a list of similar layers. The response has one layer per line.
pub const SIMILAR_SUFFIX: &str = ".similar";

/// The maximum number of bases in a request.
pub const DELTA_BASES_MAX: usize = 4;

/// The maximum number of windows in a response or an upload, so that each is handled within seconds.
pub const DELTA_WINDOWS_MAX: usize = 32;

/// The maximum number of bytes in a response or an upload.
pub const DELTA_BYTES_MAX: usize = RESPONSE_BYTES + WINDOW_BYTES_MAX;

/// A response ends with the window that brings it to this size. The size is enough to fill a link with a long round
/// trip.
const RESPONSE_BYTES: usize = 1 << 20;

/// The maximum number of windows that are rebuilt at once. Each takes a processor and about 30 MiB.
const REBUILDS_MAX: usize = 2;

/// A request for a delta that rebuilds a layer from any one of several bases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeltaRequest {
    /// The repository that has all these layers.
    pub repository: RepositoryName,
    /// The layer that is wanted.
    pub digest: Digest,
    /// Layers that the asking node has, the best first.
    pub bases: Vec<Digest>,
    /// The first byte of the layer that the asking node needs.
    pub offset: u64,
}

/// The response to a [`DeltaRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeltaAnswer<T> {
    /// Consecutive windows, of which the first covers the offset.
    Windows(T),
    /// The windows are not ready yet: ask again.
    Pending,
    /// There is no delta, or it would save too little.
    Declined,
    /// The other side makes no deltas, for example because it is another registry.
    Unsupported,
}

impl DeltaRequest {
    /// The path and query below `/v2/NAME/`.
    #[must_use]
    pub fn path(&self) -> String {
        let bases: String = self.bases.iter().map(|base| format!("&base={base}")).collect();
        format!("blobs/{}{DELTA_SUFFIX}?offset={}{bases}", self.digest, self.offset)
    }
}

impl<T> DeltaAnswer<T> {
    /// The meaning of an HTTP response with this status, `Content-Type` and body.
    pub fn of_response(status: u16, content_type: Option<&[u8]>, body: T) -> Self {
        match (status, content_type == Some(DELTA_MEDIA_TYPE.as_bytes())) {
            (200, true) => Self::Windows(body),
            (202, true) => Self::Pending,
            (204 | 401 | 403 | 429 | 500.., _) => Self::Declined,
            _ => Self::Unsupported,
        }
    }
}

/// The total length of the complete windows at the start of a truncated response. `size` is the size of the layer.
#[must_use]
pub fn whole_windows(bytes: &[u8], size: u64) -> usize {
    let mut length = 0;
    while let Some(head_bytes) = bytes.get(length..length + HEAD_BYTES)
        && let Ok(head) = WindowHead::parse(head_bytes, size)
        && length + head.bytes <= bytes.len()
    {
        length += head.bytes;
    }
    length
}

/// The two layers of a delta.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Pair {
    pub(crate) base: Digest,
    pub(crate) target: Digest,
}

/// What became of a delta, for the metrics.
#[derive(Clone, Copy)]
pub(crate) enum DeltaEvent {
    Made,
    Discarded,
    Received,
    Failed,
}

type Layer = (RepositoryName, Digest);

/// The deltas that a node makes, keeps and receives.
pub struct Deltas {
    pub(crate) local: Arc<LocalStorage>,
    /// `None` without a data directory. Such a node only receives deltas.
    pub(crate) cache: Option<Arc<DeltaCache>>,
    maker: Maker,
    rebuilds: Semaphore,
    /// The senders that do not support deltas, each with the time until which it is not asked again.
    pub(crate) unsupported: Lru<Arc<str>, Duration>,
    /// The links to upstream registries and servers, by their names.
    pub(crate) links: Lru<Arc<str>, Arc<LinkMemory>>,
    /// The layers that may arrive here as deltas. See `expect`.
    expected: Mutex<Vec<Weak<Layer>>>,
    /// For each layer, the bytes that its latest download saved, and when, in milliseconds since 1970.
    savings: Lru<Layer, (u64, u64)>,
    /// The metric of the bytes that deltas have saved.
    pub saved_bytes: Counter,
    events: Family<[(&'static str, &'static str); 1], Counter>,
}

impl Deltas {
    /// Creates the shared state, and starts the task that trims the cache.
    pub(crate) fn start(local: Arc<LocalStorage>, metrics: &MetricRegistry) -> Arc<Self> {
        let runtime = &local.runtime;
        let data = local.settings.data_directory.as_ref();
        let cache = data.map(|data| DeltaCache::new(runtime.clone(), data.join("deltas")));
        if let Some(cache) = &cache {
            runtime.budget.register(Arc::<DeltaCache>::downgrade(cache));
            let worker = local.worker("trimming deltas", cache::TRIM_EVERY);
            runtime.spawn("trim deltas", cache::trim(Arc::downgrade(&local), cache.clone(), worker));
        }
        let saved_bytes = Counter::default();
        let events = Family::default();
        metrics.register("deltas", "Deltas between layers, by what became of them", events.clone());
        let help = "Bytes of layers that this node did not have to receive or push thanks to deltas";
        metrics.register("delta_saved_bytes", help, saved_bytes.clone());
        let maker = Maker::new();
        let rebuilds = Semaphore::new(REBUILDS_MAX);
        let (unsupported, links, expected, savings) = Default::default();
        Arc::new(Self {
            local,
            cache,
            maker,
            rebuilds,
            unsupported,
            links,
            expected,
            savings,
            saved_bytes,
            events,
        })
    }

    /// The bytes that a window rebuilds from its base. The inner error means that the window cannot be applied.
    pub async fn apply_window(
        &self,
        base: &Blob,
        window: Window,
    ) -> Result<Result<Bytes, DeltaError>, Error> {
        let _permit = self.rebuilds.acquire().await;
        let excerpts = read_ranges(base, &window.base_ranges()).await?;
        Ok(self
            .local
            .runtime
            .blocking("apply a delta", move || window.rebuild(&excerpts).map(Bytes::from))
            .await?)
    }

    pub(crate) fn count(&self, event: DeltaEvent) {
        let label = match event {
            DeltaEvent::Made => "made",
            DeltaEvent::Discarded => "discarded",
            DeltaEvent::Received => "received",
            DeltaEvent::Failed => "failed",
        };
        self.events.get_or_create(&[("event", label)]).inc();
    }

    /// Notes that a layer may arrive as a delta, until the returned guard is dropped. Meanwhile, other nodes that
    /// request a delta for this layer are told to wait.
    pub(crate) fn expect(&self, repository: &RepositoryName, digest: &Digest) -> Arc<Layer> {
        let layer = Arc::new((repository.clone(), digest.clone()));
        let mut expected = self.expected.lock();
        expected.retain(|layer| layer.strong_count() > 0);
        expected.push(Arc::downgrade(&layer));
        layer
    }

    fn is_expected(&self, repository: &RepositoryName, digest: &Digest) -> bool {
        self.expected
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .any(|layer| (&layer.0, &layer.1) == (repository, digest))
    }

    /// The bytes that the latest download of a layer has saved, and when, in milliseconds since 1970.
    pub fn saving(&self, layer: &Layer) -> Option<(u64, u64)> {
        self.savings.get(layer)
    }

    /// Records that the download of a layer has saved `more` bytes, and `total` so far.
    pub(crate) fn record_saving(&self, request: &DeltaRequest, more: u64, total: u64, now_ms: u64) {
        self.saved_bytes.inc_by(more);
        self.savings.insert((request.repository.clone(), request.digest.clone()), (total, now_ms));
    }
}

/// Reads ranges of a blob and concatenates them. A range is cut off at the end of the blob.
async fn read_ranges(blob: &Blob, ranges: &[Range<u64>]) -> Result<Vec<u8>, StoreError> {
    let mut bytes = window_buffer();
    for range in ranges {
        let mut offset = range.start;
        let end = range.end.min(blob.size);
        blob.will_read(offset.min(end)..end);
        while offset < end {
            let part = blob.read(offset, (end - offset) as usize).await?;
            if part.is_empty() {
                return Err(StoreError::Io("a blob is shorter than its size".to_owned()));
            }
            offset += part.len() as u64;
            bytes.extend_from_slice(&part);
        }
    }
    Ok(bytes)
}
