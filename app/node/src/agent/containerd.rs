//! An agent that shares containerd's images: it keeps no second copy of their layers, and finds out which are public.
//!
//! A layer that containerd pulls through the agent is left to it at once. Any other copy is evicted once containerd has
//! an image with that layer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dockless_agent::{Agent, Location};
use dockless_engines::Engine;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::access::Pattern;
use dockless_registry::{Error, LayerKeeper, Registry, RequestContext, Source as _};
use dockless_runtime::{Runtime, Worker, async_trait};
use dockless_store::Blob;

/// How often the cache is compared with containerd. A layer stays for at least this time, while a rollout runs.
const COMPARE_EVERY: Duration = Duration::from_secs(15);

/// In so many comparisons containerd is asked for a new layer. It may discard layers, so later only in one of as many.
const ROUNDS: u64 = 40;

/// Smaller blobs are not worth a request to containerd.
const BLOB_BYTES_MIN: u64 = 256 << 10;

/// The repositories, and the blobs of each, that are compared.
const LISTED_MAX: usize = 10_000;

/// The store of an engine on the machine of an agent.
pub(super) struct ContentStore {
    pub(super) runtime: Runtime,
    pub(super) engine: Arc<Engine>,
    /// The repositories that other agents may read from it.
    pub(super) offered: Vec<Pattern>,
    pub(super) agent: Arc<Agent>,
    pub(super) registry: Registry,
}

/// An engine that keeps layers for the agent, of the repositories that other agents may read from it.
pub(super) struct Keeper {
    pub(super) engine: Arc<Engine>,
    pub(super) offered: Vec<Pattern>,
}

#[async_trait]
impl LayerKeeper for Keeper {
    async fn will_keep(&self, repository: &RepositoryName, manifest: &Digest, layer: &Digest) -> bool {
        self.offered.iter().any(|pattern| pattern.matches(repository.as_str()))
            && self.engine.will_keep(repository, manifest, layer).await
    }

    async fn open(&self, repository: &RepositoryName, layer: &Digest) -> Option<Blob> {
        self.engine.open(repository, layer).await
    }
}

impl ContentStore {
    pub(super) async fn run(self) {
        if self.offered.is_empty() {
            return;
        }
        // The round in which each cached blob was first seen.
        let (mut seen, mut round) = (BTreeMap::new(), 0);
        let mut worker =
            Worker::every(&self.runtime, "evicting the layers that containerd has", COMPARE_EVERY);
        while worker.next_round().await {
            let mut evicted = Ok(());
            if self.engine.keeps_blobs().await {
                if round % ROUNDS == 0 {
                    Box::pin(self.learn_public()).await;
                }
                evicted = Box::pin(self.evict_duplicates(&mut seen, round)).await;
                round += 1;
            }
            worker.record(&evicted);
        }
    }

    fn is_offered(&self, repository: &RepositoryName) -> bool {
        self.offered.iter().any(|pattern| pattern.matches(repository.as_str()))
    }

    async fn evict_duplicates(
        &self,
        seen: &mut BTreeMap<(RepositoryName, Digest), u64>,
        round: u64,
    ) -> Result<(), Error> {
        let registry = self.registry.clone();
        let cached = self.runtime.blocking("list cached layers", move || large_blobs(&registry)).await??;
        let earlier = std::mem::take(seen);
        for key in cached.into_iter().filter(|(repository, _)| self.is_offered(repository)) {
            let (age, (repository, digest)) = (round - earlier.get(&key).unwrap_or(&round), &key);
            if age > 0
                && (age < ROUNDS || age.is_multiple_of(ROUNDS))
                && let Ok(Some(_)) = self.engine.blob(&RequestContext::by_owner(repository), digest).await
            {
                self.registry.collector().evict_blob(repository, digest).await?;
            }
            seen.insert(key, round - age);
        }
        Ok(())
    }

    /// Asks the upstreams about the images that containerd got before the agent ran, or past it.
    async fn learn_public(&self) {
        for (context, name, digest) in self.engine.pulled_images().await.unwrap_or_default() {
            if let Some(Location::Upstream { copy, .. }) = self.agent.registries().locate(&context, true) {
                self.agent.public().learn(&copy, &name, digest).await;
            }
        }
    }
}

/// The large blobs of mirrored repositories. Blocks.
fn large_blobs(registry: &Registry) -> Result<Vec<(RepositoryName, Digest)>, Error> {
    let (view, mut blobs) = (registry.stored().view()?, Vec::new());
    for repository in
        view.repositories(None, LISTED_MAX)?.into_iter().filter(|name| registry.is_mirrored(name))
    {
        for digest in view.blobs_of(&repository, LISTED_MAX)? {
            if view.blob(&repository, &digest)? >= Some(BLOB_BYTES_MIN) {
                blobs.push((repository.clone(), digest));
            }
        }
    }
    Ok(blobs)
}
