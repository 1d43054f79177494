//! docker with containerd's image store: names from its API, blobs in place or by export.

use std::convert::Infallible;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use dockless_oci::digest::Algorithm;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::UnixListener;

use super::super::super::name::EngineName;
use super::super::fake::{Fake, entry};
use super::super::loads::files;
use super::loads::Pushed;
use super::*;

/// A fake docker with the recorded behaviour of 26.1.5.
struct Docker {
    images: Mutex<Vec<(Digest, Vec<&'static str>)>>,
    /// The files in exports.
    exported: Mutex<Vec<Vec<u8>>>,
    root: String,
    /// Whether a proxy rejects `/info`.
    hides: AtomicBool,
    saves: AtomicUsize,
    /// The last loaded archive.
    loaded: Mutex<Vec<u8>>,
    /// The errors of the next loads.
    load_errors: Mutex<Vec<&'static str>>,
    /// The paths of deletions.
    deleted: Mutex<Vec<String>>,
}

impl Docker {
    #[expect(clippy::disallowed_methods, reason = "the fake is not part of the node")]
    fn start(self: &Arc<Self>, path: &Path) -> Running {
        let listener = UnixListener::bind(path).unwrap();
        let fake = self.clone();
        let task = tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let fake = fake.clone();
                connections.spawn(async move {
                    let service = service_fn(move |request| {
                        let fake = fake.clone();
                        async move { Ok::<_, Infallible>(fake.serve(request).await) }
                    });
                    // Errors of the connection are ignored.
                    let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
                });
            }
        });
        Running::new(task, path)
    }

    async fn serve(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        if request.uri().path() == "/_ping" {
            return Response::builder().header("Api-Version", "1.45").body("OK".into()).unwrap();
        }
        let Some(path) = request.uri().path().strip_prefix("/v1.45").map(str::to_owned) else {
            let old =
                r#"{"message":"client version 1.41 is too old. Minimum supported API version is 1.44"}"#;
            return Response::builder().status(400).body(old.into()).unwrap();
        };
        if request.method() == http::Method::DELETE {
            self.deleted.lock().unwrap().push(path);
            return Response::new("[]".into());
        }
        if path == "/images/load" {
            let archive = request.into_body().collect().await.unwrap().to_bytes();
            *self.loaded.lock().unwrap() = archive.into();
            if let Some(error) = self.load_errors.lock().unwrap().pop() {
                // Newer releases report this as ordinary output.
                let key = if error.starts_with("Error unpacking") { "stream" } else { "error" };
                return Response::new(serde_json::json!({ key: error }).to_string().into());
            }
            return Response::new(r#"{"stream":"Loaded image: team/app:1"}"#.into());
        }
        self.answer(&path)
    }

    fn answer(&self, path: &str) -> Response<Full<Bytes>> {
        let images = self.images.lock().unwrap();
        let row = |(id, names): &(Digest, Vec<&str>)| {
            let (digests, tags): (Vec<&str>, Vec<&str>) =
                names.iter().copied().partition(|name| name.contains('@'));
            format!(r#"{{"Id":"{id}","RepoTags":{tags:?},"RepoDigests":{digests:?}}}"#)
        };
        let body = match path {
            "/version" => r#"{"Version":"26.1.5+dfsg1","Components":[{"Name":"Engine"}]}"#.to_owned(),
            "/info" if self.hides.load(Ordering::SeqCst) => {
                return Response::builder().status(403).body("no".into()).unwrap();
            }
            "/info" => format!(
                r#"{{"Driver":"overlayfs","DriverStatus":[["driver-type","io.containerd.snapshotter.v1"]],"DockerRootDir":"{}"}}"#,
                self.root
            ),
            "/images/json" => format!("[{}]", images.iter().map(row).collect::<Vec<_>>().join(",")),
            _ if path.ends_with("/get") && self.exported.lock().unwrap().is_empty() => {
                let refused = r#"{"message":"no match for platform in manifest: not found"}"#;
                return Response::builder().status(404).body(refused.into()).unwrap();
            }
            _ if path.ends_with("/get") => {
                self.saves.fetch_add(1, Ordering::SeqCst);
                let mut archive = Vec::new();
                for file in &*self.exported.lock().unwrap() {
                    archive.extend(entry(
                        &format!("blobs/sha256/{}", Digest::sha256(file).hex()),
                        b'0',
                        file,
                    ));
                }
                archive.extend(entry("oci-layout", b'0', br#"{"imageLayoutVersion":"1.0.0"}"#));
                archive.extend(vec![0; 1024]);
                return Response::new(archive.into());
            }
            _ => {
                let name = path.strip_prefix("/images/").unwrap().strip_suffix("/json").unwrap();
                let asked = EngineName::parse(name);
                let found =
                    images.iter().find(|image| image.1.iter().any(|name| EngineName::parse(name) == asked));
                let Some(found) = found else {
                    let unknown = r#"{"message":"no such image"}"#.as_bytes().into();
                    return Response::builder().status(404).body(unknown).unwrap();
                };
                row(found)
            }
        };
        Response::new(body.into())
    }
}

/// A docker that has an index as `app:1` and its manifest as `y:2`. `in_place` tells whether its directory is
/// readable.
fn docker(in_place: bool) -> (Node, Arc<Docker>, App) {
    let mut node = Node::new();
    let app = App::put(&node.fake);
    let root = node.directory.path().join("docker");
    let docker = Docker {
        images: Mutex::new(vec![(app.index.0.clone(), vec!["app:1"]), (app.manifest.0.clone(), vec!["y:2"])]),
        exported: Mutex::new(node.fake.blobs.lock().unwrap().values().cloned().collect()),
        root: root.display().to_string(),
        hides: AtomicBool::new(false),
        saves: AtomicUsize::new(0),
        loaded: Mutex::default(),
        load_errors: Mutex::default(),
        deleted: Mutex::default(),
    };
    if in_place {
        for (digest, bytes) in &*node.fake.blobs.lock().unwrap() {
            write(&content(&root).join(digest.hex()), bytes);
        }
    }
    let docker = Arc::new(docker);
    // Must be created before the previous one is dropped, which removes the socket.
    let place = node.directory.path().join("docker-engine");
    write(&place.join("here"), b"");
    node._running = docker.start(&place.join("engine.sock"));
    node.engine = Place::engine(&place, node.clock.clone(), Share::All, 64 << 20);
    (node, docker, app)
}

fn content(root: &Path) -> PathBuf {
    root.join("containerd/daemon/io.containerd.content.v1.content/blobs/sha256")
}

#[tokio::test]
async fn original_bytes_come_from_disk_and_by_export() {
    for in_place in [true, false] {
        let (node, docker, app) = docker(in_place);
        let status = node.engine.status().await;
        assert_eq!(status.description, "docker 26.1.5+dfsg1, overlayfs over containerd");
        assert_eq!((status.images, status.problem, status.note.is_none()), (Some(2), None, in_place));
        let saves = || docker.saves.load(Ordering::SeqCst);
        let (index, manifest) = (served(&app.index, OCI_INDEX), served(&app.manifest, OCI_MANIFEST));
        let by_digest = node.get("app", manifest.digest.as_str()).await;
        assert_eq!(by_digest.map(|found| found.is_some()), Ok(in_place));
        assert_eq!(saves(), 0, "nothing is exported to look for a digest");
        assert_eq!(node.get("app", "1").await, Ok(Some(index)));
        assert_eq!(node.get("app", manifest.digest.as_str()).await, Ok(Some(manifest.clone())));
        assert_eq!(node.get("y", "2").await, Ok(Some(manifest)), "of what was exported already");
        for (digest, bytes) in &app.layers {
            assert_eq!(node.read("app", digest).await.as_deref(), Some(&bytes[..]));
        }
        assert_eq!(saves(), usize::from(!in_place));
        docker.images.lock().unwrap().remove(0);
        assert_eq!(node.get("app", "1").await, Ok(None), "gone");
        assert_eq!(node.read("app", &app.config).await, None, "gone");
        assert!(node.read("y", &app.config).await.is_some());
    }
}

#[tokio::test]
async fn an_untagged_image_is_found_by_digest() {
    for in_place in [false, true] {
        let (node, docker, app) = docker(in_place);
        let digest = &app.manifest.0;
        let pinned = vec![&*format!("pinned@{digest}").leak(), format!("moby-dangling@{digest}").leak()];
        *docker.images.lock().unwrap() = vec![(digest.clone(), pinned)];
        let manifest = served(&app.manifest, OCI_MANIFEST);
        assert_eq!(node.get("pinned", digest.as_str()).await, Ok(Some(manifest)));
        assert_eq!(node.read("pinned", &app.config).await.as_deref(), Some(&b"{\"a\":1}"[..]));
        assert_eq!(node.get("moby-dangling", digest.as_str()).await, Ok(None));
        assert_eq!(node.engine.repositories(&Principal::Anonymous).await, Ok(Vec::new()));
        assert_eq!(node.engine.status().await.images, Some(1));
    }
}

#[tokio::test]
async fn docker_images_with_missing_content_are_not_offered() {
    let (node, docker, app) = docker(true);
    #[expect(clippy::disallowed_methods, reason = "somebody removes it")]
    std::fs::remove_file(content(Path::new(&docker.root)).join(app.layers[1].0.hex())).unwrap();
    assert_incomplete(node.get("app", "1").await);
    assert_incomplete(node.get("y", "2").await);
    assert_eq!(docker.saves.load(Ordering::SeqCst), 0, "docker has no more of it");
}

#[tokio::test]
async fn an_image_that_docker_does_not_export_is_not_unknown() {
    let (node, docker, _) = docker(false);
    docker.exported.lock().unwrap().clear();
    let found = node.get("app", "1").await;
    assert!(matches!(&found, Err(SourceError::Refused(why)) if why.contains("does not export")), "{found:?}");
}

#[tokio::test]
async fn incomplete_exports_are_refused_and_evicted_ones_repeated() {
    let (node, docker, app) = docker(false);
    let all = docker.exported.lock().unwrap().clone();
    docker.exported.lock().unwrap().retain(|file| *file != app.layers[1].1);
    for _ in 0..5 {
        assert_incomplete(node.get("app", "1").await);
        assert_eq!(node.read("app", &app.layers[1].0).await, None);
    }
    assert_eq!(docker.saves.load(Ordering::SeqCst), 2, "once for the manifest, once for the layer");
    *docker.exported.lock().unwrap() = all;
    node.clock.advance(Duration::from_secs(60));
    assert!(node.get("app", "1").await.unwrap().is_some());
    assert_eq!(docker.saves.load(Ordering::SeqCst), 3);
    let spool = node.directory.path().join("docker-engine/spool/blobs/sha256");
    remove_below(&spool, app.layers[1].0.hex());
    for (digest, bytes) in &app.layers {
        assert_eq!(node.read("app", digest).await.as_deref(), Some(&bytes[..]));
    }
    assert_eq!(docker.saves.load(Ordering::SeqCst), 4);
}

#[tokio::test]
async fn a_restart_with_another_image_store_is_detected() {
    for in_place in [false, true] {
        let (mut node, docker, app) = docker(in_place);
        let socket = node.directory.path().join("docker-engine/engine.sock");
        let unpacked = Arc::new(Fake::new(vec![super::super::app()]));
        let index = served(&app.index, OCI_INDEX);
        assert_eq!(node.get("app", "1").await, Ok(Some(index.clone())));
        for _ in 0..2 {
            drop(node._running);
            node._running = unpacked.start(&socket);
            node.clock.advance(Duration::from_secs(2));
            let made = node.get("app", "1").await.unwrap().unwrap();
            assert_eq!(
                node.read("app", &super::super::app().id()).await.unwrap(),
                super::super::app().config
            );
            assert_ne!(made.digest, index.digest);
            drop(node._running);
            node._running = docker.start(&socket);
            node.clock.advance(Duration::from_secs(2));
            assert_eq!(node.get("app", "1").await, Ok(Some(index.clone())));
            for (digest, bytes) in &app.layers {
                assert_eq!(node.read("app", digest).await.as_deref(), Some(&bytes[..]));
            }
        }
    }
}

#[tokio::test]
async fn a_quick_restart_with_another_image_store_is_detected() {
    let (mut node, docker, app) = docker(true);
    let socket = node.directory.path().join("docker-engine/engine.sock");
    let unpacked = Arc::new(Fake::new(vec![super::super::app()]));
    let index = served(&app.index, OCI_INDEX);
    assert_eq!(node.get("app", "1").await, Ok(Some(index.clone())));
    drop(node._running);
    node._running = unpacked.start(&socket);
    let first = node.get("app", "1").await;
    assert!(matches!(&first, Err(SourceError::Unavailable(why)) if why.contains("too new")), "{first:?}");
    let made = node.get("app", "1").await.unwrap().unwrap();
    assert_ne!(made, index);
    drop(node._running);
    node._running = docker.start(&socket);
    let first = node.get("app", "1").await;
    assert!(matches!(&first, Err(SourceError::Unavailable(why)) if why.contains("too old")), "{first:?}");
    assert_eq!(node.get("app", "1").await, Ok(Some(index)));
}

#[tokio::test]
async fn a_directory_is_used_once_it_becomes_readable() {
    let (node, docker, app) = docker(false);
    assert!(node.get("app", "1").await.unwrap().is_some());
    assert!(node.engine.status().await.note.is_some());
    for (digest, bytes) in &*node.fake.blobs.lock().unwrap() {
        write(&content(Path::new(&docker.root)).join(digest.hex()), bytes);
    }
    remove_below(&node.directory.path().join("docker-engine/spool/blobs/sha256"), app.layers[1].0.hex());
    node.clock.advance(Duration::from_secs(60));
    assert_eq!(node.read("app", &app.layers[1].0).await.as_deref(), Some(&app.layers[1].1[..]));
    assert_eq!((docker.saves.load(Ordering::SeqCst), node.engine.status().await.note), (1, None));
}

#[tokio::test]
async fn docker_gets_the_image_as_pushed() {
    let (node, docker, _) = docker(false);
    let image = Pushed::new("a").await;
    node.load(&image).await.unwrap();
    let loaded = || files(docker.loaded.lock().unwrap().clone());
    let sent = loaded();
    let is_there = |bytes: &Vec<u8>| sent.iter().filter(|file| *file == bytes).count() == 1;
    assert!(image.blobs.iter().all(is_there), "each blob once");
    let index: serde_json::Value = serde_json::from_slice(sent.last().unwrap()).unwrap();
    let entry = serde_json::json!({
        "mediaType": OCI_INDEX, "digest": image.target(), "size": image.load.target.manifest.bytes.len(),
        "annotations": {"io.containerd.image.name": "docker.io/team/app:1"},
    });
    assert_eq!(index["manifests"], serde_json::json!([entry]));
    // docker would not find files with other names.
    let mut other = image.load.clone();
    other.target.manifest.digest = Digest::of(Algorithm::Sha512, &other.target.manifest.bytes);
    node.engine.load(&other).await.unwrap();
    let manifest: serde_json::Value = serde_json::from_slice(loaded().last().unwrap()).unwrap();
    assert_eq!(manifest[0]["RepoTags"], serde_json::json!(["docker.io/team/app:1"]));
}

#[tokio::test]
async fn only_a_load_that_has_lost_a_snapshot_is_repeated() {
    let lost = "failed to unpack loaded image: failed to prepare extraction snapshot \"extract-1 sha256:b7\": \
                parent snapshot sha256:33 does not exist: not found";
    let wrong = "failed to unpack loaded image: wrong diff id calculated on extraction";
    let (node, docker, _) = docker(false);
    let image = Pushed::new("a").await;
    for (errors, is_loaded, left) in
        [(vec![lost; 3], true, 0), (vec![lost; 9], false, 5), (vec![wrong; 2], false, 1)]
    {
        *docker.load_errors.lock().unwrap() = errors;
        let result = node.load(&image).await;
        assert_eq!(
            (result.is_ok(), docker.load_errors.lock().unwrap().len()),
            (is_loaded, left),
            "{result:?}"
        );
    }
}

#[tokio::test]
async fn an_image_that_docker_cannot_unpack_is_not_loaded() {
    let (node, docker, _) = docker(false);
    *docker.load_errors.lock().unwrap() = vec!["Error unpacking image team/app:1: no space left on device\n"];
    let refused = node.load(&Pushed::new("a").await).await.unwrap_err();
    assert!(refused.to_string().ends_with("no space left on device"), "{refused}");
    assert_eq!(*docker.deleted.lock().unwrap(), ["/images/docker.io/team/app:1"]);
    // After another error, the name still has its earlier image.
    *docker.load_errors.lock().unwrap() = vec!["unexpected EOF"];
    node.load(&Pushed::new("a").await).await.unwrap_err();
    assert_eq!(docker.deleted.lock().unwrap().len(), 1);
}

/// Removes the file whose name ends with `hex`, at any depth.
#[expect(clippy::disallowed_methods, reason = "somebody empties the spool")]
fn remove_below(directory: &Path, hex: &str) {
    for entry in std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if entry.is_dir() {
            remove_below(&entry, hex);
        } else if entry.to_str().unwrap().ends_with(hex) {
            std::fs::remove_file(&entry).unwrap();
        }
    }
}

#[tokio::test]
async fn docker_behind_a_proxy_is_recognised_by_its_images() {
    let (node, docker, app) = docker(false);
    docker.hides.store(true, Ordering::SeqCst);
    docker.images.lock().unwrap()[0].1.push(format!("app@{}", app.index.0).leak());
    assert_eq!(node.get("app", "1").await, Ok(Some(served(&app.index, OCI_INDEX))));
    assert_eq!(node.engine.status().await.description, "docker 26.1.5+dfsg1 over containerd");
}

#[tokio::test]
async fn status_names_the_directory_that_would_avoid_exports() {
    let (node, docker, _) = docker(false);
    let words = "let the node read /var/lib/containerd,";
    let told = async || node.engine.status().await.note;
    assert!(told().await.unwrap().contains(words));
    // Remains of a containerd that docker used before.
    write(&content(Path::new(&docker.root)).join("old"), b"");
    node.clock.advance(Duration::from_secs(60));
    assert_eq!(told().await, None);
    assert!(node.get("app", "1").await.unwrap().is_some());
    assert!(told().await.unwrap().contains(words));
}
