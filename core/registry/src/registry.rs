//! The type [`Registry`], which wires the parts of a registry together.
//!
//! The *ledger* is the node's metadata database. A *source* is a place from which the node can fetch content that it
//! lacks: an upstream registry, a container engine or another node. A *member* is a node of the same cluster or swarm.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use dockless_contents::jobs::Jobs;
use dockless_contents::scans::ScanResults;
use dockless_contents::{
    Authors, Classifier, Contents, Pull, PullCount, Resolver, Stored, Views, add_savings,
};
use dockless_fetch::{Deltas, Fetcher, PushedLayers, Source};
use dockless_local::{
    Collector, Error, LocalStorage, NameSync, Names, SharedKeys, Upkeep, Uploads, VolumeStorage,
};
use dockless_meta::Ledger;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::{BoxFuture, MetricRegistry, Runtime, timeout};
use dockless_store::BlobStore;

use crate::decryption::DecryptionCache;
use crate::delete::Deleter;
use crate::deleted::{Bin, BinMembers, Purges};
use crate::layer_source::LayerSources;
use crate::layers::Indexer;
use crate::operations::holds::{Holds, Renamed};
use crate::operations::{Members, Tasks};
use crate::policy::TrustPolicy;
use crate::prefetch::Prefetcher;
use crate::push::{Pusher, Unacknowledged};
use crate::push_observer::PushObserver;
use crate::recent_pushes::RecentPushes;
use crate::replica::Replicas;
use crate::retention::RetentionRules;
use crate::running::RunningImages;
use crate::scan_writer::ScanWriter;
use crate::session::Sessions;
use crate::settings::Settings;

/// How long shutdown waits while it stores who made the latest changes. The wait is limited because a cluster without a
/// quorum cannot store anything.
const AUTHORS_SAVED_WITHIN: Duration = Duration::from_secs(1);

/// The inputs from which a registry is built.
pub struct Parts<'a> {
    /// Repositories, tags and manifests.
    pub ledger: Arc<dyn Ledger>,
    /// The bytes of blobs.
    pub blobs: Arc<dyn BlobStore>,
    /// Clock, tasks and disk.
    pub runtime: Runtime,
    pub settings: Settings,
    /// Sources of content that the ledger does not have. They are asked in the order of their kinds. Sources of
    /// the same kind are asked in the order of this list.
    pub sources: Vec<Arc<dyn Source>>,
    /// The interface for asking other nodes about newer changes of tags.
    pub names: Option<Arc<dyn Names>>,
    pub metrics: &'a MetricRegistry,
}

/// The registry of a node. Clones share its state.
///
/// It gives out content only through a [`Gate`](crate::Gate). A method of one of its parts checks access only if it
/// takes a [`Caller`](crate::Caller). Before any other method, call [`Caller::may`](crate::Caller::may). The futures of
/// these methods can be dropped: a change then takes effect completely or not at all.
#[derive(Clone)]
pub struct Registry {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) upkeep: Arc<Upkeep>,
    pub(crate) views: Arc<Views>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) layer_sources: Arc<LayerSources>,
    pub(crate) policy: Arc<TrustPolicy>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) pusher: Arc<Pusher>,
    deleter: Arc<Deleter>,
    bin: Arc<Bin>,
    scan_writer: Arc<ScanWriter>,
    pub(crate) collector: Arc<Collector>,
    retention: Arc<RetentionRules>,
    prefetcher: Arc<Prefetcher>,
    indexer: Arc<Indexer>,
    /// The clone with which the worker continues operations. The worker ends with the last handle that has this.
    pub(crate) resumer: Option<Arc<Self>>,
}

/// The state that a registry shares with the variants that `Registry::with_sources` creates.
pub(crate) struct Shared {
    settings: Arc<ArcSwap<Settings>>,
    sessions: Sessions,
    pub(crate) decryption: Arc<DecryptionCache>,
    pub(crate) recent_pushes: RecentPushes,
    push_observer: Arc<OnceLock<Weak<dyn PushObserver>>>,
    unacknowledged: Arc<Unacknowledged>,
    pub(crate) members: Members,
    pub(crate) holds: Arc<Holds>,
    pub(crate) renames: Tasks<Renamed>,
    purges: Arc<Purges>,
}

