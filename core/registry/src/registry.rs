//! The type [`Registry`] and its parts.

use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_meta::Ledger;
use dockless_meta::view::View;
use dockless_runtime::{MetricRegistry, Runtime};
use dockless_store::BlobStore;

use crate::error::Error;
use crate::gc;
use crate::inner::Inner;
use crate::mirror::Mirror;
use crate::mirror::report::{STATUS_MAX, SourceReport};
use crate::names::Names;
use crate::pulls::{Pull, Pulls};
use crate::settings::Settings;
use crate::source::Source;
use crate::statistics::{SpaceCollector, Statistics, TotalsCollector};
use crate::{scrub, sweep};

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
/// Methods without a [`Caller`](crate::Caller) do not check access; use [`Caller::may`](crate::Caller::may) before.
/// Futures can be dropped: a change then takes effect completely or not at all.
#[derive(Clone)]
pub struct Registry {
    pub(crate) inner: Arc<Inner>,
    pub(crate) mirror: Arc<Mirror>,
    pub(crate) pulls: Arc<Pulls>,
    /// Other nodes that may know newer changes of tags.
    pub(crate) names: Option<Arc<dyn Names>>,
    /// False for the requests of other nodes: replication is no use of an image.
    pub(crate) serves_clients: bool,
}

/// A handle that does not keep the registry alive.
pub(crate) struct WeakRegistry {
    inner: Weak<Inner>,
    mirror: Weak<Mirror>,
    pulls: Weak<Pulls>,
    names: Option<Weak<dyn Names>>,
}

impl WeakRegistry {
    pub(crate) fn upgrade(&self) -> Option<Registry> {
        let names = match &self.names {
            Some(names) => Some(names.upgrade()?),
            None => None,
        };
        let (inner, mirror, pulls) = (self.inner.upgrade()?, self.mirror.upgrade()?, self.pulls.upgrade()?);
        Some(Registry { inner, mirror, pulls, names, serves_clients: true })
    }
}

impl std::fmt::Debug for Registry {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Registry").field("settings", &self.inner.settings).finish_non_exhaustive()
    }
}

impl Registry {
    /// Creates a registry. Its background tasks run until [`Registry::stop`], or until the last handle is dropped.
    pub fn new(parts: Parts<'_>) -> Self {
        let statistics = Statistics::default();
        statistics.register(parts.metrics);
        parts.metrics.register_collector(Box::new(TotalsCollector(parts.ledger.clone())));
        let inner =
            Arc::new(Inner::new(parts.ledger, parts.blobs, parts.runtime, parts.settings, statistics));
        parts.metrics.register_collector(Box::new(SpaceCollector(Arc::downgrade(&inner))));
        let sweeping = sweep::run(Arc::downgrade(&inner), inner.runtime.clone(), inner.stopping());
        inner.runtime.spawn("upload sweep", sweeping);
        let mirror = Mirror::new(inner.clone(), parts.sources, parts.metrics);
        let pulls = Arc::new(Pulls::new(mirror.labels(), parts.metrics));
        let registry =
            Self { inner, mirror: Arc::new(mirror), pulls, names: parts.names, serves_clients: true };
        let collecting =
            gc::run(registry.downgrade(), registry.inner.runtime.clone(), registry.inner.stopping());
        registry.inner.runtime.spawn("garbage collector", collecting);
        let scrubbing =
            scrub::run(registry.downgrade(), registry.inner.runtime.clone(), registry.inner.stopping());
        registry.inner.runtime.spawn("scrub", scrubbing);
        registry
    }

    /// A handle that does not keep the registry alive.
    fn downgrade(&self) -> WeakRegistry {
        WeakRegistry {
            inner: Arc::downgrade(&self.inner),
            mirror: Arc::downgrade(&self.mirror),
            pulls: Arc::downgrade(&self.pulls),
            names: self.names.as_ref().map(Arc::downgrade),
        }
    }

    /// The same registry with other sources, or none. Requests of other nodes are served this way, so that two nodes do
    /// not ask each other in a loop.
    #[must_use]
    pub fn with_sources(&self, sources: Vec<Arc<dyn Source>>) -> Self {
        // The other nodes count these lookups.
        let metrics = MetricRegistry::new();
        let mirror = Mirror::new(self.inner.clone(), sources, &metrics);
        let pulls = Arc::new(Pulls::new(mirror.labels(), &metrics));
        Self {
            inner: self.inner.clone(),
            mirror: Arc::new(mirror),
            pulls,
            names: None,
            serves_clients: false,
        }
    }

    /// A view of the whole ledger, without access checks.
    pub fn snapshot(&self) -> Result<View, Error> {
        self.inner.view()
    }

    /// The settings in force.
    pub fn settings(&self) -> &Settings {
        &self.inner.settings
    }

    /// Ends the background tasks, then the ledger. Submitted changes are completed, later ones are refused. Call it
    /// after the servers have stopped; it can be called again.
    pub async fn stop(&self) -> Result<(), Error> {
        self.inner.begin_stop();
        if let Err(error) = self.inner.note_pulls().await {
            tracing::debug!(%error, "the latest pulls are not stored");
        }
        Ok(self.inner.ledger.stop().await?)
    }

    /// The status of all sources. Asks them concurrently, with a timeout of ten seconds. The result is not cached.
    pub async fn sources(&self) -> Vec<SourceReport> {
        self.mirror.report(STATUS_MAX).await
    }

    /// Like [`Registry::sources`], with the timeout `limit`. For a source that takes longer, the timeout is its
    /// problem.
    pub async fn sources_within(&self, limit: Duration) -> Vec<SourceReport> {
        self.mirror.report(limit).await
    }

    /// The latest [`PULLS_MAX`](crate::PULLS_MAX) pulls, newest first. HEAD requests do not count.
    pub fn pulls(&self) -> Vec<Pull> {
        self.pulls.list()
    }
}
