//! The view of the whole registry, which is the same at every member.

use std::sync::Arc;

use dockless_fetch::Fetcher;
use dockless_local::LocalStorage;
use dockless_oci::RepositoryName;
use dockless_runtime::Lru;

use crate::contents::history::TagHistory;
use crate::contents::listing::Listing;
use crate::contents::tag_order::TagOrders;
use crate::holders::Holders;
use crate::jobs::Jobs;
use crate::pull_counts::PullCounts;
use crate::reader::Reader;
use crate::scans::ScanResults;
use crate::stored::Stored;

mod catalog;
pub(crate) mod check;
pub(crate) mod gather;
pub(crate) mod history;
pub(crate) mod listing;
mod objects;
mod referrers;
pub(crate) mod repository;
pub(crate) mod stand_in;
pub(crate) mod summaries;
pub(crate) mod tag_order;
mod tags;

/// The repositories, tags, manifests, referrers and history of the registry. It asks other members as needed. A result is
/// complete, an error, or [`Checked`](crate::contents::check::Checked).
pub struct Contents {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) pull_counts: Arc<PullCounts>,
    pub(crate) stored: Arc<Stored>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) scans: Arc<ScanResults>,
    pub(crate) holders: Arc<Holders>,
    pub(crate) history: Arc<TagHistory>,
    pub(crate) listing: Listing,
    pub(crate) tag_orders: Arc<TagOrders>,
    /// For each repository, the newest ledger command up to which this node has the manifests of all its S3 objects.
    pub(crate) gathered: Arc<Lru<RepositoryName, u64>>,
}