impl std::fmt::Debug for Registry {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Registry").field("settings", &self.local.settings).finish_non_exhaustive()
    }
}

impl Registry {
    pub(crate) fn build(parts: Parts<'_>) -> Self {
        let Parts { ledger, blobs, runtime, settings, sources, names, metrics } = parts;
        let local = Arc::new(LocalStorage::new(ledger, blobs, runtime, settings.for_storage(), metrics));
        let fetcher = Arc::new(Fetcher::new(local.clone(), NameSync(names), sources, metrics));
        let upkeep = Arc::new(Upkeep::start(&local, &(fetcher.clone() as _), metrics));
        let views = Views::start(upkeep.clone(), &fetcher, settings.scans.clone(), metrics);
        let shared = Shared {
            settings: Arc::new(ArcSwap::from_pointee(settings)),
            sessions: Sessions::new(local.clone()),
            decryption: Arc::default(),
            recent_pushes: RecentPushes::default(),
            push_observer: Arc::default(),
            unacknowledged: Arc::new(Unacknowledged::new(crate::push::UNACKNOWLEDGED_MAX)),
            members: Members::new(local.clone(), views.jobs.clone()),
            holds: Arc::new(Holds { local: local.clone(), jobs: views.jobs.clone() }),
            renames: Tasks::new("rename"),
            purges: Arc::new(Purges::new(local.runtime.clock.monotonic())),
        };
        let registry = Self::wire(Arc::new(shared), upkeep, fetcher, Arc::new(views));
        registry.retention.answer_members();
        registry.bin.answer_members();
        registry.shared.holds.answer_members();
        registry
    }

    /// Creates the parts of a registry. Each part depends only on those created before it.
    fn wire(shared: Arc<Shared>, upkeep: Arc<Upkeep>, fetcher: Arc<Fetcher>, views: Arc<Views>) -> Self {
        let local = fetcher.local.clone();
        let settings = &shared.settings;
        let Upkeep { gc, evictor, quotas, layers, uploads, .. } = &*upkeep;
        let Views { jobs, reader, classifier, scans, holders, contents, .. } = &*views;
        let decryption = settings.load().decryption.clone();
        let layer_sources =
            Arc::new(LayerSources { local: local.clone(), fetcher: fetcher.clone(), decryption });
        let policy = Arc::new(TrustPolicy {
            settings: settings.clone(),
            local: local.clone(),
            fetcher: fetcher.clone(),
            jobs: jobs.clone(),
            reader: reader.clone(),
            classifier: classifier.clone(),
            scans: scans.clone(),
            contents: contents.clone(),
            // Each variant gets its own caches, because a variant with fewer sources may miss a signature.
            caches: Arc::default(),
        });
        let replicas = Arc::new(Replicas {
            local: local.clone(),
            fetcher: fetcher.clone(),
            gc: gc.clone(),
            evictor: evictor.clone(),
            reader: reader.clone(),
        });
        let pusher = Arc::new(Pusher {
            settings: settings.clone(),
            local: local.clone(),
            fetcher: fetcher.clone(),
            gc: gc.clone(),
            quotas: quotas.clone(),
            reader: reader.clone(),
            uploads: uploads.clone(),
            policy: policy.clone(),
            replicas: replicas.clone(),
            observer: shared.push_observer.clone(),
            unacknowledged: shared.unacknowledged.clone(),
        });
        let running = Arc::new(RunningImages {
            local: local.clone(),
            fetcher: fetcher.clone(),
            contents: contents.clone(),
        });
        let deleter = Arc::new(Deleter {
            running,
            is_forced: false,
            local: local.clone(),
            fetcher: fetcher.clone(),
            gc: gc.clone(),
            pull_counts: views.shared.pull_counts.clone(),
            contents: contents.clone(),
            replicas: replicas.clone(),
        });
        let scan_writer = Arc::new(ScanWriter {
            local: local.clone(),
            uploads: uploads.clone(),
            pusher: pusher.clone(),
            scans: scans.clone(),
        });
        let collector = Arc::new(upkeep.collector(fetcher.clone()));
        let retention = Arc::new(RetentionRules {
            local: local.clone(),
            fetcher: fetcher.clone(),
            gc: gc.clone(),
            local_bin: upkeep.bin.clone(),
            contents: contents.clone(),
            holders: holders.clone(),
        });
        let members = BinMembers {
            local: local.clone(),
            fetcher: fetcher.clone(),
            jobs: jobs.clone(),
            local_bin: upkeep.bin.clone(),
        };
        let bin = Arc::new(Bin {
            local: local.clone(),
            fetcher: fetcher.clone(),
            members: Arc::new(members),
            authors: views.shared.authors.clone(),
            pusher: pusher.clone(),
            retention: retention.clone(),
            purges: shared.purges.clone(),
        });
        let prefetcher = Arc::new(Prefetcher {
            fetcher: fetcher.clone(),
            reader: reader.clone(),
            contents: contents.clone(),
            policy: policy.clone(),
        });
        let indexer = Arc::new(Indexer {
            local: local.clone(),
            fetcher: fetcher.clone(),
            layers: layers.clone(),
            layer_sources: layer_sources.clone(),
            reader: reader.clone(),
            uploads: uploads.clone(),
            pusher: pusher.clone(),
        });
        Self {
            local,
            fetcher,
            upkeep,
            views,
            shared,
            layer_sources,
            policy,
            replicas,
            pusher,
            deleter,
            bin,
            scan_writer,
            collector,
            retention,
            prefetcher,
            indexer,
            resumer: None,
        }
    }

