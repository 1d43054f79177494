//! The node's part: opens images, serves their FUSE connections, and takes them over again after a restart.

mod device;
mod files;
mod page_cache;
mod pieces;
mod pins;
mod record;

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dockless_fuse::{Channel, Daemon, Filesystem, Held, Listener, Unavailable};
use dockless_oci::target::Target;
use dockless_oci::{Reference, Tag};
use dockless_registry::index::Tree;
use dockless_registry::{Access, IfUnindexed, ImageRecord, LazyImage, Meaning, Registry, RequestContext};
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{BoxFuture, Runtime, timeout};
use parking_lot::Mutex;
use serde_json::{Value, json};

use self::device::Device;
use self::files::Files;
use self::pieces::{Opener, Piece, needed_directories};
use self::pins::Pins;
use self::record::MountRecord;
use crate::Error;
use crate::protocol::{Form, MountStatus, Request, image_name, socket};

pub(crate) use self::pins::CachedPin;
/// What the names of the connections of images begin with.
pub const NAME_PREFIX: &str = "image/";

/// The longest message of an answer.
const MESSAGE_BYTES: usize = 64 << 10;
/// The delay before an image is opened again after a restart, and after a failed `accept`.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The mounts of a node.
pub struct Service {
    runtime: Runtime,
    registry: Registry,
    daemon: Arc<Daemon>,
    data: PathBuf,
    pins: Pins,
    mounted: Mutex<BTreeMap<String, (MountRecord, LazyImage)>>,
}

/// An image that a client may mount next.
struct Opened {
    pieces: Vec<Piece>,
    image: LazyImage,
    tree: Arc<Tree>,
}

