//! The type [`Registry`] and its parts.

use std::sync::Arc;
use std::time::Duration;

use dockless_meta::Ledger;
use dockless_meta::view::View;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::{BoxFuture, Lru, MetricRegistry, Runtime};
use dockless_store::BlobStore;

use crate::decryption::DecryptionCache;
use crate::deltas::cache::{self as delta_cache, DeltaCache};
use crate::error::Error;
use crate::gate::RecentPushes;
use crate::gc::eviction::Evictor;
use crate::gc::{self, GarbageCollector};
use crate::history::TagHistory;
use crate::jobs::Jobs;
use crate::layers::Layers;
use crate::listing::Listing;
use crate::local::LocalStorage;
use crate::mirror::Mirror;
use crate::mirror::report::{STATUS_MAX, SourceReport};
use crate::name_cache::NameCache;
use crate::names::{NameSync, Names};
use crate::policy::PolicyCaches;
use crate::pull_counts::{self, PullCounts};
use crate::pulls::{Pull, Pulls};
use crate::quota::{Quotas, SpaceCollector};
use crate::scrub::{self, Scrubber};
use crate::settings::Settings;
use crate::source::{Source, SourceKind};
use crate::statistics::{Statistics, TotalsCollector};
use crate::sweep;
use crate::tag_order::TagOrders;
use crate::usage::RecentUsage;

/// The number of promised blobs that are remembered: those of about a thousand pushes.
const PROMISED_MAX: usize = 20_000;

/// The number of repositories whose objects are remembered as complete. Those of the others are looked at again.
const GATHERED_MAX: usize = 10_000;

/// The number of images that are remembered as pulled from a source.
const PULLED_MAX: usize = 10_000;

/// The parts of a registry.
pub struct Parts<'a> {
    /// Repositories, tags and manifests.
    pub ledger: Arc<dyn Ledger>,
    /// The bytes of blobs.
    pub blobs: Arc<dyn BlobStore>,
    /// Clock, tasks and disk.
    pub runtime: Runtime,
    /// The settings.
    pub settings: Settings,
    /// Sources of content that the ledger does not have. They are asked in the order of their kinds, then in this
    /// order.
    pub sources: Vec<Arc<dyn Source>>,
    /// Other nodes that may know newer changes of tags.
    pub names: Option<Arc<dyn Names>>,
    /// The metrics.
    pub metrics: &'a MetricRegistry,
}

/// The registry of a node. Clones share its state.
///
/// It gives out content only through a [`Gate`](crate::Gate).
/// Methods without a [`Caller`](crate::Caller) do not check access; use [`Caller::may`](crate::Caller::may) before.
/// Futures can be dropped: a change then takes effect completely or not at all.
#[derive(Clone)]
pub struct Registry {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) mirror: Arc<Mirror>,
    pub(crate) pulls: Arc<Pulls>,
    pub(crate) pull_counts: Arc<PullCounts>,
    pub(crate) name_cache: Arc<NameCache>,
    pub(crate) listing: Listing,
    pub(crate) tag_orders: Arc<TagOrders>,
    pub(crate) gc: Arc<GarbageCollector>,
    pub(crate) evictor: Arc<Evictor>,
    pub(crate) usage: Arc<RecentUsage>,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) scrubber: Arc<Scrubber>,
    pub(crate) layers: Arc<Layers>,
    pub(crate) decryption: Arc<DecryptionCache>,
    /// Blobs that only a source had when a client was told that they exist. The client does not upload them.
    pub(crate) promised: Arc<Lru<(RepositoryName, Digest), ()>>,
    /// For each repository, the number of the newest command up to which its objects are complete.
    pub(crate) gathered: Arc<Lru<RepositoryName, u64>>,
    /// Images that this node pulled from an engine or another member. They are not indexed in the background.
    pub(crate) pulled_from_sources: Arc<Lru<(RepositoryName, Digest), ()>>,
    pub(crate) policy: Arc<PolicyCaches>,
    pub(crate) recent_pushes: Arc<RecentPushes>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) history: Arc<TagHistory>,
}

impl std::fmt::Debug for Registry {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Registry").field("settings", &self.local.settings).finish_non_exhaustive()
    }
}

