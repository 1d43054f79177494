//! Tracks the progress of downloads in which one member sends a whole blob. Downloads that come in pieces from many
//! members are tracked by `Pieces` instead.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use dockless_oci::{Digest, RepositoryName};
use dockless_rest::nodes::Transfer;
use parking_lot::Mutex;

/// The running downloads.
#[derive(Default)]
pub(crate) struct DirectDownloads(Mutex<Vec<Weak<Mutex<Transfer>>>>);

/// The handle of one download. The download is listed as running until the handle is dropped.
pub(super) struct DirectDownload(Arc<Mutex<Transfer>>);

impl DirectDownloads {
    /// Registers the download of a blob whose first `held` bytes are already here.
    pub(super) fn begin(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        size: u64,
        held: u64,
    ) -> DirectDownload {
        let repository = repository.clone();
        let digest = digest.clone();
        let transfer =
            Transfer { digest, repository, size, held, received: BTreeMap::new(), sent: BTreeMap::new() };
        let transfer = Arc::new(Mutex::new(transfer));
        let mut running = self.0.lock();
        running.retain(|download| download.strong_count() > 0);
        running.push(Arc::downgrade(&transfer));
        DirectDownload(transfer)
    }

    /// Adds the downloads to `transfers`. If a blob already has an entry there, its download is merged into that entry.
    pub(crate) fn add_to(&self, transfers: &mut Vec<Transfer>) {
        for download in self.0.lock().iter().filter_map(Weak::upgrade) {
            let download = download.lock().clone();
            let Some(known) = transfers.iter_mut().find(|known| known.digest == download.digest) else {
                transfers.push(download);
                continue;
            };
            known.held = known.held.max(download.held);
            for (sender, bytes) in download.received {
                *known.received.entry(sender).or_default() += bytes;
            }
        }
    }
}

impl DirectDownload {
    /// Records that the member with the display name `sender` has sent `bytes` more bytes.
    pub(super) fn advance(&self, sender: String, bytes: u64) {
        let mut transfer = self.0.lock();
        transfer.held += bytes;
        *transfer.received.entry(sender).or_default() += bytes;
    }
}
