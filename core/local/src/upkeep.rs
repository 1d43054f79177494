//! The type [`Upkeep`], which wires the parts that keep the storage within its limits and intact.

use std::sync::Arc;

use dockless_runtime::MetricRegistry;
use dockless_spans::Layers;

use crate::collector::Collector;
use crate::fetch::Fetch;
use crate::gc::bin::LocalBin;
use crate::gc::eviction::Evictor;
use crate::gc::packer::Packer;
use crate::gc::{self, GarbageCollector};
use crate::quota::{Quotas, SpaceCollector};
use crate::scrub::{self, Scrubber};
use crate::settings::StorageSettings;
use crate::storage::LocalStorage;
use crate::sweep;
use crate::upload::Uploads;

/// The parts that work on a [`LocalStorage`].
#[derive(Clone)]
pub struct Upkeep {
    /// The indexes that allow random access to layers.
    pub layers: Arc<Layers>,
    pub gc: Arc<GarbageCollector>,
    /// Removes cached images when disk space is needed.
    pub evictor: Arc<Evictor>,
    /// The recycle bin for deleted images.
    pub bin: Arc<LocalBin>,
    pub quotas: Arc<Quotas>,
    /// Regularly verifies the stored blobs.
    pub scrubber: Arc<Scrubber>,
    pub uploads: Arc<Uploads>,
    /// `None` unless the blobs are on the disk.
    packer: Option<Arc<Packer>>,
}

impl Upkeep {
    /// Creates the parts and starts their background tasks, which end with the storage.
    pub fn start(local: &Arc<LocalStorage>, fetcher: &Arc<dyn Fetch>, metrics: &MetricRegistry) -> Self {
        let runtime = &local.runtime;
        let StorageSettings { data_directory, index, .. } = local.settings.clone();
        let layers = Arc::new(Layers::new(runtime.clone(), data_directory, index));
        layers.register(metrics);
        let gc = Arc::new(GarbageCollector::new(local.clone(), layers.clone()));
        let evictor = Arc::new(Evictor::new(local.clone(), gc.clone(), fetcher.clone()));
        let bin = Arc::new(LocalBin::new(gc.clone(), evictor.clone(), fetcher.clone()));
        let quotas = Arc::new(Quotas::new(local.clone(), bin.clone()));
        let scrubber = Arc::new(Scrubber::new(local.clone()));
        runtime.budget.register(Arc::<Evictor>::downgrade(&evictor));
        runtime.budget.register(Arc::<LocalBin>::downgrade(&bin));
        runtime.budget.register(Arc::<Layers>::downgrade(&layers));
        runtime.budget.register(Arc::<Quotas>::downgrade(&quotas));
        metrics.register_collector(Box::new(SpaceCollector(Arc::downgrade(&quotas))));
        let uploads = Arc::new(Uploads { local: local.clone(), gc: gc.clone(), quotas: quotas.clone() });
        sweep::start(&uploads);
        local.fleet.start(local.stopping());
        runtime.spawn("garbage collector", gc::run(Arc::downgrade(&gc), Arc::downgrade(fetcher)));
        scrub::start(&scrubber, Arc::downgrade(fetcher));
        let packer = Packer::start(&gc, &evictor, metrics);
        Self { layers, gc, evictor, bin, quotas, scrubber, uploads, packer }
    }

    /// Returns a handle for garbage collection that reaches other nodes and registries through `fetcher`.
    pub fn collector(&self, fetcher: Arc<dyn Fetch>) -> Collector {
        Collector { fetcher, gc: self.gc.clone(), evictor: self.evictor.clone(), packer: self.packer.clone() }
    }

    /// Applies changed settings for immutable tags, retention rules and quotas.
    pub fn replace_settings(&self, settings: StorageSettings) {
        let local = &self.uploads.local;
        self.quotas.replace(&settings.quotas);
        self.gc.uses.log.apply_settings(&settings, local.runtime.clock.unix_ms());
        local.current_settings.store(Arc::new(settings));
    }
}
