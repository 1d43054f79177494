//! The latest pulls: who pulled what, how long it took, and where the bytes came from.
//!
//! Recording a pull takes about a microsecond, so all pulls are recorded, even those that are served from memory.
//!
//! The *origin* of a pull is this node's memory, its store on disk, or a *source*: another node, an upstream registry
//! or a container engine.

use std::collections::{HashSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use dockless_access::Principal;
use dockless_fetch::{Deltas, RequestContext};
use dockless_local::Origin;
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_runtime::metric::{Counter, Family};
use dockless_runtime::{Clock, Lru, MetricRegistry, Runtime};
use parking_lot::Mutex;

/// How many pulls are kept. That covers the last few dozen images, and takes about 200 KiB.
pub const PULLS_MAX: usize = 1_000;

/// The capacity of `Pulls::lookups`.
const LOOKUPS_MAX: usize = PULLS_MAX;

/// A manifest or blob that a client pulled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pull {
    /// When the response was ready to be sent, in milliseconds since 1970.
    pub at_ms: u64,
    pub repository: RepositoryName,
    /// Whether it was a manifest or a blob.
    pub content: PulledContent,
    pub digest: Digest,
    /// Its size in bytes. The client may have asked only for a part, or disconnected early.
    pub bytes: u64,
    /// Where the bytes came from: `memory`, `store` or the label of a source. For a manifest, `store` means the
    /// metadata database.
    pub from: Arc<str>,
    /// The user.
    pub principal: Principal,
    /// The time from the request until the first byte could be sent.
    pub took: Duration,
    /// The client program.
    pub client: ClientInfo,
    /// Bytes that were sent so far.
    pub sent: u64,
    /// The bytes that this node did not have to download, because it fetched only a delta against content that it
    /// already had.
    pub saved: u64,
    /// When the response ended, complete or not, in milliseconds since 1970; `None` while it is being sent.
    pub ended_ms: Option<u64>,
}

/// A pull whose response is ready to be sent.
pub(crate) struct NewPull<'a> {
    pub(crate) context: &'a RequestContext,
    pub(crate) client: ClientInfo,
    /// When the request arrived, on the monotonic clock.
    pub(crate) began: Duration,
    pub(crate) origin: Origin,
    /// The node that sent the bytes, if the source consists of several nodes.
    pub(crate) sender: Option<Arc<str>>,
    pub(crate) content: PulledContent,
    pub(crate) digest: &'a Digest,
    pub(crate) bytes: u64,
}

/// A client program, as far as it is known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientInfo {
    pub address: Option<IpAddr>,
    /// Its `User-Agent`, such as `docker/26.1.5`.
    pub agent: Option<Arc<str>>,
}

/// Counts the bytes of a response while it is sent. Dropping it notes the end of the response.
pub struct Delivery {
    /// Set if the content violates a trust policy that only warns. The text says why the policy would refuse the
    /// content.
    pub warning: Option<Arc<str>>,
    progress: Arc<ResponseProgress>,
    clock: Arc<dyn Clock>,
}

/// The progress of a response.
#[derive(Default)]
struct ResponseProgress {
    sent: AtomicU64,
    /// When the response ended, in milliseconds since 1970; 0 while it is being sent.
    ended_ms: AtomicU64,
}

impl Delivery {
    /// Adds bytes that were sent.
    pub fn sent(&self, bytes: usize) {
        self.progress.sent.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        // Store at least 1, because 0 means that the response has not ended.
        self.progress.ended_ms.store(self.clock.unix_ms().max(1), Ordering::Relaxed);
    }
}

/// Whether a pull was of a manifest or a blob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PulledContent {
    /// A manifest, with its tag if it was pulled by tag.
    Manifest(Option<Tag>),
    Blob,
}

/// The latest pulls, and counters by origin.
pub struct Pulls {
    latest: Mutex<VecDeque<(Pull, Arc<ResponseProgress>)>>,
    /// For each manifest, the tag that a HEAD request last resolved to it. Many clients resolve a tag in this way, and
    /// then pull by digest.
    pub lookups: Lru<(RepositoryName, Digest), Tag>,
    memory: Arc<OriginCounters>,
    store: Arc<OriginCounters>,
    /// The counters of each source, indexed by the number in `Origin::Source`.
    sources: ArcSwap<Vec<Arc<OriginCounters>>>,
    /// The metric families for the number of pulls and for their bytes, in that order.
    counters: [ByOrigin; 2],
}

/// The metrics of the pulls from one origin.
struct OriginCounters {
    label: Arc<str>,
    pulls: Counter,
    bytes: Counter,
}

