//! A proxy snapshotter for containerd. It stacks directories with overlayfs, like containerd's own. When containerd is
//! about to pull a layer that the node can read lazily, it reports that the snapshot exists already.
//!
//! A lazy snapshot is the whole file system up to its layer, and is mounted when something is built on it.

mod messages;
mod store;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use dockless_grpc::{Service, Status, decode};
use dockless_oci::Digest;
use dockless_runtime::Runtime;
use prost::Message as _;
use tokio::net::UnixListener;
use tokio::sync::{Mutex, RwLock};

use self::messages::{Commit, Create, Infos, Key, Kind, List, Mount, Mounts, OneInfo, Update, Usage};
use self::store::{Snapshot, Store};
use crate::client::Client;
use crate::protocol::Request;
use crate::{Error, kernel};

const SERVICE: &str = "/containerd.services.snapshots.v1.Snapshots/";
/// The label with the chain ID of the layer that containerd is about to pull.
const TARGET: &str = "containerd.io/snapshot.ref";
/// The labels with the image and the digest of its manifest, which the CRI plugin, docker and nerdctl set.
const IMAGE: &str = "containerd.io/snapshot/cri.image-ref";
const MANIFEST: &str = "containerd.io/snapshot/cri.manifest-digest";
/// Snapshots in one message of a list.
const LIST_PAGE: usize = 100;

/// The snapshots in a directory.
#[derive(Clone)]
pub struct Snapshotter(Arc<Shared>);

struct Shared {
    runtime: Runtime,
    /// The data directory of the node.
    data: PathBuf,
    store: Store,
    mounting: Mutex<()>,
    /// Taken for reading between a pin and its snapshot, and for writing while pins without a snapshot are released.
    pinning: RwLock<()>,
}

impl Snapshotter {
    /// Opens the snapshots in `root`. Blocks.
    ///
    /// # Errors
    /// Another snapshotter uses the directory, or it cannot be read.
    pub fn open(runtime: Runtime, root: &Path, data: PathBuf) -> Result<Self, Error> {
        let store = Store::open(runtime.clone(), root)?;
        Ok(Self(Arc::new(Shared {
            runtime,
            data,
            store,
            mounting: Mutex::default(),
            pinning: RwLock::default(),
        })))
    }

    /// Answers containerd. The mounts stay when this ends.
    ///
    /// # Errors
    /// The socket fails.
    pub async fn serve(&self, listener: UnixListener) -> Result<(), Error> {
        loop {
            let (connection, _) = listener.accept().await?;
            let runtime = &self.0.runtime;
            runtime.spawn(
                "containerd",
                dockless_grpc::serve(runtime.clone(), connection, Arc::new(self.clone())),
            );
        }
    }
}

#[async_trait]
impl Service for Snapshotter {
    async fn call(&self, path: &str, request: Bytes) -> Result<Vec<Vec<u8>>, Status> {
        let method = path.strip_prefix(SERVICE).ok_or_else(|| Status::unimplemented(path))?.to_owned();
        let (shared, (done, result)) = (self.0.clone(), tokio::sync::oneshot::channel());
        // A change is completed even if containerd cancels the call.
        self.0.runtime.spawn("snapshotter call", async move {
            drop(done.send(Box::pin(shared.answer(&method, request)).await))
        });
        result.await.unwrap_or_else(|_| Err(Status::unavailable("the snapshotter is stopping")))
    }
}

impl Shared {
    async fn answer(self: &Arc<Self>, method: &str, request: Bytes) -> Result<Vec<Vec<u8>>, Status> {
        let key = || decode::<Key>(request.clone()).map(|request| request.key);
        let message = match method {
            "Prepare" => self.prepare(decode(request)?).await?.encode_to_vec(),
            "View" => self.create(decode(request)?, Kind::View).await?.encode_to_vec(),
            "Mounts" => self.mounts(&self.store.get(&key()?)?).await?.encode_to_vec(),
            "Stat" => OneInfo { info: Some(self.store.get(&key()?)?.info()) }.encode_to_vec(),
            "Commit" => {
                let commit: Commit = decode(request)?;
                self.on_disk(move |store| store.commit(commit)).await?;
                Vec::new()
            }
            "Update" => {
                let update: Update = decode(request)?;
                OneInfo { info: Some(self.on_disk(move |store| store.update(update)).await?.info()) }
                    .encode_to_vec()
            }
            "Usage" => {
                let key = key()?;
                let (size, inodes) = self.on_disk(move |store| store.usage(&key)).await?;
                Usage { size, inodes }.encode_to_vec()
            }
            "Remove" => {
                let key = key()?;
                if let Some(pin) = self.on_disk(move |store| store.remove(&key)).await?.pin {
                    // The next clean-up releases it if the node is away.
                    let _: Result<(), Error> = self.ask(&Request::Unpin { pin }).await;
                }
                Vec::new()
            }
            "Cleanup" => {
                if let Err(error) = self.release_unused_pins().await {
                    tracing::debug!(%error, "unused layers cannot be released now");
                }
                Vec::new()
            }
            "List" => {
                let infos = messages::filter(self.store.infos(), &decode::<List>(request)?.filters)?;
                return Ok(infos
                    .chunks(LIST_PAGE)
                    .map(|page| Infos { info: page.to_vec() }.encode_to_vec())
                    .collect());
            }
            _ => return Err(Status::unimplemented(method)),
        };
        Ok(vec![message])
    }

