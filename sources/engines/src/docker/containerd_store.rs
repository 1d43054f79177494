//! The driver for docker with the containerd image store. Names come from docker's API; original blobs from
//! containerd's content directory, or from an export of the image.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dockless_fetch::{Manifest, SourceError};
use dockless_oci::Digest;
use dockless_runtime::async_trait;
use dockless_store::Blob;
use http::Method;

use super::super::driver::{Driver, EngineTraits, Image};
use super::super::exports::{ExportRequest, ExportedBlobs};
use super::super::load::outcome::is_not_unpacked;
use super::super::load::{self, Load, LoadError, archive};
use super::super::resources::Resources;
use super::super::socket::{CALL_TIME_MAX, Socket, SocketError, empty};
use super::super::spool::Spool;
use super::api::{DockerInfo, Version};
use super::names::Names;
use crate::blobs::EngineBlobs;
use crate::containerd::directory::{Directory, DirectoryError};
use crate::containerd::in_time;
use crate::containerd::walk::{Missing, Walk};
use crate::containers::Containers;

/// How often an image is loaded if docker loses a snapshot each time.
const LOADS_MAX: usize = 4;

/// The data directory of docker's own containerd, below docker's data root.
const OWN_DATA: &str = "containerd/daemon";
/// The default data directory of the system's containerd.
const SYSTEM_DATA: &str = "/var/lib/containerd";
/// The socket of the system's containerd.
const SYSTEM_SOCKET: &str = "/run/containerd/containerd.sock";
/// The content store, below containerd's data directory.
const CONTENT: &str = "io.containerd.content.v1.content";

/// How long it is remembered that an export lacked some content.
const LACKING_TIME_MAX: Duration = Duration::from_secs(60);

/// docker with the containerd image store.
pub(crate) struct DockerOverContainerd {
    resources: Arc<Resources>,
    traits: EngineTraits,
    socket: Socket,
    names: Names,
    /// The content directories, or why they cannot be read.
    directory: Result<Directory, DirectoryError>,
    /// The exported blobs.
    spool: Spool,
    /// Whether an image was missing from the readable directories.
    is_elsewhere: AtomicBool,
}

impl DockerOverContainerd {
    /// The driver for an engine that reported this.
    pub(crate) async fn new(
        resources: Arc<Resources>,
        socket: Socket,
        version: &Version,
        about: &DockerInfo,
    ) -> Self {
        let data = data_directories(about);
        let candidates = data.iter().map(|data| data.join(CONTENT)).collect();
        let directory = Directory::open(resources.runtime.clone(), resources.files.clone(), candidates).await;
        let description = format!("{} over containerd", about.description("docker", version));
        let spool = resources.exports.spool().clone();
        let note = directory.as_ref().err();
        let note = note.map(|reason| exported(&data[0], reason));
        let traits =
            EngineTraits { description, note, names_local: false, host_name: about.host_name.clone() };
        let names = Names::new(socket.clone(), None, true);
        Self { resources, traits, socket, names, directory, spool, is_elsewhere: AtomicBool::default() }
    }

    /// The directory with the blobs of an image, if it is readable.
    async fn in_place(&self, image: &Image) -> Result<Option<&Directory>, SourceError> {
        match &self.directory {
            Ok(directory) if directory.size(&image.id).await?.is_some() => Ok(Some(directory)),
            _ => Ok(None),
        }
    }

    fn walk<'a>(&'a self, content: &'a dyn EngineBlobs) -> Walk<'a> {
        Walk { content, remembered: &self.resources.facts }
    }

