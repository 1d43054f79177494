//! An in-memory registry that mirrors others, and images for those.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dockless_fetch::conformance::Offer;
use dockless_fetch::{Manifest, RequestContext, Source};
use dockless_meta::MemoryLedger;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::{BlobBody, ClientInfo, Doubt, Error, Freshness, InternalRegistry, Parts, TagUse};
use dockless_runtime::{BoxFuture, Clock, MetricRegistry, Runtime};
use dockless_store::MemoryStore;

use super::mock::{Head, Reply};
use crate::{Settings, UpstreamMetrics, UpstreamRegistry};

/// The real time plus an offset, which tests can increase.
struct Forward {
    clock: Arc<dyn Clock>,
    ahead_ms: AtomicU64,
    /// Sleeps are shortened by this factor.
    hurry: u32,
}

impl Clock for Forward {
    fn monotonic(&self) -> Duration {
        self.clock.monotonic() + Duration::from_millis(self.ahead_ms.load(Ordering::SeqCst))
    }

    fn unix_ms(&self) -> u64 {
        self.clock.unix_ms() + self.ahead_ms.load(Ordering::SeqCst)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.clock.sleep(duration / self.hurry)
    }
}

/// A registry with upstreams.
pub(super) struct Node {
    pub(super) registry: InternalRegistry,
    pub(super) upstreams: Vec<Arc<UpstreamRegistry>>,
    clock: Arc<Forward>,
}

/// Settings for an upstream without a login, whose tags are cached for five minutes.
pub(super) fn settings(address: &str) -> Settings {
    Settings { fresh_for: Duration::from_secs(300), ..Settings::new(address.parse().unwrap()) }
}

impl Node {
    pub(super) fn new(upstreams: Vec<Settings>) -> Self {
        Self::hurried(upstreams, 1)
    }

    /// A node whose sleeps are shortened by the factor `hurry`, for tests of retries.
    pub(super) fn hurried(upstreams: Vec<Settings>, hurry: u32) -> Self {
        let real = Runtime::real();
        let clock = Arc::new(Forward { clock: real.clock.clone(), ahead_ms: AtomicU64::new(0), hurry });
        let runtime = Runtime { clock: clock.clone(), ..real };
        let metrics = UpstreamMetrics::default();
        let open = |settings| UpstreamRegistry::new(runtime.clone(), settings, &metrics).unwrap();
        let upstreams: Vec<_> = upstreams.into_iter().map(open).collect();
        let sources = upstreams.iter().map(|upstream| upstream.clone() as Arc<dyn Source>).collect();
        let registry = InternalRegistry::new(Parts {
            ledger: MemoryLedger::with_clock(clock.clone()),
            blobs: MemoryStore::new(runtime.clone(), dockless_store::Settings::default()),
            runtime,
            settings: dockless_registry::Settings::default(),
            sources,
            names: None,
            metrics: &MetricRegistry::new(),
        });
        Self { registry, upstreams, clock }
    }

    /// Advances the time.
    pub(super) fn wait(&self, seconds: u64) {
        self.clock.ahead_ms.fetch_add(seconds * 1_000, Ordering::SeqCst);
    }

    /// Pulls a manifest. Returns its digest, and whether it is known to be current.
    pub(super) async fn manifest(
        &self,
        repository: &str,
        reference: &str,
    ) -> Result<(Digest, Freshness), Error> {
        let reference = Reference::parse(reference).unwrap();
        let mut error = Error::NameUnknown;
        for meaning in self.registry.owner_gate().resolve(&context(repository), Some(&reference)).await? {
            let dockless_registry::Meaning::Readable(context) = meaning else { continue };
            let read = async {
                let pull = self.registry.owner_gate().pull(
                    &context,
                    &reference,
                    TagUse::Pull,
                    ClientInfo::default(),
                );
                let ((manifest, _), doubt) = pull.await?.found()?;
                let freshness =
                    if doubt == Some(Doubt::Upstream) { Freshness::Stale } else { Freshness::Current };
                Ok((manifest.digest, freshness))
            };
            match read.await {
                Ok(manifest) => return Ok(manifest),
                Err(refused) => error = refused,
            }
        }
        Err(error)
    }

    /// Pulls the tag `1` with everything that it references, and returns its digest.
    pub(super) async fn pull(&self, repository: &str) -> Result<Digest, Error> {
        let (digest, _) = self.manifest(repository, "1").await?;
        let reference = Reference::Digest(digest.clone());
        self.registry
            .prefetcher()
            .prefetch(&context(repository).repository, &reference, &Default::default())
            .await?;
        Ok(digest)
    }

    /// Uploads the blobs of an offer.
    pub(super) async fn push_blobs(&self, repository: &str, offer: &Offer) {
        let (caller, repository) = (dockless_registry::Caller::anonymous(), repository.parse().unwrap());
        for bytes in offer.blobs.values() {
            self.registry.uploads().store_blob(&caller, &repository, bytes.clone()).await.unwrap();
        }
    }

    /// Pulls a blob completely.
    pub(super) async fn blob(&self, repository: &str, digest: &Digest) -> Result<Bytes, Error> {
        let content = self.registry.blob(&context(repository), digest).await?;
        match content.body {
            BlobBody::Cached(bytes) => Ok(bytes),
            BlobBody::File(blob) => {
                let mut bytes = Vec::new();
                while (bytes.len() as u64) < blob.size {
                    bytes.extend_from_slice(&blob.read(bytes.len() as u64, usize::MAX).await?);
                }
                Ok(bytes.into())
            }
        }
    }
}

/// Waits until a condition holds.
pub(super) async fn until(holds: impl AsyncFn() -> bool) {
    for _ in 0..3_000 {
        if holds().await {
            return;
        }
        Runtime::real().clock.sleep(Duration::from_millis(20)).await;
    }
    panic!("the condition does not hold after a minute");
}

pub(super) fn context(repository: &str) -> RequestContext {
    RequestContext::anonymous(&RepositoryName::parse(repository).unwrap())
}

/// Bytes without repeated parts.
pub(super) fn layer(seed: u32, length: u32) -> Bytes {
    (0..length / 4).flat_map(|number| (number.wrapping_mul(2_654_435_761) ^ seed).to_le_bytes()).collect()
}

/// The response of a registry with these repositories.
pub(super) fn answer(offers: &[Offer], head: &Head) -> Reply {
    let path = head.target.split('?').next().unwrap_or_default().trim_start_matches("/v2/");
    let find = |kind: &str| {
        let (repository, reference) = path.split_once(kind)?;
        Some((offers.iter().find(|offer| offer.repository.as_str() == repository)?, reference))
    };
    if let Some((offer, reference)) = find("/manifests/") {
        let tagged = offer.tags.iter().find(|(tag, _)| tag.as_str() == reference).map(|(_, digest)| digest);
        let digest = tagged.cloned().or_else(|| Digest::parse(reference).ok());
        // Like docker-registry, returns 404 if the client does not accept the media type.
        let accepted = |manifest: &&Manifest| head.header("accept").contains(&manifest.media_type);
        if let Some(manifest) = digest.and_then(|digest| offer.manifests.get(&digest)).filter(accepted) {
            return Reply::new(200, manifest.bytes.clone())
                .header("content-type", manifest.media_type.as_str())
                .header("docker-content-digest", manifest.digest.as_str());
        }
    }
    if let Some((offer, reference)) = find("/blobs/")
        && let Some(bytes) = Digest::parse(reference).ok().and_then(|digest| offer.blobs.get(&digest))
    {
        return Reply::new(200, bytes.clone()).from(head);
    }
    Reply::unknown()
}
