//! Indexes the layers of new images, one at a time, and trims the span cache.
//!
//! An index allows a layer to be read lazily, in ranges called *spans*. The *span cache* stores the spans that were
//! read. The *ledger* is the node's metadata store. SOCI is the index format of soci-snapshotter.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use dockless_fetch::RequestContext;
use dockless_local::Error;
use dockless_meta::EventFollower;
use dockless_meta::event::Event;
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, media_type};
use dockless_store::Sharing;
use dockless_trust::encryption;
use futures_util::future::join3;

use super::is_image_config;
use crate::layers::Indexer;

/// How often the ledger is checked for new images. A check takes microseconds.
const POLL: Duration = Duration::from_millis(500);
/// How long to wait for an image's layers. A mirror or replica gets the layers after the manifest. Layers that arrive
/// later are indexed on demand.
const LAYERS_WITHIN: Duration = Duration::from_secs(30 * 60);
/// The maximum number of images that wait to be indexed.
const WAITING_MAX: usize = 1_000;

/// An image with layers that are not indexed yet.
struct Waiting {
    repository: RepositoryName,
    digest: Digest,
    layers: Vec<Descriptor>,
    /// When to stop waiting for the missing layers, by the monotonic clock.
    until: Duration,
}

impl Indexer {
    /// Starts indexing and trimming. Mounts that survived a restart must call `keep_span_directories` first, or their
    /// spans may be trimmed.
    pub fn start_indexing(&self) {
        self.layers.allow_trimming();
        let indexer = self.clone();
        let stopping = self.local.stopping();
        let events = EventFollower::after(self.local.view().map_or(0, |view| view.index()));
        self.local.runtime.spawn("index layers", async move {
            let local = &*indexer.local;
            let work = join3(
                indexer.keep_indexing(events),
                indexer.layers.keep_trimming(local),
                local.index_demand.store(local),
            );
            tokio::select! {
                () = stopping.requested() => {}
                _ = work => {}
            }
        });
    }

    async fn keep_indexing(&self, mut events: EventFollower) {
        if let Err(error) = self.publish_all_soci_indexes().await {
            tracing::warn!(%error, "listing the images that need a SOCI index failed; older images get none until the next start");
        }
        let mut waiting = VecDeque::new();
        let has_soci = || !self.local.settings().index.soci.is_empty();
        let may_index = || self.local.settings().index.background != Some(false) || has_soci();
        let mut worker = self.local.worker("indexing new images", POLL).first_after(POLL);
        while may_index() && worker.next_round().await {
            self.local.pushed.close_expired();
            // While nobody needs indexes, leave the ledger's events unread. The first mount then triggers the indexing
            // of all images that arrived since the node started.
            if !self.local.index_demand.is_met_in_background(&self.local) && !has_soci() {
                continue;
            }
            worker.record(&self.local.ignoring_outage(self.find_new_images(&mut events, &mut waiting).await));
            let mut done = HashSet::new();
            for mut image in std::mem::take(&mut waiting) {
                self.index_image(&mut image, &mut done).await;
                if !image.layers.is_empty() && self.local.runtime.clock.monotonic() < image.until {
                    waiting.push_back(image);
                }
            }
        }
    }

    async fn find_new_images(
        &self,
        follower: &mut EventFollower,
        waiting: &mut VecDeque<Waiting>,
    ) -> Result<(), Error> {
        // If events were missed, the layers of their images are indexed on demand.
        let events = follower.next_events(&self.local.view()?)?.unwrap_or_default();
        for (_, event) in events {
            let Event::ManifestPut { repository, digest, subject: None, .. } = event else { continue };
            // Skip repositories that store S3 objects instead of images.
            if dockless_local::is_bucket(&repository) {
                continue;
            }
            if let Some(layers) = self.layers_of(&repository, &digest).await {
                // Make room by dropping the oldest images.
                let excess = (waiting.len() + 1).saturating_sub(WAITING_MAX);
                waiting.drain(..excess);
                let until = self.local.runtime.clock.monotonic() + LAYERS_WITHIN;
                waiting.push_back(Waiting { repository, digest, layers, until });
            }
        }
        Ok(())
    }

    /// The layers of a manifest in the ledger, if it is a container image.
    pub(super) async fn layers_of(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Option<Vec<Descriptor>> {
        let (manifest, _) = self.local.manifest(repository, &Reference::Digest(digest.clone())).await.ok()?;
        let parsed = encryption::ManifestEditor::parse(&manifest.bytes, &manifest.media_type).ok()?;
        let is_image = !media_type::is_index(&manifest.media_type)
            && parsed.config.as_ref().is_some_and(is_image_config);
        is_image.then_some(parsed.children)
    }

    /// Indexes the image's layers that are on this node, and leaves the rest in `image.layers`. `done` has the layers
    /// that were already handled in this round.
    async fn index_image(&self, image: &mut Waiting, done: &mut HashSet<(RepositoryName, Digest)>) {
        let repository = &image.repository;
        let layers = std::mem::take(&mut image.layers);
        let is_wanted =
            self.local.index_demand.is_met_in_background(&self.local) || self.has_soci_view(repository);
        if !is_wanted || self.reader.was_pulled_from_source(repository, &image.digest) {
            return;
        }
        let source = self.layer_sources.of(&RequestContext::by_owner(repository));
        for layer in layers {
            let key = (repository.clone(), layer.digest.clone());
            if done.contains(&key) {
                continue;
            }
            if self.local.blob_size(repository, &layer.digest).is_err() {
                image.layers.push(layer);
                continue;
            }
            // Skip a layer that is mirrored or stored in a shared S3 bucket, unless this node has the duty to index the
            // layer for all nodes. Otherwise every node that caches the layer or uses the bucket might repeat the work.
            // The other nodes request the index on demand.
            let is_shared =
                self.local.blobs.sharing(&layer.digest) != Sharing::Own && !self.has_soci_view(repository);
            let needs_duty = self.fetcher.sources.is_mirrored(repository) || is_shared;
            if needs_duty && self.local.index_duties.of(&layer.digest).is_none() {
                continue;
            }
            let indexed = self.layers.index_layer(&source, &layer).await;
            self.local.pushed.close(&layer.digest);
            match indexed {
                Ok(true) => {}
                // The layer is not in this node's store, so try again in the next round.
                Ok(false) => {
                    image.layers.push(layer);
                    continue;
                }
                Err(error) => {
                    tracing::debug!(%repository, layer = %layer.digest, %error, "indexing a layer failed; it stays without an index");
                }
            }
            done.insert(key);
        }
        if image.layers.is_empty() {
            self.publish_soci_index(repository, &image.digest).await;
        }
    }
}
