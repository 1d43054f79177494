//! The type [`Views`], which creates and connects the components that read a registry's content.
//!
//! The components read from this node and from its *sources*: other places with content, such as container engines,
//! other nodes and upstream registries.

use std::sync::Arc;

use dockless_fetch::{Fetcher, Mirror, ReadAhead};
use dockless_local::{KeptLists, Upkeep};
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::{Lru, MetricRegistry};

use crate::authors::Authors;
use crate::classifier::Classifier;
use crate::contents::Contents;
use crate::contents::history::TagHistory;
use crate::contents::indexes::StoredIndexes;
use crate::contents::listing::Listing;
use crate::contents::tag_order::TagOrders;
use crate::holders::Holders;
use crate::jobs::Jobs;
use crate::pull_counts::PullCounts;
use crate::pulls::Pulls;
use crate::reader::Reader;
use crate::resolver::Resolver;
use crate::scans::record::ParsedTables;
use crate::scans::{ScanResults, ScanScope};
use crate::stored::Stored;
use crate::stored::name_cache::NameCache;
use crate::stored::usage::RecentUsage;
use crate::unconfirmed::UnconfirmedAnswers;

/// The maximum number of repositories for which this node remembers that it has gathered the manifests of all S3
/// objects. Other repositories are checked again.
const GATHERED_MAX: usize = 10_000;

/// The number of images that are remembered as pulled from a source.
const PULLED_MAX: usize = 10_000;

/// The parts that read a registry with one set of sources.
pub struct Views {
    pub jobs: Arc<Jobs>,
    pub pulls: Arc<Pulls>,
    pub unconfirmed: Arc<UnconfirmedAnswers>,
    pub mirror: Arc<Mirror>,
    pub reader: Arc<Reader>,
    pub classifier: Arc<Classifier>,
    pub scans: Arc<ScanResults>,
    pub holders: Arc<Holders>,
    pub stored: Arc<Stored>,
    pub contents: Arc<Contents>,
    pub shared: Arc<SharedViews>,
}

/// The state that is the same whichever sources a registry has.
pub struct SharedViews {
    /// Finds the user who made a push or deletion.
    pub authors: Arc<Authors>,
    /// How often this node has served each image.
    pub pull_counts: Arc<PullCounts>,
    upkeep: Arc<Upkeep>,
    scans: Vec<ScanScope>,
    jobs: Arc<Jobs>,
    history: Arc<TagHistory>,
    indexes: Arc<StoredIndexes>,
    name_cache: Arc<NameCache>,
    listing: Listing,
    tag_orders: Arc<TagOrders>,
    usage: Arc<RecentUsage>,
    /// For each repository, the index of the metadata log at which all its S3 objects had their manifests here.
    gathered: Arc<Lru<RepositoryName, u64>>,
    pulled_from_sources: Arc<Lru<(RepositoryName, Digest), ()>>,
}

impl Views {
    /// Creates the views and starts their background tasks, which end with the storage. `scans` are this node's scans.
    pub fn start(
        upkeep: Arc<Upkeep>,
        fetcher: &Arc<Fetcher>,
        scans: Vec<ScanScope>,
        metrics: &MetricRegistry,
    ) -> Self {
        let local = &fetcher.local;
        let jobs = local.jobs.clone();
        let shared = SharedViews {
            authors: Authors::start(Holders { fetcher: fetcher.clone(), jobs: jobs.clone() }),
            indexes: StoredIndexes::new(local.clone(), &jobs),
            history: TagHistory::new(local.clone(), Arc::downgrade(fetcher), &jobs),
            upkeep,
            scans,
            jobs,
            pull_counts: PullCounts::start(local),
            name_cache: Arc::default(),
            listing: Listing::default(),
            tag_orders: Arc::default(),
            usage: Arc::default(),
            gathered: Arc::new(Lru::new(GATHERED_MAX)),
            pulled_from_sources: Arc::new(Lru::new(PULLED_MAX)),
        };
        let views = Self::new(Arc::new(shared), fetcher, metrics);
        views.contents.answer_members();
        views
    }

    /// Creates the views for the sources of `fetcher`. Each part depends only on the parts that are created before it.
    pub fn new(shared: Arc<SharedViews>, fetcher: &Arc<Fetcher>, metrics: &MetricRegistry) -> Self {
        let local = &fetcher.local;
        let jobs = shared.jobs.clone();
        let pulls = Arc::new(Pulls::new(&fetcher.sources.labels(), metrics));
        let unconfirmed = Arc::new(UnconfirmedAnswers::new(local.runtime.clock.clone(), metrics));
        let mirror = Arc::new(Mirror::new(fetcher.clone()));
        let stored = Arc::new(Stored {
            local: local.clone(),
            fetcher: fetcher.clone(),
            evictor: shared.upkeep.evictor.clone(),
            scrubber: shared.upkeep.scrubber.clone(),
            authors: shared.authors.clone(),
            usage: shared.usage.clone(),
            name_cache: shared.name_cache.clone(),
            size_orders: Arc::default(),
        });
        let reader = Arc::new(Reader {
            resolver: Resolver { local: local.clone(), fetcher: fetcher.clone(), mirror: mirror.clone() },
            read_ahead: Arc::new(ReadAhead::new(fetcher.clone())),
            gc: shared.upkeep.gc.clone(),
            pulls: pulls.clone(),
            pull_counts: shared.pull_counts.clone(),
            pulled_from_sources: shared.pulled_from_sources.clone(),
        });
        let classifier = Arc::new(Classifier::new(reader.clone()));
        let scans = Arc::new(ScanResults {
            scopes: shared.scans.clone(),
            tables: ParsedTables::default(),
            searches: KeptLists::default(),
            local: local.clone(),
            fetcher: fetcher.clone(),
            jobs: jobs.clone(),
            reader: reader.clone(),
            classifier: classifier.clone(),
        });
        let holders = Arc::new(Holders { fetcher: fetcher.clone(), jobs: jobs.clone() });
        let contents = Arc::new(Contents {
            local: local.clone(),
            fetcher: fetcher.clone(),
            jobs: jobs.clone(),
            pull_counts: shared.pull_counts.clone(),
            stored: stored.clone(),
            reader: reader.clone(),
            scans: scans.clone(),
            holders: holders.clone(),
            history: shared.history.clone(),
            indexes: shared.indexes.clone(),
            listing: shared.listing.clone(),
            tag_orders: shared.tag_orders.clone(),
            gathered: shared.gathered.clone(),
        });
        Self {
            jobs,
            pulls,
            unconfirmed,
            mirror,
            reader,
            classifier,
            scans,
            holders,
            stored,
            contents,
            shared,
        }
    }
}