    /// Answers queries about the content of the whole registry, and asks other members as needed.
    pub fn contents(&self) -> &Contents {
        &self.views.contents
    }

    /// Answers queries about the content that this node stores.
    pub fn stored(&self) -> &Stored {
        &self.views.stored
    }

    /// Finds the user who made a push or a deletion.
    pub fn authors(&self) -> &Arc<Authors> {
        &self.views.shared.authors
    }

    /// Finds out whether repositories and blobs exist.
    pub fn resolver(&self) -> &Resolver {
        &self.views.reader
    }

    /// Receives blobs.
    pub fn uploads(&self) -> &Uploads {
        &self.upkeep.uploads
    }

    /// Stores manifests and tags.
    pub fn pusher(&self) -> &Pusher {
        &self.pusher
    }

    /// Deletes content.
    pub fn deleter(&self) -> &Deleter {
        &self.deleter
    }

    /// Lists, restores and purges deleted images.
    pub fn bin(&self) -> &Bin {
        &self.bin
    }

    /// Applies retention.
    pub fn retention(&self) -> &RetentionRules {
        &self.retention
    }

    /// Knows which images run where.
    pub fn running(&self) -> &RunningImages {
        &self.deleter.running
    }

    /// Collects garbage.
    pub fn collector(&self) -> &Collector {
        &self.collector
    }

    /// Keeps copies for other nodes.
    pub fn replicas(&self) -> &Replicas {
        &self.replicas
    }

    /// Applies the trust policy.
    pub fn policy(&self) -> &TrustPolicy {
        &self.policy
    }

    /// Distinguishes images from other artifacts.
    pub fn classifier(&self) -> &Classifier {
        &self.views.classifier
    }

    /// Reads scan results.
    pub fn scans(&self) -> &ScanResults {
        &self.views.scans
    }

    /// Stores scan results.
    pub fn scan_writer(&self) -> &ScanWriter {
        &self.scan_writer
    }

    /// Fetches images in advance.
    pub fn prefetcher(&self) -> &Prefetcher {
        &self.prefetcher
    }

    /// Indexes layers.
    pub fn indexer(&self) -> &Indexer {
        &self.indexer
    }

    /// A variant of this registry that uses only `sources`, which may be empty. Such a variant serves the requests of
    /// other nodes, so that two nodes do not ask each other in a loop.
    #[must_use]
    pub fn with_sources(&self, sources: Vec<Arc<dyn Source>>) -> Self {
        // These metrics are discarded, because the requesting nodes count the lookups.
        let metrics = MetricRegistry::new();
        let fetcher = Arc::new(self.fetcher.with_sources(sources, &metrics));
        let views = Arc::new(Views::new(self.views.shared.clone(), &fetcher, &metrics));
        Self::wire(self.shared.clone(), self.upkeep.clone(), fetcher, views)
    }

