//! Defines `Contents`, the view of the whole registry. A registry may consist of several nodes, its members, and the
//! view is the same at each of them.

use std::sync::Arc;

use dockless_fetch::Fetcher;
use dockless_local::LocalStorage;
use dockless_oci::RepositoryName;
use dockless_runtime::Lru;

use crate::contents::history::TagHistory;
use crate::contents::indexes::StoredIndexes;
use crate::contents::listing::Listing;
use crate::contents::tag_order::TagOrders;
use crate::holders::Holders;
use crate::jobs::Jobs;
use crate::pull_counts::PullCounts;
use crate::reader::Reader;
use crate::scans::ScanResults;
use crate::stored::Stored;

mod catalog;
mod check;
mod deleted;
pub(crate) mod gather;
pub(crate) mod history;
pub(crate) mod indexes;
pub(crate) mod listing;
pub(crate) mod lookup;
mod objects;
mod referrers;
pub(crate) mod repository;
pub(crate) mod stand_in;
pub(crate) mod summaries;
pub(crate) mod tag_order;
mod tags;

/// Reads the repositories, tags, manifests, referrers and history of the registry, and asks other members as needed.
///
/// A method returns a complete result or an error, unless it returns [`Checked`](dockless_local::Checked),
/// which says whether entries may be missing.
pub struct Contents {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) pull_counts: Arc<PullCounts>,
    /// Reads only what this node stores.
    pub(crate) stored: Arc<Stored>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) scans: Arc<ScanResults>,
    /// Finds and asks the members that have a replica of a repository.
    pub(crate) holders: Arc<Holders>,
    pub(crate) history: Arc<TagHistory>,
    pub(crate) indexes: Arc<StoredIndexes>,
    pub(crate) listing: Listing,
    pub(crate) tag_orders: Arc<TagOrders>,
    /// For each repository, the position in the log of the metadata database at which this node last had the manifests
    /// of all the repository's S3 objects.
    pub(crate) gathered: Arc<Lru<RepositoryName, u64>>,
}
