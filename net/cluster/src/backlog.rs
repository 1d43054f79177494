//! The blobs of the ledger that this member has not copied yet.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use dockless_meta::View;
use parking_lot::Mutex;

/// The progress of copying blobs. `copies.rs` writes it; surveys, problems and readiness read it.
#[derive(Default)]
pub(crate) struct Backlog {
    /// The number of blobs left to copy.
    pub(crate) missing: AtomicU64,
    /// The number of the last entry whose blobs are counted in `missing`.
    pub(crate) compared: AtomicU64,
    /// Since when every round of copying has failed for at least one blob of an image.
    pub(crate) lacks_layers_since: Mutex<Option<Duration>>,
}

pub(crate) fn has_no_blobs(view: &View) -> bool {
    view.blobs(None, 1).is_ok_and(|blobs| blobs.is_empty())
}
