//! Finds the layers that this node's own replicas lack, and fetches them from other members.
//!
//! A *replica holder* is a member that is chosen to store a repository. The *ledger* is this node's metadata store.

use std::collections::BTreeSet;
use std::sync::Arc;

use dockless_meta::View;
use dockless_oci::{Digest, RepositoryName};
use dockless_peers::LocalReplicas as _;
use dockless_peers::ledger::blobs_of;
use dockless_registry::{Error, RequestContext};
use dockless_runtime::Backoff;

use super::offer::BATCH;
use super::{RETRY_MAX, RETRY_MIN, Replication};

impl Replication {
    /// Whether a blob is missing here, and belongs to an image that needs replicas. If the ledger cannot be read, the
    /// blob counts as missing.
    pub(super) fn lacks(&self, view: &View, repository: &RepositoryName, blob: &Digest) -> bool {
        if matches!(view.blob(repository, blob), Ok(Some(_))) {
            return false;
        }
        let Ok(images) = view.referencing(repository, blob, BATCH) else { return true };
        let has_expired = |image| matches!(self.offer_of(view, repository, image), Ok(None));
        // A full batch may omit further images, so assume that one of them still needs the blob.
        images.len() == BATCH || !images.iter().all(has_expired)
    }

    /// Lists the layers of a repository that are missing on this node. Reads all manifests of the repository, but stops
    /// early once about `BATCH` layers are found.
    pub(crate) async fn missing_layers(
        self: &Arc<Self>,
        repository: &RepositoryName,
    ) -> Result<BTreeSet<Digest>, Error> {
        let this = self.clone();
        let repository = repository.clone();
        self.peers.runtime.blocking("count the layers", move || this.read_missing_layers(&repository)).await?
    }

    fn read_missing_layers(&self, repository: &RepositoryName) -> Result<BTreeSet<Digest>, Error> {
        let view = self.peers.registry.stored().view()?;
        let mut missing = BTreeSet::new();
        let mut after = None;
        while missing.len() < BATCH {
            let page = view.manifests(repository, after.as_ref(), BATCH)?;
            for manifest in &page {
                for blob in blobs_of(&view, repository, manifest)? {
                    // An image that has expired needs no replica.
                    if view.blob(repository, &blob)?.is_none()
                        && self.offer_of(&view, repository, manifest)?.is_some()
                    {
                        missing.insert(blob);
                    }
                }
            }
            after = page.last().cloned();
            if after.is_none() {
                break;
            }
        }
        Ok(missing)
    }

    /// If this node is a replica holder, fetches `layers`, which another member has confirmed that it stores. That
    /// member might never offer them to this node by itself.
    pub(super) fn fetch_lacking(self: &Arc<Self>, repository: &RepositoryName, layers: &BTreeSet<Digest>) {
        if layers.is_empty() || !self.state.role_in(repository).is_holder {
            return;
        }
        let this = self.clone();
        let repository = repository.clone();
        let layers = layers.clone();
        self.peers.spawn("fetch lacking layers", async move {
            if this.fetch_layers(&repository, &layers).await {
                return;
            }
            // Only one task for each repository keeps trying.
            let is_first_task = this.completing.lock().insert(repository.clone());
            if is_first_task {
                this.keep_fetching(&repository).await;
                this.completing.lock().remove(&repository);
            }
        });
    }

    /// Retries until the cause of the failure, such as a full disk, is gone. Otherwise the next attempt would come with
    /// the next confirmation, which may be hours away.
    async fn keep_fetching(self: &Arc<Self>, repository: &RepositoryName) {
        for failures in 0.. {
            self.peers.runtime.clock.sleep(Backoff::new(RETRY_MIN, RETRY_MAX).delay(failures)).await;
            if !self.state.role_in(repository).is_holder || self.state.is_spread(repository) {
                return;
            }
            let Ok(layers) = self.missing_layers(repository).await else { return };
            if self.fetch_layers(repository, &layers).await {
                return;
            }
        }
    }

    /// Fetches layers, skipping those that no member has. Returns `false` after an error, when a retry may get more.
    async fn fetch_layers(&self, repository: &RepositoryName, layers: &BTreeSet<Digest>) -> bool {
        for layer in layers {
            match self.fetch_layer(repository, layer).await {
                Ok(()) => {}
                Err(Error::BlobUnknown) => {
                    self.state.tracker.lock().note_unknown_layer(repository, layer);
                    self.state.progress.send_replace(());
                }
                Err(error) => {
                    tracing::debug!(%layer, %error, "fetching a layer of a replica failed; retrying with back-off");
                    return false;
                }
            }
        }
        true
    }

    async fn fetch_layer(&self, repository: &RepositoryName, layer: &Digest) -> Result<(), Error> {
        // An offer that is being stored probably brings the layer, in the order in which a rollout needs it.
        self.state.until_offers_are_stored(repository).await;
        self.peers.registry.replicate_layer(&RequestContext::by_owner(repository), layer).await
    }

    /// Fetches the layers that this node lacks as a replica holder. Returns a description of the first layer that
    /// cannot be fetched and has too few copies in the swarm.
    pub(crate) async fn complete_own_layers(self: &Arc<Self>) -> Result<Option<String>, Error> {
        self.track_changes(true)?;
        let members = self.locator.present();
        let tracked = Vec::from_iter(self.state.tracker.lock().repositories.keys().cloned());
        for repository in tracked.iter().filter(|name| !self.state.is_spread(name)) {
            let copies = self.peers.sharing.settings.copies;
            let ranking = self.locator.placement(repository, &members)?.ranking.nodes;
            if !ranking.iter().take(copies).any(|node| *node == self.peers.discovery.id()) {
                continue;
            }
            for layer in self.missing_layers(repository).await? {
                let error = match self.fetch_layer(repository, &layer).await {
                    // Skip an unknown layer: no member has it, so none can lose it.
                    Ok(()) | Err(Error::BlobUnknown) => continue,
                    Err(error) => error,
                };
                // Report the layer only if it has too few copies: another member may have taken this node's place.
                if self.names.links(&layer, Some(repository)).await.len() < copies {
                    return Ok(Some(format!("{repository}@{layer}: {error}")));
                }
            }
        }
        Ok(None)
    }
}
