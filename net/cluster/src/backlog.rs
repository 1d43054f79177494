//! The blobs of the ledger that this member has not copied yet.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use dockless_meta::View;
use parking_lot::Mutex;

/// `copies.rs` writes it. Surveys, problems and readiness read it.
#[derive(Default)]
pub(crate) struct Backlog {
    /// Their number.
    pub(crate) missing: AtomicU64,
    /// The number of the last entry whose blobs are counted in `missing`.
    pub(crate) compared: AtomicU64,
    /// Since when each round of copying has left a blob of an image behind.
    pub(crate) lacks_layers_since: Mutex<Option<Duration>>,
}

pub(crate) fn has_no_blobs(view: &View) -> bool {
    view.blobs(None, 1).is_ok_and(|blobs| blobs.is_empty())
}
