//! A registry on a simulated machine, with short functions for common requests.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_fetch::{RequestContext, Source};
use dockless_local::{BlobBody, Error};
use dockless_meta::{Applied, Command, Event, Ledger, LedgerError, LocalLedger, MemoryLedger, View};
use dockless_oci::media_type::{OCI_CONFIG, OCI_LAYER_GZIP, OCI_MANIFEST};
use dockless_oci::{Algorithm, Digest, Reference, RepositoryName, Tag};
use dockless_runtime::simulation::Simulation;
use dockless_runtime::{Disk, MetricRegistry, Runtime, async_trait};
use dockless_store::{BlobStore, FilesystemStore, MemoryStore, UploadId, UploadStatus};
use serde_json::json;
use tokio::sync::watch;

use crate::{Caller, InternalRegistry, Parts, PutDone, PutRequest, Settings, TagCondition};

/// A registry and its machine.
pub(super) struct Machine {
    pub(super) simulation: Simulation,
    pub(super) registry: InternalRegistry,
    /// The ledger in memory, which can be configured to reject commands.
    pub(super) memory: Option<Arc<MemoryLedger>>,
    pub(super) metrics: MetricRegistry,
}

/// The root directory on the simulated disk.
pub(super) const DATA: &str = "/data";

impl Machine {
    /// Ledger and store in memory.
    pub(super) fn memory(settings: Settings) -> Self {
        Self::with_sources(Simulation::new(1), settings, Vec::new())
    }

    /// Ledger and store in memory, with sources.
    pub(super) fn with_sources(
        simulation: Simulation,
        settings: Settings,
        sources: Vec<Arc<dyn Source>>,
    ) -> Self {
        let runtime = Self::runtime_of(&simulation);
        let ledger = MemoryLedger::with_clock(runtime.clock.clone());
        let blobs = MemoryStore::new(simulation.runtime(), dockless_store::Settings::default());
        Self::of(simulation, runtime, ledger.clone(), blobs, Some(ledger), settings, sources)
    }

    /// Ledger and store in memory, but with a delay before and after each command, as in a cluster. Decisions based on
    /// an earlier state of the ledger may then be outdated.
    pub(super) fn slow(seed: u64, settings: Settings) -> Self {
        let simulation = Simulation::new(seed);
        let runtime = Self::runtime_of(&simulation);
        let ledger = MemoryLedger::with_clock(runtime.clock.clone());
        let blobs = MemoryStore::new(simulation.runtime(), dockless_store::Settings::default());
        let slow = Arc::new(SlowLedger { ledger: ledger.clone(), runtime: runtime.clone() });
        Self::of(simulation, runtime, slow, blobs, Some(ledger), settings, Vec::new())
    }

    /// Ledger and store on the simulated disk.
    pub(super) fn durable(simulation: Simulation, settings: Settings) -> Self {
        Self::durable_with_sources(simulation, settings, Vec::new())
    }

    /// Ledger and store on the simulated disk, with sources.
    pub(super) fn durable_with_sources(
        simulation: Simulation,
        settings: Settings,
        sources: Vec<Arc<dyn Source>>,
    ) -> Self {
        let runtime = Self::runtime_of(&simulation);
        let (ledger, blobs) = simulation.block_on(async {
            let ledger =
                LocalLedger::open(runtime.clone(), path("ledger"), dockless_meta::Settings::default());
            let blobs =
                FilesystemStore::open(runtime.clone(), path("store"), dockless_store::Settings::default());
            (ledger.await.unwrap(), blobs.await.unwrap())
        });
        Self::of(simulation, runtime, ledger, blobs, None, settings, sources)
    }

    fn runtime_of(simulation: &Simulation) -> Runtime {
        simulation.runtime().with_budget("/", 1 << 20)
    }

    fn of(
        simulation: Simulation,
        runtime: Runtime,
        ledger: Arc<dyn Ledger>,
        blobs: Arc<dyn BlobStore>,
        memory: Option<Arc<MemoryLedger>>,
        settings: Settings,
        sources: Vec<Arc<dyn Source>>,
    ) -> Self {
        let metrics = MetricRegistry::new();
        let parts = Parts { ledger, blobs, runtime, settings, sources, names: None, metrics: &metrics };
        let registry = InternalRegistry::new(parts);
        Self { simulation, registry, memory, metrics }
    }

    /// Switches the power off and on.
    pub(super) fn power_cycle(self, seed: u64, settings: Settings) -> Self {
        self.simulation.power_cycle(seed);
        Self::durable(Simulation::with_disk(seed, self.simulation.disk()), settings)
    }

