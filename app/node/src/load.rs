//! Loads pushed images into engines. It reads the events of the ledger, so that pushes do not wait for it.

mod image;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dockless_engines::{Engine, LoadError};
use dockless_meta::event::Event;
use dockless_meta::{EventFollower, Ledger, LedgerError, MissedEvents};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::{Registry, RequestContext, Source as _, signature_subject};
use dockless_runtime::{Backoff, Runtime};
use dockless_store::BlobStore;
use image::Failed;

pub(super) use image::image;

/// The delays after an engine failed to load an image.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// How often loading is tried if the engine answers but fails each time.
const TRIES_MAX: usize = 3;

/// The images that wait for a signature. A signer follows its push within minutes, so the oldest are dropped.
const WAITING_MAX: usize = 100;

/// Loads images into one engine. While the engine is down, the events wait in the ledger.
pub(super) struct Loader {
    pub(super) registry: Registry,
    pub(super) ledger: Arc<dyn Ledger>,
    pub(super) blobs: Arc<dyn BlobStore>,
    pub(super) runtime: Runtime,
    pub(super) engine: Arc<Engine>,
}

impl Loader {
    /// Loads each image whose tag is set from now on, one after the other, until the ledger is stopped.
    pub(super) async fn run(self) {
        let mut applied = self.ledger.applied();
        let mut follower = EventFollower::after(*applied.borrow_and_update());
        let mut waiting = VecDeque::new();
        loop {
            match self.ledger.view().and_then(|view| follower.next_events(&view)) {
                Ok(Ok(events)) if events.is_empty() => {
                    if applied.changed().await.is_err() {
                        return;
                    }
                }
                Ok(Ok(events)) => {
                    for (_, event) in events {
                        self.on_event(event, &mut waiting).await;
                    }
                }
                Ok(Err(MissedEvents)) => {
                    let engine = &self.engine.traits().label;
                    tracing::warn!(%engine, "an engine loads images more slowly than they are pushed; some were skipped");
                }
                Err(LedgerError::Stopped) => return,
                Err(error) => {
                    tracing::error!(%error, "cannot read the events of the ledger; pushed images are no longer loaded into engines");
                    return;
                }
            }
        }
    }

    /// Loads a new image. One that the trust policy refuses waits until its repository gets a signature.
    async fn on_event(&self, event: Event, waiting: &mut VecDeque<(RepositoryName, Tag, Digest)>) {
        let is_image = |tag: &Tag| signature_subject(tag).is_none() || !tag.as_str().contains('.');
        let images = match event {
            Event::TagSet { repository, tag, digest, .. } if is_image(&tag) => {
                [(repository, tag, digest)].into()
            }
            Event::TagSet { repository, .. } | Event::ManifestPut { repository, subject: Some(_), .. } => {
                let (due, others) =
                    std::mem::take(waiting).into_iter().partition(|image| image.0 == repository);
                *waiting = others;
                due
            }
            _ => VecDeque::new(),
        };
        for (repository, tag, digest) in images {
            match self.admit(&repository, &tag, &digest).await {
                Ok(()) => self.load(&repository, &tag, &digest).await,
                Err(reason) => {
                    tracing::info!(%repository, %tag, %reason, "the trust policy refuses an image; it is loaded into the engine once it is signed");
                    waiting.drain(..(waiting.len() + 1).saturating_sub(WAITING_MAX));
                    waiting.push_back((repository, tag, digest));
                }
            }
        }
    }

    /// Applies the trust policy to an image, and to the entries of an index that the engine would get with it.
    async fn admit(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        digest: &Digest,
    ) -> Result<(), dockless_registry::Error> {
        if self.registry.policy().policy_rules(repository).is_empty() {
            return Ok(());
        }
        let context = RequestContext::by_owner(repository);
        self.registry.owner_gate().admit_manifest(&context, &Reference::Tag(tag.clone()), digest).await?;
        let listed = image(&*self.ledger, &self.blobs, repository, tag, digest).map(|load| load.listed);
        for entry in listed.unwrap_or_default() {
            let digest = entry.manifest.digest;
            self.registry
                .owner_gate()
                .admit_manifest(&context, &Reference::Digest(digest.clone()), &digest)
                .await?;
        }
        Ok(())
    }

    /// Loads an image, and waits while the engine is down, unless the tag is changed or deleted meanwhile.
    async fn load(&self, repository: &RepositoryName, tag: &Tag, digest: &Digest) {
        let engine = &self.engine.traits().label;
        let (mut backoff, mut tries) = (RETRY, 1);
        loop {
            let load = match image(&*self.ledger, &self.blobs, repository, tag, digest) {
                Ok(load) => load,
                Err(reason @ (Failed::Superseded | Failed::OtherPlatform)) => {
                    return tracing::debug!(%repository, %tag, %engine, %reason, "skipped loading an image into an engine");
                }
                Err(reason) => {
                    return tracing::warn!(%repository, %tag, %engine, %reason, "cannot read an image to load it into an engine");
                }
            };
            match self.engine.load(&load).await {
                Ok(()) => return tracing::info!(%repository, %tag, %engine, "loaded an image into an engine"),
                Err(LoadError::NotShared(reason)) => {
                    return tracing::debug!(%repository, %tag, %engine, %reason, "skipped loading an image into an engine");
                }
                Err(error @ LoadError::Unavailable(_)) if tries < TRIES_MAX => {
                    tracing::warn!(%repository, %tag, %engine, %error, "cannot load an image into an engine; retrying");
                }
                Err(error) => {
                    return tracing::warn!(%repository, %tag, %engine, %error, "cannot load an image into an engine; giving up");
                }
            }
            self.runtime.clock.sleep(backoff.next_delay(&*self.runtime.entropy)).await;
            if self.engine.status().await.problem.is_none() {
                tries += 1;
            }
        }
    }
}