impl Registry {
    /// Creates a registry. Its background tasks run until [`Registry::stop`], or until the last handle is dropped.
    pub fn new(parts: Parts<'_>) -> Self {
        let statistics = Statistics::default();
        statistics.register(parts.metrics);
        parts.metrics.register_collector(Box::new(TotalsCollector(parts.ledger.clone())));
        let local =
            Arc::new(LocalStorage::new(parts.ledger, parts.blobs, parts.runtime, parts.settings, statistics));
        let mirror =
            Arc::new(Mirror::new(local.clone(), NameSync(parts.names), parts.sources, parts.metrics));
        let pulls = Arc::new(Pulls::new(&mirror.labels(), parts.metrics));
        let Settings { data_directory, index, .. } = local.settings.clone();
        let layers = Arc::new(Layers::new(local.runtime.clone(), data_directory, index));
        layers.register(parts.metrics);
        let gc = Arc::new(GarbageCollector::new(local.clone(), layers.clone()));
        let evictor = Arc::new(Evictor::new(local.clone(), gc.clone(), mirror.clone()));
        local.runtime.budget.register(Arc::<Evictor>::downgrade(&evictor));
        local.runtime.budget.register(Arc::<Layers>::downgrade(&layers));
        let quotas = Arc::new(Quotas::new(local.clone()));
        let scrubber = Arc::new(Scrubber::new(local.clone()));
        parts.metrics.register_collector(Box::new(SpaceCollector(Arc::downgrade(&quotas))));
        let (runtime, stopping, sources) = (&local.runtime, || local.stopping(), || Arc::downgrade(&mirror));
        let sweeping =
            sweep::run(Arc::downgrade(&local), Arc::downgrade(&quotas), runtime.clone(), stopping());
        runtime.spawn("upload sweep", sweeping);
        runtime
            .spawn("garbage collector", gc::run(Arc::downgrade(&gc), sources(), runtime.clone(), stopping()));
        runtime.spawn("scrub", scrub::run(Arc::downgrade(&scrubber), sources(), runtime.clone(), stopping()));
        local.deltas.register(parts.metrics);
        if let Some(cache) = &local.deltas.cache {
            runtime.budget.register(Arc::<DeltaCache>::downgrade(cache));
            runtime
                .spawn("trim deltas", delta_cache::trim(Arc::downgrade(&local), cache.clone(), stopping()));
        }
        let pull_counts = Arc::new(PullCounts::new(&local.settings));
        runtime.spawn("save pull counts", pull_counts::run(pull_counts.clone(), runtime.clone(), stopping()));
        let (promised, gathered) = (Arc::new(Lru::new(PROMISED_MAX)), Arc::new(Lru::new(GATHERED_MAX)));
        let jobs = Arc::<Jobs>::default();
        Self {
            history: TagHistory::new(local.clone(), &jobs),
            local,
            mirror,
            pulls,
            pull_counts,
            name_cache: Arc::default(),
            listing: Listing::default(),
            tag_orders: Arc::default(),
            gc,
            evictor,
            usage: Arc::default(),
            quotas,
            scrubber,
            layers,
            decryption: Arc::default(),
            promised,
            gathered,
            pulled_from_sources: Arc::new(Lru::new(PULLED_MAX)),
            policy: Arc::default(),
            recent_pushes: Arc::default(),
            jobs,
        }
    }

    /// The same registry with other sources, or none. Requests of other nodes are served this way, so that two nodes do
    /// not ask each other in a loop.
    #[must_use]
    pub fn with_sources(&self, sources: Vec<Arc<dyn Source>>) -> Self {
        // The other nodes count these lookups.
        let metrics = MetricRegistry::new();
        let mirror = Arc::new(self.mirror.with_sources(sources, &metrics));
        let pulls = Arc::new(Pulls::new(&mirror.labels(), &metrics));
        // With fewer sources it may miss a signature, so it keeps its verdicts to itself.
        Self { mirror, pulls, policy: Arc::default(), ..self.clone() }
    }

    /// A view of the whole ledger, without access checks.
    pub fn snapshot(&self) -> Result<View, Error> {
        self.local.view()
    }

    /// The work that one member does for all.
    pub fn jobs(&self) -> &Arc<Jobs> {
        &self.jobs
    }

    /// The settings in force.
    pub fn settings(&self) -> Arc<Settings> {
        self.local.settings()
    }

    /// Applies other immutable tags, retention rules, quotas and trust policies. The other fields must be unchanged.
    pub fn replace_settings(&self, settings: Settings) {
        self.quotas.replace(&settings.quotas);
        self.gc.uses.log.apply_settings(&settings, self.local.runtime.clock.unix_ms());
        self.local.current_settings.store(Arc::new(settings));
    }

    /// Whether pulls of missing images fall through to a registry that is being moved in.
    pub fn is_moving_in(&self) -> bool {
        self.mirror.is_moving_in()
    }

    /// Mirrors these upstream registries from now on, and falls through to those that are being moved in. One that it
    /// has already keeps its health and caches; running downloads finish.
    pub fn replace_upstreams(&self, upstreams: &[Arc<dyn Source>]) {
        self.mirror.replace_upstreams(upstreams, |labels| self.pulls.add_sources(labels));
    }

    /// Ends the background tasks, then the ledger. Submitted changes are completed, later ones are refused. Call it
    /// after the servers have stopped; it can be called again.
    pub fn stop(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.local.begin_stop();
            self.pull_counts.synchronize(&self.local.runtime).await;
            if let Err(error) = self.gc.uses.note_pulls().await {
                tracing::debug!(%error, "storing the latest pull times at shutdown failed; garbage collection will not see them");
            }
            Ok(self.local.ledger.stop().await?)
        })
    }

    /// The status of all sources. Asks them concurrently, with a timeout of ten seconds. The result is not cached.
    pub fn sources(&self) -> BoxFuture<'_, Vec<SourceReport>> {
        Box::pin(async move { self.mirror.report(STATUS_MAX, &|_| true).await })
    }

    /// Like [`Registry::sources`], for some kinds of them and with the timeout `limit`. For a source that takes longer,
    /// the timeout is its problem.
    pub fn sources_within<'a>(
        &'a self,
        limit: Duration,
        is_asked: &'a (dyn Fn(SourceKind) -> bool + Sync),
    ) -> BoxFuture<'a, Vec<SourceReport>> {
        Box::pin(self.mirror.report(limit, is_asked))
    }

    /// The latest [`PULLS_MAX`](crate::PULLS_MAX) pulls, newest first. HEAD requests do not count.
    pub fn pulls(&self) -> Vec<Pull> {
        let mut pulls = self.pulls.list();
        self.local.deltas.add_savings(&mut pulls);
        pulls
    }
}