    pub(super) fn run<F: Future>(&self, work: F) -> F::Output {
        self.simulation.block_on(work)
    }

    /// A complete upload by an anonymous user.
    pub(super) fn push_blob(&self, repository: &str, bytes: &[u8]) -> Digest {
        let digest = Digest::sha256(bytes);
        self.run(push_blob(&self.registry, repository, bytes, &digest)).unwrap();
        digest
    }

    /// Starts an upload and appends bytes.
    pub(super) fn begin(&self, caller: &Caller, repository: &str, bytes: &[u8]) -> UploadStatus {
        let upload = self.run(self.registry.uploads().begin_upload(caller, &name(repository), None)).unwrap();
        self.append(caller, &upload, 0, bytes).unwrap();
        upload
    }

    /// Appends bytes at offset `at`; returns the new state.
    pub(super) fn append(
        &self,
        caller: &Caller,
        upload: &UploadStatus,
        at: u64,
        bytes: &[u8],
    ) -> Result<u64, Error> {
        self.run(async {
            let append = self.registry.uploads().append(caller, &upload.repository, &upload.id, Some(at));
            let mut writer = append.await?;
            writer.write(Bytes::copy_from_slice(bytes)).await?;
            Ok(writer.close().await?)
        })
    }

    pub(super) fn finish(
        &self,
        caller: &Caller,
        repository: &str,
        id: &UploadId,
        digest: &Digest,
    ) -> Result<u64, Error> {
        self.run(self.registry.uploads().finish(caller, &name(repository), id, digest))
    }

    pub(super) fn blob_size(&self, repository: &str, digest: &Digest) -> Result<u64, Error> {
        self.run(self.registry.resolver().blob_size(&context(repository), digest))
    }

    /// The bytes of a blob, or the error.
    pub(super) fn blob(&self, repository: &str, digest: &Digest) -> Result<Bytes, Error> {
        let content = self
            .run(self.registry.owner_gate().blob(
                &context(repository),
                digest,
                dockless_contents::ClientInfo::default(),
            ))?
            .0;
        assert_eq!(self.blob_size(repository, digest), Ok(content.size));
        match content.body {
            BlobBody::Cached(bytes) => Ok(bytes),
            BlobBody::File(blob) => self.run(async {
                let mut bytes = Vec::new();
                while (bytes.len() as u64) < blob.size {
                    bytes.extend_from_slice(&blob.read(bytes.len() as u64, usize::MAX).await?);
                }
                Ok(bytes.into())
            }),
        }
    }

    pub(super) fn put(&self, repository: &str, reference: &str, bytes: &[u8]) -> Result<PutDone, Error> {
        self.put_if(repository, reference, bytes, None)
    }

    pub(super) fn put_if(
        &self,
        repository: &str,
        reference: &str,
        bytes: &[u8],
        if_match: Option<TagCondition>,
    ) -> Result<PutDone, Error> {
        let request = PutRequest {
            reference: Reference::parse(reference).unwrap(),
            tags: Vec::new(),
            content_type: None,
            bytes: Bytes::copy_from_slice(bytes),
            if_match,
        };
        self.run(self.registry.pusher().put_manifest(&context(repository), request))
    }

    /// The bytes of a manifest, or the error.
    pub(super) fn manifest(&self, repository: &str, reference: &str) -> Result<Bytes, Error> {
        let reference = Reference::parse(reference).unwrap();
        let head = self.head(&context(repository), &reference);
        let manifest = self.run(self.registry.manifest(&context(repository), &reference));
        assert_eq!(head.is_ok(), manifest.is_ok(), "HEAD and GET agree");
        let head = head?;
        let manifest = manifest?;
        assert_eq!((head.digest, head.media_type), (manifest.digest, manifest.media_type));
        assert_eq!(head.size, manifest.bytes.len() as u64);
        Ok(manifest.bytes)
    }

    pub(super) fn head(
        &self,
        context: &RequestContext,
        name: &Reference,
    ) -> Result<dockless_local::ManifestHead, Error> {
        let client = dockless_contents::ClientInfo::default();
        let head =
            self.registry.owner_gate().manifest_head(context, name, dockless_contents::TagUse::Pull, &client);
        Ok(self.run(head)?.found()?.0)
    }

    pub(super) fn tags(&self, repository: &str) -> Vec<String> {
        let page = self.run(self.registry.contents().tag_page(&context(repository), None, None)).unwrap();
        page.items.iter().map(ToString::to_string).collect()
    }

    /// Removes the file of a blob, like a failing disk.
    pub(super) fn lose_file(&self, digest: &Digest) {
        self.simulation.disk().remove(&blob_file(digest)).unwrap();
    }