    /// The state that is kept between the requests of a client.
    pub fn sessions(&self) -> &Sessions {
        &self.shared.sessions
    }

    /// The secret keys of the registry.
    pub fn shared_keys(&self) -> SharedKeys<'_> {
        self.local.shared_keys()
    }

    /// The layers that were pushed or pulled through this node earlier, for the remote repository that the node caches
    /// under the name `copy`. `None` if the node has no data directory.
    pub fn pushed_layers(&self, copy: &RepositoryName) -> Option<PushedLayers> {
        self.deltas().pushed_layers(copy)
    }

    pub(crate) fn deltas(&self) -> &Arc<Deltas> {
        &self.fetcher.downloads.deltas
    }

    /// The jobs that one member runs on behalf of all members.
    pub fn jobs(&self) -> &Arc<Jobs> {
        &self.views.jobs
    }

    /// The settings in force.
    pub fn settings(&self) -> Arc<Settings> {
        self.shared.settings.load_full()
    }

    /// Replaces the rules for immutable tags, retention, quotas and trust. The other settings must be unchanged.
    pub fn replace_settings(&self, settings: Settings) {
        self.upkeep.replace_settings(settings.for_storage());
        self.shared.settings.store(Arc::new(settings));
    }

    /// Ends the background tasks, then the ledger. Submitted changes are completed, later ones are refused. Call it
    /// after the servers have stopped; it is safe to call more than once.
    pub fn stop(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.local.begin_stop();
            if let Err(error) = self.views.shared.pull_counts.synchronize(&self.local.runtime).await {
                tracing::warn!(%error, "saving pull counts at shutdown failed; the latest ones are lost");
            }
            if let Err(error) = self.upkeep.gc.uses.note_pulls().await {
                tracing::debug!(%error, "storing the latest pull times at shutdown failed; garbage collection will not see them");
            }
            let saving = timeout(&*self.local.runtime.clock, AUTHORS_SAVED_WITHIN, self.authors().save());
            if !matches!(saving.await, Ok(Ok(()))) {
                tracing::debug!("storing who made the latest changes failed at shutdown; they show no user");
            }
            Ok(self.local.ledger.stop().await?)
        })
    }

    /// The latest `PULLS_MAX` pulls, newest first. HEAD requests do not count.
    pub fn pulls(&self) -> Vec<Pull> {
        let mut pulls = self.views.pulls.list();
        add_savings(self.deltas(), &mut pulls);
        pulls
    }

    /// The log of responses that neither other members nor the upstream registry confirmed. It lists served tags and
    /// acknowledged pushes.
    pub fn unconfirmed_answers(&self) -> &dockless_contents::UnconfirmedAnswers {
        &self.views.unconfirmed
    }

    /// Counts the pulls of the manifest `digest` from this node. If `digest` is `None`, counts the pulls of all images
    /// of the repository. `HEAD` requests do not count.
    pub fn pull_count(&self, repository: &RepositoryName, digest: Option<&Digest>) -> PullCount {
        self.views.shared.pull_counts.get(repository, digest)
    }

    /// Marks a blob as missing, because its file turned out to be damaged when it was read as a `BlobBody::File`.
    pub fn report_damaged(&self, digest: &Digest) {
        self.local.note_missing(digest);
    }

    /// Connects the storage of container volumes. A second call has no effect.
    pub fn set_volumes(&self, volumes: Weak<dyn VolumeStorage>) {
        let _ = self.upkeep.quotas.volumes.set(volumes);
    }

    /// The volumes, once they are connected.
    pub fn volumes(&self) -> Option<Arc<dyn VolumeStorage>> {
        self.upkeep.quotas.volumes.get()?.upgrade()
    }

    /// Fails with [`Error::QuotaExceeded`] if the container volume that belongs to `repository` cannot grow by `bytes`.
    pub async fn check_quota(&self, repository: &RepositoryName, bytes: u64) -> Result<(), Error> {
        self.upkeep.quotas.check_growth(repository, bytes).await
    }
}