    /// The result of `look` after an export of the image, which puts everything that docker has of it into the spool.
    /// If content is missing, the export is not repeated for a while.
    async fn exported<T>(
        &self,
        image: &Image,
        digest: &Digest,
        look: impl Future<Output = Result<Option<T>, SourceError>>,
    ) -> Result<Option<T>, SourceError> {
        let (key, clock) = ((image.id.clone(), digest.clone()), &self.resources.runtime.clock);
        let lacked_at = self.resources.lacking.get(&key);
        if lacked_at.is_some_and(|at| clock.monotonic() < at + LACKING_TIME_MAX) {
            return Ok(None);
        }
        // Pins the blobs until `look` is done.
        let Some(_saved) = self.export(image).await? else {
            // docker 26 does not export images that are only for other platforms.
            let refused = "docker does not export it; is it for another platform?".to_owned();
            self.resources.incomplete.noted(image, Err(Missing(refused)));
            return Err(self.resources.incomplete.refusal(image));
        };
        let found = look.await?;
        if found.is_none() {
            self.resources.lacking.insert(key, clock.monotonic());
        }
        Ok(found)
    }

    async fn export(&self, image: &Image) -> Result<Option<ExportedBlobs>, SourceError> {
        let reason = match &self.directory {
            Ok(_) => {
                self.is_elsewhere.store(true, Ordering::Relaxed);
                "docker keeps it in an unknown directory".to_owned()
            }
            Err(reason) => reason.to_string(),
        };
        let path = format!("/images/{}/get", image.id);
        let order = ExportRequest { image: image.id.clone(), path, wanted: None, config_of: None, reason };
        self.resources.exports.save(&self.socket, order).await
    }
}

/// Possible data directories of docker's containerd, the most likely first.
fn data_directories(about: &DockerInfo) -> Vec<PathBuf> {
    let (own, system) = (PathBuf::from(&about.root).join(OWN_DATA), PathBuf::from(SYSTEM_DATA));
    match &about.containerd {
        _ if about.root.is_empty() => vec![system],
        Some(used) if used.address != SYSTEM_SOCKET => vec![own, system],
        _ => vec![system, own],
    }
}

/// The note that images are exported, and which directory would have to be readable to avoid that.
fn exported(data: &Path, reason: impl std::fmt::Display) -> String {
    let data = data.display();
    format!(
        "images are exported by the engine and cached: let the node read {data}, where docker's containerd keeps \
         them (in a container: -v {data}:{data}:ro); {reason}"
    )
}

#[async_trait]
impl Driver for DockerOverContainerd {
    fn traits(&self) -> &EngineTraits {
        &self.traits
    }

    fn notes(&self, images: &[Image]) -> Vec<String> {
        let elsewhere = self
            .is_elsewhere
            .load(Ordering::Relaxed)
            .then(|| exported(Path::new(SYSTEM_DATA), "the readable directories do not have them"));
        let notes = self.traits.note.iter().cloned().chain(elsewhere);
        notes.chain(self.resources.incomplete.notes(images)).collect()
    }

    async fn images(&self) -> Result<Vec<Image>, SourceError> {
        self.names.images().await
    }

    async fn named(&self, name: &str) -> Result<Vec<Image>, SourceError> {
        Ok(self.names.image(name).await?.map(|(image, _)| image).into_iter().collect())
    }

    async fn manifest(&self, image: &Image) -> Result<Option<Manifest>, SourceError> {
        let incomplete = &self.resources.incomplete;
        if let Some(directory) = self.in_place(image).await? {
            let found = in_time(&self.resources, self.walk(directory).complete(&image.id)).await?;
            return incomplete.noted(image, found).map(Some).ok_or_else(|| incomplete.refusal(image));
        }
        let exported = self.walk(&self.spool);
        if let Ok(manifest) = in_time(&self.resources, exported.complete(&image.id)).await? {
            return Ok(Some(manifest));
        }
        let look = async {
            let found = in_time(&self.resources, exported.complete(&image.id)).await?;
            Ok(incomplete.noted(image, found))
        };
        self.exported(image, &image.id, look).await?.map(Some).ok_or_else(|| incomplete.refusal(image))
    }

