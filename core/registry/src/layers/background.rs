//! Indexes the layers of new images, one at a time, and trims the span cache.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dockless_meta::LedgerError;
use dockless_meta::event::Event;
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, media_type};
use dockless_trust::encryption;

use super::image::is_image_config;
use crate::error::Error;
use crate::registry::Registry;
use crate::source::RequestContext;

/// How often the ledger is checked for new images. It costs microseconds.
const POLL: Duration = Duration::from_millis(500);
/// Events that are read at once.
const EVENTS_MAX: usize = 1_000;
/// A mirror or a replica gets the manifest first. Its layers are waited for this long, and are otherwise indexed when
/// they are needed.
const LAYERS_WITHIN: Duration = Duration::from_secs(30 * 60);
const WAITING_MAX: usize = 1_000;
/// The span cache is trimmed at this interval, and when it has grown by this share of its size.
const TRIM_INTERVAL: Duration = Duration::from_secs(60);
const TRIM_SHARE: u64 = 16;

/// An image with layers that are not indexed yet.
struct Waiting {
    repository: RepositoryName,
    digest: Digest,
    layers: Vec<Descriptor>,
    until: Duration,
}

impl Registry {
    /// Starts indexing and trimming. The mounts of the previous node must keep their directories before.
    pub fn start_indexing(&self) {
        self.layers.may_trim.store(true, Ordering::Relaxed);
        let (registry, stopping) = (self.unverified(), self.local.stopping());
        let after = self.local.view().map_or(0, |view| view.index());
        self.local.runtime.spawn("index layers", async move {
            tokio::select! {
                () = stopping.requested() => {}
                _ = futures_util::future::join(registry.keep_indexing(after), registry.keep_trimming()) => {}
            }
        });
    }

    async fn keep_trimming(&self) {
        let (layers, clock, mut due) = (&self.layers, &self.local.runtime.clock, Duration::ZERO);
        loop {
            let has_grown =
                layers.shared.written.load(Ordering::Relaxed) > layers.settings.cache_bytes_max / TRIM_SHARE;
            if has_grown || clock.monotonic() >= due {
                if let Err(error) = layers.trim(&self.local).await {
                    tracing::warn!(%error, "the span cache cannot be trimmed");
                }
                due = clock.monotonic() + TRIM_INTERVAL;
            }
            clock.sleep(2 * POLL).await;
        }
    }

    async fn keep_indexing(&self, mut after: u64) {
        if let Err(error) = self.publish_all_soci_indexes().await {
            tracing::warn!(%error, "some images have no SOCI index");
        }
        let mut waiting = VecDeque::new();
        while self.layers.settings.background || !self.layers.settings.soci.is_empty() {
            self.local.runtime.clock.sleep(POLL).await;
            if let Err(error) = self.find_new_images(&mut after, &mut waiting).await {
                tracing::debug!(%error, "new images cannot be listed");
            }
            for mut image in std::mem::take(&mut waiting) {
                self.index_image(&mut image).await;
                if !image.layers.is_empty() && self.local.runtime.clock.monotonic() < image.until {
                    waiting.push_back(image);
                }
            }
        }
    }

    async fn find_new_images(&self, after: &mut u64, waiting: &mut VecDeque<Waiting>) -> Result<(), Error> {
        let (events, newest) =
            self.local.view().map(|view| (view.events(*after, EVENTS_MAX), view.index()))?;
        let events = match events {
            Err(LedgerError::Trimmed { .. }) => Vec::new(),
            events => events?,
        };
        *after = events.last().map_or(newest, |(index, _)| *index);
        for (_, event) in events {
            let Event::ManifestPut { repository, digest, subject: None, .. } = event else { continue };
            if crate::settings::is_bucket(&repository) {
                continue;
            }
            if let Some(layers) = self.layers_of(&repository, &digest).await {
                waiting.drain(..(waiting.len() + 1).saturating_sub(WAITING_MAX));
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

    /// Indexes the layers that are here, and leaves the others in the list.
    async fn index_image(&self, image: &mut Waiting) {
        let (repository, layers) = (&image.repository, std::mem::take(&mut image.layers));
        let is_wanted = self.layers.settings.background || self.has_soci_view(repository);
        if !is_wanted || self.layers.pulled.get(&(repository.clone(), image.digest.clone())).is_some() {
            return;
        }
        let context = RequestContext::by_owner(repository);
        for layer in layers {
            if self.local.blob_size(repository, &layer.digest).is_err() {
                image.layers.push(layer);
                continue;
            }
            // Without the key there is nothing to index.
            let Ok(cipher) = self.cipher_of(&context, &layer).await else { continue };
            if self.layers.has_index(&layer.digest, &cipher).await {
                continue;
            }
            match self.own_index(repository, &layer.digest, &cipher).await {
                Ok(Some(_)) => tracing::debug!(%repository, layer = %layer.digest, "a layer was indexed"),
                Ok(None) => image.layers.push(layer),
                Err(error) => tracing::debug!(%repository, %error, "a layer has no index"),
            }
        }
        if image.layers.is_empty() {
            self.publish_soci_index(repository, &image.digest).await;
        }
    }
}
