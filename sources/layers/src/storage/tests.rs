//! Storage directories of docker and podman, intact and damaged.
#![expect(clippy::disallowed_methods, reason = "creates and damages files of an engine")]

use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use dockless_runtime::Runtime;
use dockless_store::READ_BYTES_MAX;
use futures_util::future::join_all;
use serde_json::json;

use super::*;
use crate::blocking::{BlockingLimits, BlockingPool};
use crate::tests::archive::{Archive, EngineLayer};
use crate::{LayerLocation, Layers};

/// A storage directory that is being created.
struct EngineDirectory {
    root: tempfile::TempDir,
}

impl EngineDirectory {
    fn new() -> Self {
        Self { root: tempfile::tempdir().unwrap() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.path(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    }

    /// Moves the files and the metadata of a layer to their places in an engine.
    fn move_layer(&self, layer: &EngineLayer, split: &str, files: &str) {
        for (from, to) in [(layer.place.split.path(), split), (layer.place.root.clone(), files)] {
            let to = self.path(to);
            std::fs::create_dir_all(to.parent().unwrap()).unwrap();
            std::fs::rename(from, to).unwrap();
        }
    }
}

fn blocking() -> BlockingPool {
    BlockingPool::new(Runtime::real(), BlockingLimits::default())
}

fn layer(content: &str) -> EngineLayer {
    let mut archive = Archive::default();
    archive.file("file", content.as_bytes());
    archive.raw(&[0; 1024]);
    archive.unpack()
}

/// Two layers, the second one on top of the first.
fn two() -> (Vec<EngineLayer>, Vec<Digest>) {
    let layers = vec![layer("below"), layer("above")];
    let diff_ids = layers.iter().map(|layer| layer.place.diff_id.clone()).collect();
    (layers, diff_ids)
}

/// Checks that each location returns the tar of its layer.
async fn check_readable_places(places: &[LayerLocation], layers: &[EngineLayer]) {
    assert_eq!(places.len(), layers.len());
    let reader = Layers::new(Runtime::real());
    for (place, layer) in places.iter().zip(layers) {
        let blob = reader.open(place).await.unwrap();
        assert_eq!(blob.read(0, READ_BYTES_MAX).await.unwrap(), layer.tar);
    }
}

const CONFIG: &[u8] = br#"{"rootfs":{}}"#;

fn docker(
    driver: &str,
    files: impl Fn(&str) -> String,
) -> (EngineDirectory, Vec<EngineLayer>, Vec<Digest>, [String; 2]) {
    let engine = EngineDirectory::new();
    let (layers, diff_ids) = two();
    let chain = Digest::sha256(format!("{} {}", diff_ids[0], diff_ids[1]).as_bytes());
    let names =
        [diff_ids[0].hex(), chain.hex()].map(|chain| format!("image/{driver}/layerdb/sha256/{chain}"));
    for (number, (layer, name)) in layers.iter().zip(&names).enumerate() {
        engine.write(&format!("{name}/diff"), layer.place.diff_id.as_str());
        engine.write(&format!("{name}/cache-id"), format!("cache{number}"));
        engine.move_layer(layer, &format!("{name}/tar-split.json.gz"), &files(&format!("cache{number}")));
    }
    let id = Digest::sha256(CONFIG);
    engine.write(&format!("image/{driver}/imagedb/content/sha256/{}", id.hex()), CONFIG);
    (engine, layers, diff_ids, names)
}

async fn open_docker(engine: &EngineDirectory, driver: &str) -> Result<DockerStorage, String> {
    DockerStorage::open(blocking(), engine.root.path(), driver).await.map_err(|error| error.to_string())
}

#[tokio::test]
async fn docker_layers_and_configs_are_found() {
    for (driver, below) in
        [("overlay2", "overlay2/*/diff"), ("fuse-overlayfs", "fuse-overlayfs/*/diff"), ("vfs", "vfs/dir/*")]
    {
        let (engine, layers, diff_ids, _) = docker(driver, |cache_id| below.replace('*', cache_id));
        let storage = open_docker(&engine, driver).await.unwrap();
        check_readable_places(&storage.layers(&diff_ids).await.unwrap(), &layers).await;
        check_readable_places(&storage.layers(&diff_ids[..1]).await.unwrap(), &layers[..1]).await;
        assert_eq!(storage.layers(&[]).await.unwrap(), []);
        assert_eq!(
            storage.config(&Digest::sha256(CONFIG)).await,
            Ok(Some((Digest::sha256(CONFIG), CONFIG.into())))
        );
        assert_eq!(storage.config(&Digest::sha256(b"none")).await.unwrap(), None);
    }
}

#[tokio::test]
async fn removed_and_damaged_docker_files_are_reported() {
    let (engine, _, diff_ids, names) = docker("overlay2", |cache_id| format!("overlay2/{cache_id}/diff"));
    let storage = open_docker(&engine, "overlay2").await.unwrap();
    let other_order = [diff_ids[1].clone(), diff_ids[0].clone()];
    assert!(matches!(storage.layers(&other_order).await, Err(LayerError::Gone(_))));
    engine.write(&format!("{}/cache-id", names[1]), "../../../etc");
    assert!(matches!(storage.layers(&diff_ids).await, Err(LayerError::Damaged(_))));
    engine.write(&format!("{}/diff", names[1]), diff_ids[0].as_str());
    assert!(matches!(storage.layers(&diff_ids).await, Err(LayerError::Damaged(_))));
    engine.write(&format!("{}/diff", names[1]), [0xff; 10]);
    assert!(matches!(storage.layers(&diff_ids).await, Err(LayerError::Damaged(_))));
    std::fs::remove_file(engine.path(&names[0]).join("tar-split.json.gz")).unwrap();
    assert!(matches!(storage.layers(&diff_ids).await, Err(LayerError::Unsupported(_))));
    std::fs::remove_dir_all(engine.path(&names[0])).unwrap();
    assert!(matches!(storage.layers(&diff_ids).await, Err(LayerError::Gone(_))));
    let id = Digest::sha256(CONFIG);
    engine.write(&format!("image/overlay2/imagedb/content/sha256/{}", id.hex()), "{}");
    assert!(matches!(storage.config(&id).await, Err(LayerError::Damaged(_))));
}

#[tokio::test]
async fn an_unreadable_data_root_is_reported() {
    let (engine, ..) = docker("overlay2", |cache_id| format!("overlay2/{cache_id}/diff"));
    let refused = async |driver| open_docker(&engine, driver).await.err().unwrap();
    for (driver, why) in [
        ("overlayfs", "containerd image store"),
        ("btrfs", "volumes that only dockerd can mount"),
        ("windowsfilter", "Windows"),
        ("vfs", "image/vfs"),
    ] {
        let said = refused(driver).await;
        assert!(said.contains(why), "{driver}: {said}");
    }
}

/// The id of a layer in podman's storage is not its digest.
fn podman(driver: &str, files: &str) -> (EngineDirectory, Vec<EngineLayer>, Vec<Digest>) {
    let engine = EngineDirectory::new();
    let (layers, diff_ids) = two();
    for (id, layer) in ["aa", "bb"].iter().zip(&layers) {
        engine.move_layer(layer, &format!("{driver}-layers/{id}.tar-split.gz"), &files.replace('*', id));
    }
    let table = json!([
        // A layer without a digest, as for a container, and one that another image has on top of other layers.
        {"id": "ee", "parent": "bb", "created": "2024-01-01T00:00:00Z"},
        {"id": "dd", "parent": "ee", "diff-digest": diff_ids[1].as_str()},
        {"id": "bb", "parent": "aa", "diff-digest": diff_ids[1].as_str(), "flags": {"x": 1}},
        {"id": "aa", "diff-digest": diff_ids[0].as_str(), "diff-size": 1, "compression": 2},
    ]);
    engine.write(&format!("{driver}-layers/layers.json"), table.to_string());
    let id = Digest::sha256(CONFIG);
    let file = format!("={}", BASE64.encode(id.as_str()));
    engine.write(&format!("{driver}-images/{}/{file}", id.hex()), CONFIG);
    (engine, layers, diff_ids)
}

async fn open_podman(engine: &EngineDirectory) -> Result<PodmanStorage, String> {
    PodmanStorage::open(blocking(), engine.root.path()).await.map_err(|error| error.to_string())
}

#[tokio::test]
async fn podman_layers_and_configs_are_found() {
    for (driver, files) in [("overlay", "overlay/*/diff"), ("vfs", "vfs/dir/*")] {
        let (engine, layers, diff_ids) = podman(driver, files);
        let storage = open_podman(&engine).await.unwrap();
        check_readable_places(&storage.layers(&diff_ids).await.unwrap(), &layers).await;
        check_readable_places(&storage.layers(&diff_ids[..1]).await.unwrap(), &layers[..1]).await;
        assert_eq!(storage.layers(&[]).await.unwrap(), []);
        // No image has the upper layer alone.
        assert!(matches!(storage.layers(&diff_ids[1..]).await, Err(LayerError::Unsupported(_))));
        assert_eq!(
            storage.config(&Digest::sha256(CONFIG)).await,
            Ok(Some((Digest::sha256(CONFIG), CONFIG.into())))
        );
        assert_eq!(storage.config(&Digest::sha256(b"none")).await.unwrap(), None);
    }
}

#[tokio::test]
async fn changed_podman_metadata_is_read_again() {
    let (engine, layers, diff_ids) = podman("overlay", "overlay/*/diff");
    let storage = open_podman(&engine).await.unwrap();
    let table = std::fs::read_to_string(engine.path("overlay-layers/layers.json")).unwrap();
    engine.write("overlay-layers/layers.json", "[]");
    assert!(matches!(storage.layers(&diff_ids).await, Err(LayerError::Unsupported(_))));
    engine.write("overlay-layers/layers.json", "[");
    assert!(matches!(storage.layers(&diff_ids).await, Err(LayerError::Damaged(_))));
    engine.write("overlay-layers/layers.json", table);
    check_readable_places(&storage.layers(&diff_ids).await.unwrap(), &layers).await;
}

#[tokio::test]
async fn unsupported_podman_layers_are_refused() {
    let (engine, _, diff_ids) = podman("overlay", "overlay/*/diff");
    let storage = open_podman(&engine).await.unwrap();
    std::fs::create_dir(engine.path("overlay/bb/composefs-data")).unwrap();
    let composed = storage.layers(&diff_ids).await.unwrap_err();
    assert!(matches!(&composed, LayerError::Unsupported(why) if why.contains("composefs")), "{composed}");
    std::fs::remove_file(engine.path("overlay-layers/aa.tar-split.gz")).unwrap();
    assert!(matches!(storage.layers(&diff_ids[..1]).await, Err(LayerError::Unsupported(_))));
    let evil = json!([{"id": "../x", "diff-digest": diff_ids[0].as_str()}]);
    engine.write("overlay-layers/layers.json", evil.to_string());
    assert!(matches!(storage.layers(&diff_ids[..1]).await, Err(LayerError::Damaged(_))));
    // With a separate image store.
    let (engine, _, diff_ids) = podman("overlay", "elsewhere/*/diff");
    std::fs::create_dir(engine.path("overlay")).unwrap();
    let elsewhere = open_podman(&engine).await.unwrap().layers(&diff_ids).await.unwrap_err();
    assert!(matches!(&elsewhere, LayerError::Unsupported(why) if why.contains("elsewhere")), "{elsewhere}");
    let empty = EngineDirectory::new();
    assert!(open_podman(&empty).await.err().unwrap().contains("neither overlay nor vfs"));
}

#[tokio::test]
async fn a_partial_podman_image_is_found_by_its_config_digest() {
    let (engine, ..) = podman("overlay", "overlay/*/diff");
    let storage = open_podman(&engine).await.unwrap();
    let (id, config) = (Digest::sha256(b"in parts"), Digest::sha256(CONFIG));
    let image = format!("overlay-images/{}", id.hex());
    engine.write(&format!("{image}/manifest"), "{}");
    assert!(matches!(storage.config(&id).await, Err(LayerError::Damaged(_))));
    engine.write(
        &format!("{image}/manifest"),
        json!({"config": {"digest": config.as_str(), "size": 2}}).to_string(),
    );
    assert_eq!(storage.config(&id).await, Ok(None));
    let file = format!("{image}/={}", BASE64.encode(config.as_str()));
    engine.write(&file, CONFIG);
    assert_eq!(storage.config(&id).await, Ok(Some((config, CONFIG.into()))));
    engine.write(&file, "{}");
    assert!(matches!(storage.config(&id).await, Err(LayerError::Damaged(_))));
}

/// Replaces a file by a pipe. Opening it blocks until somebody writes.
fn pipe(path: &Path) {
    std::fs::remove_file(path).unwrap();
    assert!(std::process::Command::new("mkfifo").arg(path).status().unwrap().success());
}

/// Concurrent requests for the layers must all return the error.
async fn check_damaged(layers: impl AsyncFn() -> Result<Vec<LayerLocation>, LayerError>) {
    let reader = Layers::new(Runtime::real());
    let asked = async || reader.size(&layers().await?[0]).await;
    let many = join_all((0..600).map(|_| asked()));
    let answers = dockless_runtime::timeout(&*Runtime::real().clock, Duration::from_secs(9), many).await;
    for answer in answers.expect("nobody waits for a pipe") {
        assert!(matches!(answer, Err(LayerError::Damaged(_))), "{answer:?}");
    }
    assert_eq!(Runtime::real().blocking("other work", || 7).await, Ok(7));
}

#[tokio::test]
async fn pipes_in_place_of_metadata_do_not_block() {
    for file in ["diff", "cache-id", "tar-split.json.gz"] {
        let (engine, _, diff_ids, names) = docker("overlay2", |cache_id| format!("overlay2/{cache_id}/diff"));
        let storage = open_docker(&engine, "overlay2").await.unwrap();
        pipe(&engine.path(&names[0]).join(file));
        check_damaged(async || storage.layers(&diff_ids).await).await;
    }
    for file in ["layers.json", "aa.tar-split.gz"] {
        let (engine, _, diff_ids) = podman("overlay", "overlay/*/diff");
        let storage = open_podman(&engine).await.unwrap();
        pipe(&engine.path("overlay-layers").join(file));
        check_damaged(async || storage.layers(&diff_ids).await).await;
    }
}

#[tokio::test]
async fn links_in_place_of_metadata_are_not_followed() {
    let (engine, _, diff_ids, names) = docker("overlay2", |cache_id| format!("overlay2/{cache_id}/diff"));
    let storage = open_docker(&engine, "overlay2").await.unwrap();
    let diff = engine.path(&names[0]).join("diff");
    std::fs::rename(&diff, engine.path("elsewhere")).unwrap();
    std::os::unix::fs::symlink(engine.path("elsewhere"), &diff).unwrap();
    assert!(matches!(storage.layers(&diff_ids).await, Err(LayerError::Damaged(_))));
    let id = Digest::sha256(CONFIG);
    let config = engine.path(&format!("image/overlay2/imagedb/content/sha256/{}", id.hex()));
    std::fs::rename(&config, engine.path("config")).unwrap();
    std::os::unix::fs::symlink(engine.path("config"), &config).unwrap();
    assert!(matches!(storage.config(&id).await, Err(LayerError::Damaged(_))));
}