    async fn child(&self, image: &Image, digest: &Digest) -> Result<Option<Manifest>, SourceError> {
        if image.id == *digest {
            return self.manifest(image).await;
        }
        let content: &dyn EngineBlobs = match self.in_place(image).await? {
            Some(directory) => directory,
            None => &self.spool,
        };
        in_time(&self.resources, self.walk(content).child(&image.id, digest)).await
    }

    async fn blob(&self, image: &Image, digest: &Digest) -> Result<Option<Blob>, SourceError> {
        let directory = self.in_place(image).await?;
        let content: &dyn EngineBlobs =
            directory.map_or(&self.spool, |directory| directory as &dyn EngineBlobs);
        let size = in_time(&self.resources, self.walk(content).blob_size(&image.id, digest)).await?;
        let Some(size) = size else { return Ok(None) };
        let right = |blob: &Blob| blob.size == size;
        if let Some(blob) = content.open(digest).await? {
            return Ok(Some(blob).filter(right));
        }
        if directory.is_some() {
            return Ok(None);
        }
        Ok(self.exported(image, digest, content.open(digest)).await?.filter(right))
    }

    async fn containers(&self, known: &Containers) -> Result<Containers, SourceError> {
        super::containers::list(&self.socket, known).await
    }

    async fn load(&self, name: &str, load: &Load) -> Result<(), LoadError> {
        // docker uses SHA-256 for all content. Images with other digests get new manifests.
        let archive = if load.is_sha256() { archive::layout } else { archive::saved };
        let earlier =
            self.names.image(name).await.map_err(|error| LoadError::Unavailable(error.to_string()))?;
        let mut loaded = load::send(&self.socket, name, archive(name, load)).await;
        for _ in 1..LOADS_MAX {
            match &loaded {
                Err(LoadError::Refused(error)) if has_lost_a_snapshot(error) => {
                    tracing::info!(%error, "docker has deleted a layer while it unpacked an image; loading it again");
                }
                _ => break,
            }
            loaded = load::send(&self.socket, name, archive(name, load)).await;
        }
        // docker names an image before it unpacks it. With that name, the next attempt would count it as loaded.
        if matches!(&loaded, Err(LoadError::Refused(error)) if is_not_unpacked(error)) {
            if let Err(error) = remove_name(&self.socket, name).await {
                tracing::warn!(name, %error, "cannot remove an image that docker could not unpack; use `docker rmi`");
            }
            if let Some((Image { id, .. }, _)) = earlier
                && id != load.target.manifest.digest
                && let Err(error) = give_name(&self.socket, &id, name).await
            {
                tracing::warn!(name, %id, %error, "cannot give the earlier image its name back; use `docker tag`");
            }
        }
        loaded
    }
}

async fn give_name(socket: &Socket, id: &Digest, name: &str) -> Result<(), SocketError> {
    let (repository, tag) = name.rsplit_once(':').unwrap_or((name, "latest"));
    let path = format!("/images/{id}/tag?repo={repository}&tag={tag}");
    socket.send(Method::POST, &path, empty(), CALL_TIME_MAX).await?.accept().await.map(drop)
}

async fn remove_name(socket: &Socket, name: &str) -> Result<(), SocketError> {
    let path = format!("/images/{name}");
    socket.send(Method::DELETE, &path, empty(), CALL_TIME_MAX).await?.accept().await.map(drop)
}

/// docker 26 does not protect the layers that it unpacks from containerd's garbage collection, which runs whenever a tag is
/// replaced or a container is removed.
fn has_lost_a_snapshot(error: &str) -> bool {
    is_not_unpacked(error) && error.contains("snapshot") && error.ends_with("not found")
}

#[async_trait]
impl EngineBlobs for Spool {
    async fn size(&self, digest: &Digest) -> Result<Option<u64>, SourceError> {
        Ok(self.pin(digest).await?.map(|pin| pin.size))
    }

    async fn open(&self, digest: &Digest) -> Result<Option<Blob>, SourceError> {
        // Calls the method of `Spool` itself.
        Self::open(self, digest).await
    }
}
