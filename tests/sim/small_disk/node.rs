//! A registry, its caches and a volume on one small disk, and what clients do with them.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dockless_meta::LocalLedger;
use dockless_oci::{Algorithm, Reference, RepositoryName, media_type};
use dockless_registry::{
    Blob, Caller, ClientInfo, DiskContent, Error, IfUnindexed, ImageRecord, InternalRegistry, Parts,
    PutRequest, RequestContext, Settings, Source, SourceKind,
};
use dockless_runtime::simulation::Simulation;
use dockless_runtime::{MetricRegistry, Runtime};
use dockless_store::FilesystemStore;
use dockless_testkit::image::random_bytes;
use dockless_testkit::{Content, Image, ImageBuilder};
use dockless_volume::{AccessClass, Device, Engine, NewVolume, VolumeName, Volumes as _};

use super::origin::Origin;
use super::{CAPACITY, MIB, RESERVE};

/// The repository for pushes.
pub(super) const OWN: &str = "own";

pub(super) struct Node {
    pub(super) runtime: Runtime,
    pub(super) registry: InternalRegistry,
    pub(super) upstream: Arc<Origin>,
    pub(super) swarm: Arc<Origin>,
    pub(super) volume: Arc<dyn Device>,
}

/// An image of one layer, with a file of about `bytes`.
pub(super) fn image(seed: u64, bytes: u64) -> Image {
    let (mut archive, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
    header.set_size(bytes);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    archive.append_data(&mut header, "file", &random_bytes(seed, bytes as usize)[..]).unwrap();
    let layer = Content::new(Algorithm::Sha256, media_type::OCI_LAYER, archive.into_inner().unwrap());
    ImageBuilder::new(seed).with_layers(vec![layer]).build()
}

/// The bytes of a blob from `offset` on, as far as they can be read.
pub(super) async fn read(blob: &Blob, offset: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let Ok(part) = blob.read((offset + bytes.len()) as u64, usize::MAX).await
        && !part.is_empty()
    {
        bytes.extend_from_slice(&part);
    }
    bytes
}

impl Node {
    pub(super) async fn start(simulation: &Simulation) -> Self {
        let (data, runtime) = (Path::new("/data"), simulation.runtime().with_budget("/data", RESERVE));
        simulation.disk().set_capacity(CAPACITY);
        runtime.disk.create_dir_all(data).unwrap();
        let upstream = Origin::new(&runtime, "hub/app", SourceKind::Upstream);
        let swarm = Origin::new(&runtime, "team/app", SourceKind::Member);
        let ledger =
            LocalLedger::open(runtime.clone(), data.join("ledger"), dockless_meta::Settings::default());
        let blobs =
            FilesystemStore::open(runtime.clone(), data.join("store"), dockless_store::Settings::default());
        let (ledger, blobs) = (ledger.await.unwrap(), blobs.await.unwrap());
        let mut settings = Settings::default();
        settings.storage.data_directory = Some(data.into());
        settings.storage.index.background = Some(false);
        let registry = InternalRegistry::new(Parts {
            ledger,
            blobs,
            runtime: runtime.clone(),
            settings,
            sources: vec![swarm.clone() as Arc<dyn Source>, upstream.clone()],
            names: None,
            metrics: &MetricRegistry::new(),
        });
        registry.replicas().set_replica_holders(Arc::<Origin>::downgrade(&swarm));
        registry.indexer().start_indexing();
        runtime.spawn("watch", runtime.budget.clone().watch());
        let settings = dockless_volume::Settings::new(data.join("volumes"));
        let volumes = Engine::open(runtime.clone(), settings, false).await.unwrap();
        let (name, (options, labels)) = (VolumeName::parse("db").unwrap(), Default::default());
        let access = AccessClass::Single;
        let new = NewVolume { name: name.clone(), size: 16 * MIB, access, options, labels, from: None };
        volumes.create(new).await.unwrap();
        Self { runtime, registry, upstream, swarm, volume: volumes.acquire(&name).await.unwrap() }
    }

    pub(super) fn free(&self) -> u64 {
        self.runtime.budget.free_bytes().unwrap().unwrap()
    }

    pub(super) async fn used_by(&self, kinds: &[DiskContent]) -> u64 {
        let usage = self.registry.stored().disk_usage().await.unwrap();
        kinds.iter().filter_map(|kind| usage.get(kind)).sum()
    }

    /// Pushes an image, and cancels a refused upload as the server does.
    pub(super) async fn push(&self, image: &Image, tag: &str) -> Result<(), Error> {
        let (registry, caller, own) = (&self.registry, Caller::anonymous(), OWN.parse().unwrap());
        for blob in image.layers.iter().chain([&image.config]) {
            let id = registry.uploads().begin_upload(&caller, &own, None).await?.id;
            let upload = async {
                let mut writer = registry.uploads().append(&caller, &own, &id, None).await?;
                writer.write(blob.bytes.clone()).await?;
                writer.close().await?;
                registry.uploads().finish(&caller, &own, &id, &blob.digest).await
            };
            if let Err(error) = upload.await {
                registry.uploads().cancel_upload(&caller, &own, &id).await?;
                return Err(error);
            }
        }
        self.push_manifest(image, tag).await
    }

    pub(super) async fn push_manifest(&self, image: &Image, tag: &str) -> Result<(), Error> {
        let request = PutRequest {
            reference: Reference::parse(tag).unwrap(),
            tags: Vec::new(),
            content_type: Some(image.manifest.media_type.clone()),
            bytes: image.manifest.bytes.clone(),
            if_match: None,
        };
        self.registry
            .pusher()
            .put_manifest(&RequestContext::by_owner(&OWN.parse().unwrap()), request)
            .await
            .map(drop)
    }

    pub(super) async fn open(&self, repository: &RepositoryName, blob: &Content) -> Blob {
        let context = RequestContext::by_owner(repository);
        let opened = self.registry.owner_gate().blob(&context, &blob.digest, ClientInfo::default()).await;
        opened.unwrap().0.into_blob()
    }

    pub(super) async fn pull_manifest(&self, repository: &RepositoryName, image: &Image) {
        let (context, digest) = (RequestContext::by_owner(repository), &image.manifest.digest);
        let reference = match self.registry.is_mirrored(repository) {
            true => Reference::parse(digest.hex()).unwrap(),
            false => Reference::Digest(digest.clone()),
        };
        let pulled = self.registry.owner_gate().manifest(&context, &reference, ClientInfo::default()).await;
        assert_eq!(pulled.unwrap().0.bytes, image.manifest.bytes);
    }

    /// Panics unless all of the image arrives.
    pub(super) async fn pull(&self, repository: &RepositoryName, image: &Image) {
        self.pull_manifest(repository, image).await;
        for blob in image.blobs() {
            let bytes = read(&self.open(repository, blob).await, 0).await;
            assert!(bytes == blob.bytes, "{repository}: {} of {} bytes", bytes.len(), blob.bytes.len());
        }
    }

    /// Reads all spans of an image. Only opening it may fail, and then containerd pulls it.
    pub(super) async fn mount(&self, repository: &RepositoryName, image: &Image) -> Result<(), Error> {
        self.pull_manifest(repository, image).await;
        let layer = &image.layers[0];
        let record = ImageRecord {
            repository: repository.clone(),
            digest: image.manifest.digest.clone(),
            layers: vec![serde_json::from_value(layer.descriptor()).unwrap()],
            diff_ids: vec![layer.digest.clone()],
        };
        let context = RequestContext::by_owner(repository);
        let mounted = self.registry.owner_gate().open_image(&context, &record, IfUnindexed::Download).await?;
        mounted.allocate().await?;
        let _ = dockless_runtime::timeout(&*self.runtime.clock, super::PAUSE, mounted.complete()).await;
        let bytes: Bytes = mounted.read(0, 0..layer.bytes.len() as u64, false).await.unwrap();
        assert!(bytes == layer.bytes);
        Ok(())
    }

    pub(super) fn stores(&self, repository: &RepositoryName, image: &Image) -> bool {
        self.registry.stored().view().unwrap().blob(repository, &image.layers[0].digest).unwrap().is_some()
    }
}
