//! A proxy snapshotter for containerd. It stacks directories with overlayfs, like containerd's own. When containerd is
//! about to pull a layer that the node can read lazily, it reports that the snapshot exists already.
//!
//! A lazy snapshot is one layer, like an ordinary one, and is mounted when something is built on it.

mod lower;
mod messages;
mod node;
mod store;
mod unpack;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use dockless_common::probe;
use dockless_grpc::{Service, Status, decode};
use dockless_oci::Digest;
use dockless_runtime::{BoxFuture, Runtime, async_trait};
use prost::Message as _;
use tokio::net::UnixListener;
use tokio::sync::RwLock;

use self::lower::LowerDirectories;
use self::messages::{
    Commit, Create, IdMapping, Infos, Key, Kind, List, Mount, Mounts, OneInfo, Update, Usage,
};
use self::node::Node;
use self::store::{Snapshot, Store};
use crate::Error;
use crate::protocol::Request;

const SERVICE: &str = "/containerd.services.snapshots.v1.Snapshots/";
/// The label with the chain ID of the layer that containerd is about to pull.
const TARGET: &str = "containerd.io/snapshot.ref";
/// The labels with the image and the digest of its manifest, which the CRI plugin sets.
const IMAGE: &str = "containerd.io/snapshot/cri.image-ref";
const MANIFEST: &str = "containerd.io/snapshot/cri.manifest-digest";
/// The namespaces of Kubernetes and docker in containerd. That of docker has a suffix with `userns-remap`.
const KUBERNETES: &str = "k8s.io";
const DOCKER: &str = "moby";
/// Snapshots in one message of a list.
const LIST_PAGE: usize = 100;

/// The snapshots in a directory.
#[derive(Clone)]
pub struct Snapshotter(Arc<Shared>);

struct Shared {
    runtime: Runtime,
    node: Arc<Node>,
    store: Arc<Store>,
    lower: LowerDirectories,
    /// Taken for reading between a pin and its snapshot, and for writing while pins without a snapshot are released.
    pinning: RwLock<()>,
}

/// The ancestors of a snapshot, ready for overlayfs.
struct Lower {
    directories: Vec<PathBuf>,
    /// The mount options for a user namespace.
    options: Vec<String>,
    is_lazy: bool,
}

impl Snapshotter {
    /// Opens the snapshots in `root`. Blocks.
    ///
    /// # Errors
    /// Another snapshotter uses the directory, or it cannot be read.
    pub fn open(runtime: Runtime, root: &Path, data: PathBuf) -> Result<Self, Error> {
        let store = Arc::new(Store::open(runtime.clone(), root)?);
        let node = Arc::new(Node::new(runtime.clone(), data));
        let lower = LowerDirectories::new(runtime.clone(), store.clone(), node.clone());
        Ok(Self(Arc::new(Shared { runtime, node, store, lower, pinning: RwLock::default() })))
    }

