//! An engine as a source, with a fake engine without a readable storage directory: names, exports and failures.
//! Together with the tests of the registry's sources, these tests check the guarantees of `docs/reference/sources.md`.

mod access;
mod containerd;
mod failures;
mod fake;
mod loads;
mod names;
mod storage;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_fetch::{Manifest, Principal, RequestContext, Source, SourceBlob, SourceError};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::access::Access;
use dockless_runtime::Runtime;
use dockless_runtime::simulation::ManualClock;
use dockless_store::Blob;
use fake::{Behaviour, Fake, FakeImage, Form, Running};
use tempfile::TempDir;

use crate::driver::Image;
use crate::{Engine, EngineAddress, EngineMetrics, EngineSettings, Load, LoadError, LoadManifest, Share};

/// A fake engine, the source that uses it, and a directory with the socket and the spool.
struct Place {
    directory: TempDir,
    fake: Arc<Fake>,
    running: Option<Running>,
    clock: Arc<ManualClock>,
    engine: Arc<Engine>,
}

impl Place {
    fn new(images: Vec<FakeImage>) -> Self {
        Self::with(Fake::new(images), Share::All)
    }

    fn with(fake: Fake, share: Share) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (fake, clock) = (Arc::new(fake), Arc::<ManualClock>::default());
        let running = Some(fake.start(&directory.path().join("engine.sock")));
        let engine = Self::engine(directory.path(), clock.clone(), share, 64 << 20);
        Self { directory, fake, running, clock, engine }
    }

    fn engine(directory: &Path, clock: Arc<ManualClock>, share: Share, spool_bytes_max: u64) -> Arc<Engine> {
        let runtime = Runtime { clock, ..Runtime::real() };
        let address = format!("unix://{}", directory.join("engine.sock").display()).parse().unwrap();
        let settings = EngineSettings { address, share, spool: directory.join("spool"), spool_bytes_max };
        Arc::new(Engine::new(runtime, settings, Arc::new(Access::anonymous()), &EngineMetrics::default()))
    }

    /// Creates the source again, as in a new process.
    fn restart(&mut self) {
        self.engine = Self::engine(self.directory.path(), self.clock.clone(), Share::All, 64 << 20);
    }

    fn stop(&mut self) {
        self.running = None;
    }

    fn start(&mut self) {
        self.running = Some(self.fake.start(&self.directory.path().join("engine.sock")));
    }

    async fn tagged(&self, repository: &str, tag: &str) -> Result<Option<Manifest>, SourceError> {
        self.engine.manifest(&context(repository), &Reference::parse(tag).unwrap()).await
    }

    async fn read(&self, repository: &str, digest: &Digest) -> Option<Bytes> {
        match self.engine.blob(&context(repository), digest).await.unwrap()? {
            SourceBlob::InPlace(blob) => Some(read(&blob).await),
            SourceBlob::Foreign { .. } | SourceBlob::Streamed(_) => {
                panic!("an engine's blobs are verified in place")
            }
        }
    }

    /// Unfinished files in the spool.
    fn half_files(&self) -> Vec<PathBuf> {
        let uploads = self.directory.path().join("spool/uploads");
        #[expect(clippy::disallowed_methods, reason = "a test looks at the real machine")]
        std::fs::read_dir(uploads).unwrap().map(|entry| entry.unwrap().path()).collect()
    }
}

fn context(repository: &str) -> RequestContext {
    RequestContext {
        repository: RepositoryName::parse(repository).unwrap(),
        namespace: None,
        host: None,
        principal: Principal::Anonymous,
        is_prefetch: false,
    }
}

async fn read(blob: &Blob) -> Bytes {
    let mut bytes = Vec::new();
    while (bytes.len() as u64) < blob.size {
        bytes.extend_from_slice(&blob.read(bytes.len() as u64, usize::MAX).await.unwrap());
    }
    bytes.into()
}

/// The message of an unavailable source.
fn unavailable<T: fmt::Debug>(result: Result<T, SourceError>) -> String {
    match result {
        Err(SourceError::Unavailable(words)) => words,
        other => panic!("{other:?}"),
    }
}

/// The message of a source that cannot serve the content.
fn refused<T: fmt::Debug>(result: Result<T, SourceError>) -> String {
    match result {
        Err(SourceError::Refused(words)) => words,
        other => panic!("{other:?}"),
    }
}

/// The digests of config and layers in a manifest.
fn parts(manifest: &Manifest) -> Vec<(Digest, u64)> {
    let parsed = dockless_oci::manifest::ParsedManifest::parse(&manifest.bytes, Some(&manifest.media_type));
    let references = parsed.unwrap().facts.references;
    references.into_iter().map(|reference| (reference.digest, reference.size)).collect()
}

/// An image with layers of different sizes, one of which occurs twice.
fn app() -> FakeImage {
    let large: Vec<u8> = (0..1_500_000_u32).map(|number| (number % 251) as u8).collect();
    FakeImage::new(&[b"base", &large, b"base", &[0; 1024]], &["app:1", "ghcr.io/x/y:2"])
}

