//! A docker with a readable storage directory, and damage in it.
#![expect(clippy::disallowed_methods, reason = "creates and damages files of an engine")]

use std::fs;
use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use dockless_layers::LayerLocation;
use dockless_layers::file::EngineFile;
use dockless_runtime::async_trait;
use dockless_store::{BlobRead, StoreError};
use flate2::Compression;
use flate2::write::GzEncoder;

use super::super::docker::export::{Exporter, Parts};
use super::super::resources::Resources;
use super::*;

/// A layer without files.
const LAYER: &[u8] = &[0; 1024];

/// Writes the files of an image with one layer. `made` is the content that its metadata produces.
fn plant(root: &Path, image: &FakeImage, made: &[u8]) {
    let hex = Digest::sha256(LAYER).hex().to_owned();
    let layer = root.join("image/overlay2/layerdb/sha256").join(&hex);
    let content = root.join("image/overlay2/imagedb/content/sha256");
    for directory in [&layer, &content, &root.join("overlay2/cache/diff")] {
        fs::create_dir_all(directory).unwrap();
    }
    fs::write(content.join(image.id().hex()), &image.config).unwrap();
    fs::write(layer.join("diff"), format!("sha256:{hex}")).unwrap();
    fs::write(layer.join("cache-id"), "cache").unwrap();
    let line = format!(r#"{{"type":2,"payload":"{}","position":0}}"#, BASE64.encode(made));
    let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
    packed.write_all(line.as_bytes()).unwrap();
    fs::write(layer.join("tar-split.json.gz"), packed.finish().unwrap()).unwrap();
}

/// The size of the image's layer in its manifest.
async fn stated(place: &Place) -> u64 {
    let manifest = place.tagged("app", "1").await.unwrap().unwrap();
    let digest = Digest::sha256(LAYER);
    parts(&manifest).into_iter().find(|(of, _)| *of == digest).unwrap().1
}

#[tokio::test]
async fn an_image_damaged_on_disk_is_exported_instead() {
    let root = tempfile::tempdir().unwrap();
    let image = FakeImage::new(&[LAYER], &["app:1"]);
    plant(root.path(), &image, &[LAYER, LAYER].concat());
    let place = Place::with(Fake { root: root.path().to_owned(), ..Fake::new(vec![image]) }, Share::All);
    let digest = Digest::sha256(LAYER);
    assert_eq!(stated(&place).await, 2048);
    let blob = place.engine.blob(&context("app"), &digest).await.unwrap();
    let Some(SourceBlob::InPlace(blob)) = blob else { panic!("it is not read in place") };
    assert_eq!(blob.read(0, usize::MAX).await, Err(StoreError::Damaged(digest.clone())));
    assert_eq!(place.fake.saves(), 0);
    // The size from the damaged metadata is not used.
    assert_eq!(stated(&place).await, 1024);
    assert_eq!(place.read("app", &digest).await.unwrap(), LAYER);
    assert_eq!(place.fake.saves(), 1);
    // Exported layers are preferred later, so that no other client is interrupted.
    place.clock.advance(Duration::from_secs(600));
    assert_eq!(place.read("app", &digest).await.unwrap(), LAYER);
    assert_eq!(place.fake.saves(), 1);
    // Changed metadata is read again.
    plant(root.path(), &place.fake.images.lock().unwrap()[0], LAYER);
    assert_eq!(place.read("app", &digest).await.unwrap(), LAYER);
    assert_eq!(stated(&place).await, 1024);
}

/// The beginning of a layer, followed by an unreadable file.
struct Beginning(Bytes);

#[async_trait]
impl BlobRead for Beginning {
    fn try_read(&self, _: u64, _: usize) -> Option<Result<Bytes, StoreError>> {
        None
    }

    async fn read(&self, offset: u64, _: usize) -> Result<Bytes, StoreError> {
        let left = self.0.slice((offset as usize).min(self.0.len())..);
        if left.is_empty() { Err(StoreError::Io("f: permission denied".into())) } else { Ok(left) }
    }
}

#[tokio::test]
async fn an_unreadable_file_switches_the_reader_to_an_export() {
    let image = app();
    let place = Place::new(vec![image.clone()]);
    let (digest, bytes) = (image.digests()[1].clone(), image.layers[1].clone());
    let address: EngineAddress =
        format!("unix://{}/engine.sock", place.directory.path().display()).parse().unwrap();
    let spool = place.directory.path().join("own-spool");
    let settings = EngineSettings { address, share: Share::All, spool, spool_bytes_max: 64 << 20 };
    let resources = Arc::new(Resources::new(Runtime::real(), &settings, &EngineMetrics::default()));
    let exporter = Exporter { socket: resources.socket.below("/v1.41"), resources, ids_differ: false };
    let listed = Image { id: image.id(), names: vec!["app:1".to_owned()] };
    let parts = Parts { config: image.id(), layers: image.digests().into() };
    let in_place =
        || Blob::new(bytes.len() as u64, Arc::new(Beginning(Bytes::copy_from_slice(&bytes[..700_000]))));
    // Other errors do not cause an export.
    let blob = exporter.layer(in_place(), &listed, &parts, &digest);
    assert_eq!(blob.read(700_000, 10).await, Err(StoreError::Io("f: permission denied".into())));
    assert_eq!(place.fake.saves(), 0);
    let split = EngineFile::root(place.directory.path()).join("split");
    fs::write(split.path(), "").unwrap();
    let root = place.directory.path().to_owned();
    exporter.resources.layers.forbid(&LayerLocation { diff_id: digest.clone(), split, root }).await;
    assert!(read(&blob).await == bytes);
    assert!(read(&exporter.layer(in_place(), &listed, &parts, &digest)).await == bytes);
    assert_eq!(place.fake.saves(), 1);
}
