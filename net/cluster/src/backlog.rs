//! Tracks the blobs that this member of a cluster has not copied yet. The ledger, the cluster's replicated metadata,
//! lists the blobs that every member needs.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use dockless_meta::View;
use parking_lot::Mutex;

/// The progress of copying blobs. The task in `copies.rs` updates it. Status reports and the readiness check read it.
#[derive(Default)]
pub(crate) struct Backlog {
    /// The number of blobs left to copy.
    pub(crate) missing: AtomicU64,
    /// The index of the last ledger entry whose blobs are counted in `missing`.
    pub(crate) compared: AtomicU64,
    /// The time since which every round of copying has failed for at least one blob of an image; `None` if the last
    /// round had no such failure.
    pub(crate) lacks_layers_since: Mutex<Option<Duration>>,
}

pub(crate) fn has_no_blobs(view: &View) -> bool {
    view.blobs(None, 1).is_ok_and(|blobs| blobs.is_empty())
}