impl Service {
    /// Takes over the mounts of the previous node, and accepts new ones until the node ends. Afterwards the registry may
    /// trim its span cache.
    ///
    /// # Errors
    /// The records of mounts cannot be read.
    pub fn start<'a>(
        runtime: &'a Runtime,
        registry: &'a Registry,
        access: Arc<Access>,
        daemon: Arc<Daemon>,
        data: &'a Path,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let pins = Pins::load(runtime, registry, access, data).await?;
            let (runtime, registry) = (runtime.clone(), registry.clone());
            let service = Arc::new(Self {
                runtime,
                registry,
                daemon,
                data: data.to_owned(),
                pins,
                mounted: Mutex::default(),
            });
            let resumed = service.daemon.resumed(NAME_PREFIX).await;
            let (disk, path) = (service.runtime.disk.clone(), service.data.clone());
            let names: Vec<_> = resumed.iter().map(|held| held.name().to_owned()).collect();
            let records = service
                .runtime
                .blocking("read mounts", move || record::load_only(&*disk, &path, &names))
                .await??;
            for (held, record) in resumed.into_iter().zip(records) {
                let pieces = record.as_ref().map(|record| &record.pieces[..]).unwrap_or_default();
                let kept = service.registry.indexer().keep_span_directories(&needed_directories(pieces));
                let service = service.clone();
                service.runtime.clone().spawn("mounted image", async move {
                    service.resume(held, record).await;
                    drop(kept);
                });
            }
            match Listener::bind(&socket(data)) {
                Ok(listener) => service.runtime.clone().spawn("mount service", service.accept(listener)),
                Err(_) if !cfg!(target_os = "linux") => {}
                Err(error) => {
                    tracing::warn!(%error, "images cannot be mounted: no socket can be created in the data directory")
                }
            }
            Ok(())
        })
    }

    async fn accept(self: Arc<Self>, listener: Listener) {
        loop {
            match listener.accept().await {
                Ok(channel) => self.runtime.spawn("mount client", self.clone().attend(channel)),
                Err(_) => self.runtime.clock.sleep(RETRY_AFTER).await,
            }
        }
    }

    async fn attend(self: Arc<Self>, channel: Channel) {
        let mut opened = None;
        while let Ok((request, descriptor)) = channel.receive().await {
            let answer = match serde_json::from_slice(&request) {
                Ok(request) => Box::pin(self.answer(request, descriptor, &mut opened)).await,
                Err(error) => {
                    Err(Error::Failed(format!("the node has another version than this command: {error}")))
                }
            };
            for message in format!("{}\n", json!(answer)).as_bytes().chunks(MESSAGE_BYTES) {
                if channel.send(message, None).await.is_err() {
                    return;
                }
            }
        }
    }

    async fn answer(
        self: &Arc<Self>,
        request: Request,
        descriptor: Option<OwnedFd>,
        opened: &mut Option<Opened>,
    ) -> Result<Value, Error> {
        // A snapshotter asks for its pins when it starts.
        if !matches!(request, Request::List) {
            self.registry.indexer().expect_mounts();
        }
        Ok(match request {
            Request::Open { image, architecture } => {
                let record = resolve(&self.registry, &image, architecture.as_deref()).await?;
                let owner = RequestContext::by_owner(&record.repository);
                let image =
                    self.registry.owner_gate().open_image(&owner, &record, IfUnindexed::Download).await?;
                image.allocate().await?;
                let (name, tree) = (image_name(&record), Arc::new(image.tree().await?));
                *opened = Some(Opened {
                    pieces: vec![Piece { directories: image.directories(), record, stacked: None }],
                    image,
                    tree,
                });
                json!(name)
            }
            Request::OpenPinned { pins } => {
                let pieces = self.pins.pieces(&pins)?;
                let opener = Opener::Node(&self.registry);
                let image = opener.image(&pieces).await?;
                let tree = Arc::new(opener.tree(&pieces, &image).await?);
                *opened = Some(Opened { pieces, image, tree });
                Value::Null
            }
            Request::Serve { form, directory } => {
                let (opened, descriptor) = opened
                    .as_ref()
                    .zip(descriptor)
                    .ok_or_else(|| Error::Failed("nothing is open".to_owned()))?;
                self.begin(opened, form, directory, descriptor).await?;
                Value::Null
            }
            Request::PinLayer { chain_id, is_lowest, image, owner } => {
                json!(self.pins.add(&chain_id, is_lowest, image.as_deref(), owner).await?)
            }
            Request::Unpin { pin } => json!(self.pins.remove(&pin).await?),
            Request::Pins { owner } => json!(self.pins.of_owner(&owner)),
            Request::List => {
                let status = |(record, image): &(MountRecord, LazyImage)| MountStatus {
                    image: record.pieces.last().map(|piece| image_name(&piece.record)).unwrap_or_default(),
                    directory: record.directory.clone(),
                    form: if record.device.is_some() { Form::Erofs } else { Form::Fuse },
                    progress: image.progress(),
                };
                json!(self.mounted.lock().values().map(status).collect::<Vec<_>>())
            }
        })
    }

    /// Records a new mount, and begins to serve it.
    async fn begin(
        self: &Arc<Self>,
        opened: &Opened,
        form: Form,
        directory: PathBuf,
        descriptor: OwnedFd,
    ) -> Result<(), Error> {
        let name = format!("{NAME_PREFIX}{}", hex_id(&*self.runtime.entropy, 16));
        let read_timeout = self.registry.settings().storage.index.read_timeout;
        let mut record = MountRecord { pieces: opened.pieces.clone(), directory, read_timeout, device: None };
        let (runtime, image, tree) = (self.runtime.clone(), opened.image.clone(), opened.tree.clone());
        let (disk, data, own_name) = (self.runtime.disk.clone(), self.data.clone(), name.clone());
        let prepare = move || -> Result<(MountRecord, Arc<dyn Filesystem>), Error> {
            let files: Arc<dyn Filesystem> = match form {
                Form::Fuse => Arc::new(Files { tree, image }),
                Form::Erofs => {
                    let (layout, metadata) = device::Layout::of(&own_name, &tree, &image)?;
                    record::store_metadata(&*disk, &data, &own_name, &metadata)?;
                    Arc::new(Device::new(
                        &runtime,
                        &own_name,
                        record.device.insert(layout).clone(),
                        metadata,
                        image,
                    )?)
                }
            };
            record.store(&*disk, &data, &own_name)?;
            Ok((record, files))
        };
        let prepared = self.runtime.blocking("prepare a mount", prepare).await?;
        let (record, files) = prepared.map_err(|error| {
            Error::Failed(format!("cannot record the mount in `{}`: {error}", self.data.display()))
        })?;
        let held = self.daemon.hold(&name, descriptor.into()).await?;
        self.mounted.lock().insert(name, (record, opened.image.clone()));
        let (service, image) = (self.clone(), opened.image.clone());
        let kept = self.registry.indexer().keep_span_directories(&needed_directories(&opened.pieces));
        self.runtime.spawn("mounted image", async move {
            service.serve(held, &*files, Some(&image)).await;
            drop(kept);
        });
        Ok(())
    }

    async fn resume(&self, held: Held, record: Option<MountRecord>) {
        let (name, clock) = (held.name().to_owned(), &self.runtime.clock);
        if let Some(record) = record {
            let (deadline, mut error) =
                (clock.monotonic() + record.read_timeout, "it took too long".to_owned());
            while let Some(left) = deadline.checked_sub(clock.monotonic()) {
                let open = reopen(&self.runtime, Opener::Node(&self.registry), &self.data, &name, &record);
                match timeout(&**clock, left, Box::pin(open)).await {
                    Ok(Ok((files, image))) => {
                        self.mounted.lock().insert(name, (record, image.clone()));
                        return self.serve(held, &*files, Some(&image)).await;
                    }
                    Ok(Err(failed)) => error = failed.to_string(),
                    Err(_) => {}
                }
                clock.sleep(RETRY_AFTER).await;
            }
            tracing::error!(directory = %record.directory.display(), error, "a mounted image cannot be opened again, so its reads fail");
        }
        self.serve(held, &Unavailable::new(clock.clone(), Duration::ZERO, files::OPTIONS), None).await;
    }

    /// Serves a connection until it is unmounted, and completes its image meanwhile.
    async fn serve(&self, held: Held, files: &dyn Filesystem, image: Option<&LazyImage>) {
        let name = held.name().to_owned();
        let complete = async {
            if let Some(image) = image {
                image.complete().await;
            }
            std::future::pending().await
        };
        tokio::select! {
            () = held.serve(files) => {}
            () = Box::pin(complete) => {}
        }
        self.mounted.lock().remove(&name);
        let (disk, data) = (self.runtime.disk.clone(), self.data.clone());
        // The next start removes what is left.
        let _ = self.runtime.blocking("forget a mount", move || record::remove(&*disk, &data, &name)).await;
    }
}