    async fn prepare(self: &Arc<Self>, request: Create) -> Result<Mounts, Status> {
        if let Some(chain_id) = request.labels.get(TARGET).and_then(|target| Digest::parse(target).ok()) {
            match self.provide(&request, &chain_id).await {
                Ok(true) => return Err(Status::already_exists(format!("the node provides {chain_id}"))),
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(%chain_id, error = error.message(), "cannot mount a layer lazily; containerd pulls it completely")
                }
            }
        }
        self.create(request, Kind::Active).await
    }

    /// Commits a lazy snapshot for the layer that containerd is about to pull, if the node has it.
    async fn provide(self: &Arc<Self>, request: &Create, chain_id: &Digest) -> Result<bool, Status> {
        let _pinning = self.pinning.read().await;
        let is_parent_lazy = !request.parent.is_empty() && self.store.get(&request.parent)?.pin.is_some();
        let (image, owner) = (named_image(&request.labels), self.store.owner());
        let pin = Request::Pin { chain_id: chain_id.clone(), image, with_lower: !is_parent_lazy, owner };
        let Some(pin) = self.ask::<Option<String>>(&pin).await.map_err(internal)? else { return Ok(false) };
        let request = request.clone();
        self.on_disk(move |store| store.create(request, Kind::Committed, Some(pin))).await?;
        tracing::info!(%chain_id, "a layer is read lazily");
        Ok(true)
    }

    async fn create(self: &Arc<Self>, request: Create, kind: Kind) -> Result<Mounts, Status> {
        let lower = self.lower_directories(&request.parent).await?;
        let create = move |store: &Store| {
            let snapshot = store.create(request, kind, None)?;
            if let Some(top) = lower.first() {
                kernel::copy_metadata(top, &store.files(&snapshot))?;
            }
            Ok(snapshot)
        };
        self.mounts(&self.on_disk(create).await?).await
    }

    async fn mounts(&self, snapshot: &Snapshot) -> Result<Mounts, Status> {
        let (lower, files) = (self.lower_directories(&snapshot.parent).await?, self.store.files(snapshot));
        let text = |path: &PathBuf| path.display().to_string();
        let bind = |path, access: &str| Mount {
            kind: "bind".to_owned(),
            source: text(path),
            options: vec![access.to_owned(), "rbind".to_owned()],
        };
        let mount = match (snapshot.kind, &lower[..]) {
            (Kind::Active, []) => bind(&files, "rw"),
            (Kind::View, []) => bind(&files, "ro"),
            (Kind::View, [only]) => bind(only, "ro"),
            (Kind::View | Kind::Active, _) => {
                let mut options = vec!["index=off".to_owned()];
                if snapshot.kind == Kind::Active {
                    options.push(format!("workdir={}", text(&files.with_file_name("work"))));
                    options.push(format!("upperdir={}", text(&files)));
                }
                options.push(format!("lowerdir={}", lower.iter().map(text).collect::<Vec<_>>().join(":")));
                Mount { kind: "overlay".to_owned(), source: "overlay".to_owned(), options }
            }
            _ => {
                return Err(Status::failed_precondition(format!(
                    "the snapshot {} is committed",
                    snapshot.name
                )));
            }
        };
        Ok(Mounts { mounts: vec![mount] })
    }

    /// The directories of a snapshot and its ancestors, down to the first lazy one, which is mounted.
    async fn lower_directories(&self, top: &str) -> Result<Vec<PathBuf>, Status> {
        let ancestors = self.store.ancestors(top)?;
        let ordinary = ancestors.iter().take_while(|snapshot| snapshot.pin.is_none()).count();
        if let Some(lazy) = ancestors.get(ordinary) {
            let (_alone, files) = (self.mounting.lock().await, self.store.files(lazy));
            if !store::is_mount_point(&files) {
                let mut pins: Vec<_> =
                    ancestors[ordinary..].iter().map_while(|snapshot| snapshot.pin.clone()).collect();
                pins.reverse();
                let mount = async {
                    let node = Client::connect(&self.data)?;
                    node.ask::<()>(&Request::OpenPinned { pins }).await?;
                    kernel::mount_read_only(&self.runtime, &node, &files, &files, false).await
                };
                mount
                    .await
                    .map_err(|error| Status::unavailable(format!("the image cannot be mounted: {error}")))?;
            }
        }
        Ok(ancestors.iter().take(ordinary + 1).map(|snapshot| self.store.files(snapshot)).collect())
    }

    /// Releases the pins that a crash, or a removal while the node was away, has left.
    async fn release_unused_pins(&self) -> Result<(), Error> {
        let Ok(_alone) = self.pinning.try_write() else { return Ok(()) };
        let pins: Vec<String> = self.ask(&Request::Pins { owner: self.store.owner() }).await?;
        for pin in pins.into_iter().filter(|pin| !self.store.has_pin(pin)) {
            self.ask::<()>(&Request::Unpin { pin }).await?;
        }
        Ok(())
    }

    async fn ask<T: serde::de::DeserializeOwned>(&self, request: &Request) -> Result<T, Error> {
        Client::connect(&self.data)?.ask(request).await
    }

    async fn on_disk<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Store) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        let shared = self.clone();
        self.runtime.blocking("snapshots", move || work(&shared.store)).await.map_err(internal)?
    }
}

/// The image in the labels, as `HOST/NAME@DIGEST`.
fn named_image(labels: &BTreeMap<String, String>) -> Option<String> {
    let image = labels.get(IMAGE)?;
    Some(format!("{}@{}", image.split('@').next()?, labels.get(MANIFEST)?))
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}