/// Counters by origin: one for each source, one for the memory and one for the store.
type ByOrigin = Family<[(&'static str, String); 1], Counter>;

impl OriginCounters {
    fn new(label: &str, [pulls, bytes]: &[ByOrigin; 2]) -> Arc<Self> {
        let labels = [("source", label.to_owned())];
        let pulls = pulls.get_or_create(&labels).clone();
        let bytes = bytes.get_or_create(&labels).clone();
        Arc::new(Self { label: label.into(), pulls, bytes })
    }
}

impl Pulls {
    pub(crate) fn new(sources: &[String], metrics: &MetricRegistry) -> Self {
        let pulls = ByOrigin::default();
        let bytes = ByOrigin::default();
        metrics.register("pulls", "Manifests and blobs pulled, by where they came from", pulls.clone());
        metrics.register(
            "pulls_bytes",
            "Bytes of manifests and blobs pulled, by where they came from",
            bytes.clone(),
        );
        let counters = [pulls, bytes];
        let counters_for = |label: &str| OriginCounters::new(label, &counters);
        Self {
            latest: Mutex::new(VecDeque::with_capacity(PULLS_MAX)),
            lookups: Lru::new(LOOKUPS_MAX),
            memory: counters_for("memory"),
            store: counters_for("store"),
            sources: ArcSwap::from_pointee(sources.iter().map(|label| counters_for(label)).collect()),
            counters,
        }
    }

    /// Replaces the labels of the sources after sources were added. `sources` lists all of them.
    pub fn add_sources(&self, sources: &[String]) {
        self.sources.store(Arc::new(
            sources.iter().map(|label| OriginCounters::new(label, &self.counters)).collect(),
        ));
    }

    /// The latest pulls, newest first.
    pub fn list(&self) -> Vec<Pull> {
        let latest = self.latest.lock();
        let with_progress = |(pull, progress): &(Pull, Arc<ResponseProgress>)| Pull {
            sent: progress.sent.load(Ordering::Relaxed),
            ended_ms: Some(progress.ended_ms.load(Ordering::Relaxed)).filter(|ended| *ended > 0),
            ..pull.clone()
        };
        latest.iter().rev().map(with_progress).collect()
    }

    /// Records a pull.
    pub(crate) fn record(&self, runtime: &Runtime, pull: NewPull<'_>) -> Delivery {
        let NewPull { context, client, began, origin, sender, content, digest, bytes } = pull;
        let counters = self.counters_of(origin);
        counters.pulls.inc();
        counters.bytes.inc_by(bytes);
        let took = runtime.clock.monotonic().saturating_sub(began);
        let repository = &context.repository;
        let from = sender.as_ref().unwrap_or(&counters.label);
        let (kind, tag) = match &content {
            PulledContent::Manifest(tag) => ("manifest", tag.as_ref().map(Tag::as_str)),
            PulledContent::Blob => ("blob", None),
        };
        if let Origin::Source(_) = origin {
            tracing::info!(%repository, content = %kind, tag, %digest, bytes, %from, ?took, "pulled");
        } else {
            tracing::debug!(%repository, content = %kind, tag, %digest, bytes, %from, ?took, "pulled");
        }
        let progress = Arc::new(ResponseProgress::default());
        let pull = Pull {
            at_ms: runtime.clock.unix_ms(),
            repository: repository.clone(),
            content,
            digest: digest.clone(),
            bytes,
            from: from.clone(),
            principal: context.principal.clone(),
            took,
            client,
            sent: 0,
            saved: 0,
            ended_ms: None,
        };
        self.push(pull, progress.clone());
        Delivery { warning: None, progress, clock: runtime.clock.clone() }
    }

    /// The label of an origin.
    pub fn label(&self, origin: Origin) -> Arc<str> {
        self.counters_of(origin).label.clone()
    }

    fn counters_of(&self, origin: Origin) -> Arc<OriginCounters> {
        match origin {
            Origin::Memory => self.memory.clone(),
            Origin::Store => self.store.clone(),
            Origin::Source(source) => self.sources.load()[source].clone(),
        }
    }

    fn push(&self, pull: Pull, progress: Arc<ResponseProgress>) {
        let mut latest = self.latest.lock();
        let oldest = if latest.len() == PULLS_MAX { latest.pop_front() } else { None };
        latest.push_back((pull, progress));
        // Release the lock before freeing the oldest pull.
        drop(latest);
        drop(oldest);
    }
}

/// The bytes that a delta has saved are shown with a pull only if the pull follows the download within this many
/// milliseconds.
const SAVING_SHOWN_MS: u64 = 10 * 60 * 1_000;

/// Sets `saved`, the bytes that a delta has saved, on the first pull of each layer. `pulls` are ordered newest first.
pub fn add_savings(deltas: &Deltas, pulls: &mut [Pull]) {
    let mut shown = HashSet::new();
    for pull in pulls.iter_mut().rev().filter(|pull| pull.content == PulledContent::Blob) {
        let layer = (pull.repository.clone(), pull.digest.clone());
        if let Some((bytes, at_ms)) = deltas.saving(&layer)
            && pull.at_ms <= at_ms + SAVING_SHOWN_MS
            && shown.insert(layer)
        {
            pull.saved = bytes;
        }
    }
}