/// What answers for a mount while no node runs: the spans that are cached, and errors after the read timeout.
pub async fn stand_in(runtime: Runtime, data: PathBuf, name: String) -> Arc<dyn Filesystem> {
    let record = MountRecord::load(&*runtime.disk, &data, &name);
    if let Some(record) = &record
        && let opener = Opener::Offline(&runtime, &data, record.read_timeout)
        && let Ok((files, _)) = reopen(&runtime, opener, &data, &name, record).await
    {
        return files;
    }
    let patience = record.map(|record| record.read_timeout).unwrap_or_default();
    Arc::new(Unavailable::new(runtime.clock.clone(), patience, files::OPTIONS))
}

/// The file system and the layers of an existing mount.
async fn reopen(
    runtime: &Runtime,
    opener: Opener<'_>,
    data: &Path,
    name: &str,
    record: &MountRecord,
) -> Result<(Arc<dyn Filesystem>, LazyImage), Error> {
    let image = opener.image(&record.pieces).await?;
    let Some(layout) = record.device.clone() else {
        let tree = Arc::new(opener.tree(&record.pieces, &image).await?);
        return Ok((Arc::new(Files { tree, image: image.clone() }), image));
    };
    let (disk, data, name, layers) = (runtime.disk.clone(), data.to_owned(), name.to_owned(), image.clone());
    let own_runtime = runtime.clone();
    let load = move || {
        Device::new(&own_runtime, &name, layout, record::load_metadata(&*disk, &data, &name)?.into(), layers)
    };
    Ok((Arc::new(runtime.blocking("read the metadata of a mount", load).await??), image))
}

/// Finds an image by a name as users write it.
async fn resolve(registry: &Registry, image: &str, architecture: Option<&str>) -> Result<ImageRecord, Error> {
    let Target { repository, reference } =
        image.parse::<Target>().map_err(|error| Error::Failed(error.to_string()))?;
    let latest =
        || Tag::parse("latest").map(Reference::Tag).map_err(|error| Error::Failed(error.to_string()));
    let (context, reference) = (RequestContext::by_owner(&repository), reference.map_or_else(latest, Ok)?);
    let meant = match registry.encrypted_repository(&repository) {
        Some(_) => vec![Meaning::Readable(context)],
        None => registry.owner_gate().resolve(&context, Some(&reference)).await?,
    };
    let mut failure = None;
    for meaning in meant {
        let Meaning::Readable(context) = meaning else { continue };
        match registry
            .owner_gate()
            .resolve_image(&context, &reference, architecture)
            .await
            .map_err(Error::from)
        {
            Ok(record) => return Ok(record),
            Err(error @ Error::NotFound(_)) => failure = failure.or(Some(error)),
            Err(error) => failure = Some(error),
        }
    }
    Err(failure.unwrap_or_else(|| dockless_registry::Error::NameUnknown.into()))
}