    /// Answers containerd. The mounts stay when this ends.
    ///
    /// # Errors
    /// The socket fails.
    pub fn serve(&self, listener: UnixListener) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            loop {
                let (connection, _) = listener.accept().await?;
                let runtime = &self.0.runtime;
                runtime.spawn(
                    "containerd",
                    dockless_grpc::serve(runtime.clone(), connection, Arc::new(self.clone())),
                );
            }
        })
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
            "Mounts" => {
                let snapshot = self.store.get(&key()?)?;
                self.mounts(&snapshot, &self.lower(&snapshot.parent, &snapshot.labels).await?)?
                    .encode_to_vec()
            }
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
                    self.release(Some(pin));
                }
                Vec::new()
            }
            "Cleanup" => {
                self.release(None);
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
                // Its purpose is to show whether the node answers.
                Err(error) if request.labels.contains_key(probe::SNAPSHOT_LABEL) => return Err(error),
                Err(error) => {
                    tracing::warn!(%chain_id, error = error.message(), "cannot mount a layer lazily; containerd pulls it completely")
                }
            }
        }
        self.create(request, Kind::Active).await
    }

    /// Commits a lazy snapshot for the layer that containerd is about to pull, if the node has it.
    async fn provide(self: &Arc<Self>, request: &Create, chain_id: &Digest) -> Result<bool, Status> {
        // containerd begins each key with its namespace.
        let namespace = request.key.split('/').next().unwrap_or_default();
        // Without the layers in containerd's content store, docker hides an image, and saves it without them.
        if namespace.starts_with(DOCKER) {
            return Ok(false);
        }
        let _pinning = self.pinning.read().await;
        let image = named_image(&request.labels).filter(|_| namespace == KUBERNETES);
        let pin = Request::PinLayer {
            chain_id: chain_id.clone(),
            is_lowest: request.parent.is_empty(),
            image,
            owner: self.store.owner(),
        };
        let Some(pin) = self.node.ask::<Option<String>>(&pin).await.map_err(internal)? else {
            return Ok(false);
        };
        let request = request.clone();
        self.on_disk(move |store| store.create(request, Kind::Committed, Some(pin))).await?;
        tracing::info!(%chain_id, "a layer is read lazily");
        Ok(true)
    }

    async fn create(self: &Arc<Self>, request: Create, kind: Kind) -> Result<Mounts, Status> {
        let lower = self.lower(&request.parent, &request.labels).await?;
        self.mounts(&self.on_disk(move |store| store.create(request, kind, None)).await?, &lower)
    }

    /// What a snapshot with this parent and these labels is stacked on.
    async fn lower(&self, parent: &str, labels: &BTreeMap<String, String>) -> Result<Lower, Status> {
        let chain = self.store.ancestors(parent)?;
        // A containerd that cannot map owners has made a copy with other owners, and sets the labels too.
        let is_copy = chain
            .first()
            .map(|top| self.store.root_owner(top))
            .transpose()?
            .is_some_and(|root| root != (0, 0));
        let mapping = IdMapping::of(labels)?.filter(|_| !is_copy);
        let directories = Box::pin(self.lower.of(&chain, mapping.is_some())).await;
        Ok(Lower {
            directories: directories
                .map_err(|error| Status::unavailable(format!("the image cannot be mounted: {error}")))?,
            options: mapping.into_iter().flat_map(|mapping| mapping.options).collect(),
            is_lazy: chain.iter().any(|snapshot| snapshot.pin.is_some()),
        })
    }

    fn mounts(&self, snapshot: &Snapshot, below: &Lower) -> Result<Mounts, Status> {
        let (lower, files) = (&below.directories, self.store.files(snapshot));
        let text = |path: &PathBuf| path.display().to_string();
        let bind = |path, access: &str| Mount {
            kind: "bind".to_owned(),
            source: text(path),
            options: [&below.options[..], &[access.to_owned(), "rbind".to_owned()]].concat(),
        };
        let mount = match (snapshot.kind, &lower[..]) {
            (Kind::Active, []) => bind(&files, "rw"),
            (Kind::View, []) => bind(&files, "ro"),
            (Kind::View, [only]) => bind(only, "ro"),
            (Kind::View | Kind::Active, _) => {
                let mut options = below.options.clone();
                options.push("index=off".to_owned());
                // Otherwise each layer is another device, and programs like `du -x` skip its files.
                options.extend(below.is_lazy.then(|| "xino=on".to_owned()));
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

    /// Releases one pin, or all without a snapshot. In the background: containerd prepares nothing while it removes.
    fn release(self: &Arc<Self>, pin: Option<String>) {
        let shared = self.clone();
        self.runtime.spawn("release pins", async move {
            let released = match pin {
                Some(pin) => shared.node.ask(&Request::Unpin { pin }).await,
                None => shared.release_unused_pins().await,
            };
            if let Err(error) = released {
                tracing::debug!(%error, "unused layers cannot be released now; the next clean-up does it");
            }
        });
    }

    /// Releases the pins of unpacked layers, and those that a crash or a removal while the node was away has left.
    async fn release_unused_pins(&self) -> Result<(), Error> {
        let Ok(alone) = self.pinning.try_write() else { return Ok(()) };
        let mut pins: Vec<String> = self.node.ask(&Request::Pins { owner: self.store.owner() }).await?;
        pins.retain(|pin| !self.store.has_pin(pin));
        drop(alone);
        for pin in pins {
            self.node.ask::<()>(&Request::Unpin { pin }).await?;
        }
        Ok(())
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