    /// The value of the metric whose line begins with `line`.
    pub(super) fn metric(&self, line: &str) -> u64 {
        let text = self.metrics.encode();
        let found = text.lines().find_map(|candidate| candidate.strip_prefix(line));
        found.map_or(0, |value| value.trim().parse().unwrap())
    }
}

struct SlowLedger {
    ledger: Arc<MemoryLedger>,
    runtime: Runtime,
}

impl SlowLedger {
    async fn pause(&self) {
        let mut random = [0; 1];
        self.runtime.entropy.fill(&mut random);
        self.runtime.clock.sleep(Duration::from_micros(u64::from(random[0]))).await;
    }
}

#[async_trait]
impl Ledger for SlowLedger {
    async fn submit_at(&self, command: Command, time_ms: Option<u64>) -> Result<Applied, LedgerError> {
        self.pause().await;
        let applied = self.ledger.submit_at(command, time_ms).await;
        self.pause().await;
        applied
    }

    fn check(&self) -> Result<(), LedgerError> {
        self.ledger.check()
    }

    fn view(&self) -> Result<View, LedgerError> {
        self.ledger.view()
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.ledger.applied()
    }

    async fn events(&self, after: u64, limit: usize) -> Result<Vec<(u64, Event)>, LedgerError> {
        self.ledger.events(after, limit).await
    }

    fn is_replicated(&self) -> bool {
        true
    }

    async fn stop(&self) -> Result<(), LedgerError> {
        self.ledger.stop().await
    }
}

/// Runs a test with ledger and store in memory, and again on disk.
pub(super) fn on_both(test: impl Fn(&Machine)) {
    test(&Machine::memory(Settings::default()));
    test(&Machine::durable(Simulation::new(2), Settings::default()));
}

pub(super) async fn push_blob(
    registry: &InternalRegistry,
    repository: &str,
    bytes: &[u8],
    digest: &Digest,
) -> Result<u64, Error> {
    let caller = Caller::anonymous();
    let repository = name(repository);
    let hint = Some(digest.algorithm()).filter(|algorithm| *algorithm != Algorithm::Sha256);
    let upload = registry.uploads().begin_upload(&caller, &repository, hint).await?;
    let mut writer = registry.uploads().append(&caller, &repository, &upload.id, None).await?;
    for part in bytes.chunks(100_000) {
        writer.write(Bytes::copy_from_slice(part)).await?;
    }
    writer.close().await?;
    registry.uploads().finish(&caller, &repository, &upload.id, digest).await
}

pub(super) fn path(part: &str) -> PathBuf {
    Path::new(DATA).join(part)
}

pub(super) fn blob_file(digest: &Digest) -> PathBuf {
    path("store/blobs").join(digest.algorithm().as_str()).join(&digest.hex()[..2]).join(digest.hex())
}

pub(super) fn name(text: &str) -> RepositoryName {
    RepositoryName::parse(text).unwrap()
}

/// The context of an anonymous request.
pub(super) fn context(repository: &str) -> RequestContext {
    RequestContext::anonymous(&name(repository))
}

pub(super) fn tag(text: &str) -> Tag {
    Tag::parse(text).unwrap()
}

/// An image manifest with additional members. Refers to the blob `config` and to a layer for each of `layers`.
pub(super) fn image(layers: &[&[u8]], more: serde_json::Value) -> Vec<u8> {
    let descriptor = |media_type: &str, bytes: &[u8]| json!({"mediaType": media_type, "digest": Digest::sha256(bytes).as_str(), "size": bytes.len()});
    let layers: Vec<_> = layers.iter().map(|bytes| descriptor(OCI_LAYER_GZIP, bytes)).collect();
    let mut manifest = json!({
        "schemaVersion": 2, "mediaType": OCI_MANIFEST, "config": descriptor(OCI_CONFIG, b"{}"), "layers": layers,
    });
    let serde_json::Value::Object(more) = more else { panic!("more members are an object") };
    manifest.as_object_mut().unwrap().extend(more);
    serde_json::to_vec(&manifest).unwrap()
}

/// Like [`image`], but the config is foreign, so that only the layers need an upload.
pub(super) fn image_with_foreign_config(layers: &[&[u8]], mut more: serde_json::Value) -> Vec<u8> {
    let digest = Digest::sha256(b"{}");
    more["config"] =
        json!({"mediaType": OCI_CONFIG, "digest": digest, "size": 2, "urls": ["https://example.org/config"]});
    image(layers, more)
}

/// An image that needs no upload. `text` makes its bytes unique.
pub(super) fn image_of(text: &str) -> Vec<u8> {
    image_with_foreign_config(&[], json!({"annotations": {"text": text}}))
}