#[tokio::test]
async fn both_export_formats_give_the_same_image() {
    let mut digests = Vec::new();
    for form in [Form::Folders, Form::Layout] {
        let image = app();
        let place = Place::with(Fake { form, ..Fake::new(vec![image.clone()]) }, Share::All);
        let manifest = place.tagged("app", "1").await.unwrap().unwrap();
        assert_eq!(manifest.digest, Digest::sha256(&manifest.bytes));
        let config = (image.id(), image.config.len() as u64);
        let layers = image.digests().into_iter().zip(image.layers.iter().map(|layer| layer.len() as u64));
        let mut expected: Vec<_> = [config].into_iter().chain(layers).collect();
        // The manifest contains this layer twice, but it is one blob.
        expected.remove(3);
        assert_eq!(parts(&manifest), expected);
        for (digest, bytes) in image.digests().iter().zip(&image.layers) {
            assert_eq!(place.read("app", digest).await.as_deref(), Some(&bytes[..]));
        }
        assert_eq!(place.read("app", &image.id()).await.as_deref(), Some(&image.config[..]));
        assert_eq!(place.fake.saves(), 1, "one export brings it all");
        assert!(place.half_files().is_empty());
        digests.push(manifest.digest);
    }
    assert_eq!(digests[0], digests[1]);
}

#[tokio::test]
async fn any_range_of_a_blob_can_be_read() {
    let image = app();
    let place = Place::new(vec![image.clone()]);
    let blob = place.engine.blob(&context("app"), &image.digests()[1]).await.unwrap();
    let Some(SourceBlob::InPlace(blob)) = blob else { panic!("{blob:?}") };
    assert_eq!(blob.read(1_000_000, 7).await.unwrap(), image.layers[1][1_000_000..1_000_007]);
}

#[tokio::test]
async fn a_generated_manifest_keeps_its_digest_after_a_restart() {
    let mut place = Place::new(vec![app(), FakeImage::new(&[b"other"], &["app:2", "b:1"])]);
    let unknown = place.tagged("app", Digest::sha256(b"").as_str()).await;
    assert_eq!(unknown, Ok(None), "the digest that an upstream gave the image");
    assert_eq!(place.fake.saves(), 0, "nothing is exported to look for a digest");
    let manifest = place.tagged("app", "1").await.unwrap().unwrap();
    let digest = manifest.digest.as_str();
    assert_eq!(place.tagged("app", digest).await, Ok(Some(manifest.clone())));
    assert_eq!(place.tagged("ghcr.io/x/y", digest).await, Ok(Some(manifest.clone())));
    assert_eq!(place.tagged("b", digest).await, Ok(None), "it is not in this repository");
    place.restart();
    assert_eq!(place.tagged("app", digest).await, Ok(Some(manifest)));
    assert_eq!(place.fake.saves(), 1);
}

#[tokio::test]
async fn blobs_are_served_only_in_repositories_that_reference_them() {
    let other = FakeImage::new(&[b"other"], &["b:1"]);
    let place = Place::new(vec![app(), other.clone()]);
    assert_eq!(place.read("b", &other.digests()[0]).await.as_deref(), Some(&b"other"[..]));
    assert_eq!(place.read("app", &other.digests()[0]).await, None);
    assert_eq!(place.read("nobody", &other.digests()[0]).await, None);
    assert_eq!(place.read("b", &Digest::sha256(b"unknown")).await, None);
    assert_eq!(place.fake.saves(), 1, "an image that does not have it is not exported");
}

#[tokio::test]
async fn rebuilt_retagged_and_removed_images_take_effect_at_once() {
    let place = Place::new(vec![FakeImage::new(&[b"one"], &["app:1"])]);
    let first = place.tagged("app", "1").await.unwrap().unwrap();
    let old = Digest::sha256(b"one");
    assert!(place.read("app", &old).await.is_some());
    *place.fake.images.lock().unwrap() =
        vec![FakeImage::new(&[b"one"], &["<none>:<none>"]), FakeImage::new(&[b"two"], &["app:1"])];
    let second = place.tagged("app", "1").await.unwrap().unwrap();
    assert_ne!(first.digest, second.digest);
    assert_eq!(place.read("app", &old).await, None, "an image without a name is not offered");
    assert_eq!(place.tagged("app", first.digest.as_str()).await, Ok(None));
    place.fake.images.lock().unwrap()[0].names = vec!["app:old"];
    assert_eq!(place.tagged("app", "old").await, Ok(Some(first.clone())));
    assert!(place.read("app", &old).await.is_some());
    place.fake.images.lock().unwrap().clear();
    for reference in ["1", "old", first.digest.as_str()] {
        assert_eq!(place.tagged("app", reference).await, Ok(None), "{reference}");
    }
    assert_eq!(place.read("app", &old).await, None);
}

#[tokio::test]
async fn a_partially_pulled_podman_image_keeps_its_config() {
    let image = FakeImage { other_id: Some(Digest::sha256(b"in parts")), ..app() };
    let config = Digest::sha256(&image.config);
    let place = Place::with(Fake { podman: true, ..Fake::new(vec![image.clone()]) }, Share::All);
    let manifest = place.tagged("app", "1").await.unwrap().unwrap();
    assert_eq!(parts(&manifest)[0], (config.clone(), image.config.len() as u64));
    assert_eq!(place.read("app", &config).await.as_deref(), Some(&image.config[..]));
    assert_eq!(place.read("app", &image.digests()[1]).await.as_deref(), Some(&image.layers[1][..]));
    assert_eq!(place.tagged("app", "1").await, Ok(Some(manifest)));
    assert_eq!(place.fake.saves(), 1);
    // In docker, images are identified only by their configs.
    let place = Place::new(vec![image]);
    assert!(matches!(place.tagged("app", "1").await, Err(SourceError::Damaged(_))));
}
