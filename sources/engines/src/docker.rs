//! The driver for engines with docker's API that keep unpacked layers: docker with a graph driver, and podman.
//!
//! These engines keep no manifests, and only the plain tar of a layer is available. So manifests are generated (see
//! [`manifest`](super::manifest)) and layers are served under their diffIDs: rebuilt from the storage directory if it
//! is readable, otherwise from an export of the image.

pub(crate) mod api;
pub(crate) mod containerd_store;
mod containers;
pub(crate) mod export;
pub(crate) mod libpod;
pub(crate) mod names;
mod platforms;
pub(crate) mod storage;
pub(crate) mod version;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dockless_fetch::{Manifest, SourceError};
use dockless_layers::LayerError;
use dockless_layers::storage::StorageError;
use dockless_oci::Digest;
use dockless_oci::generated::Part;
use dockless_runtime::async_trait;
use dockless_store::Blob;

use self::api::{DockerInfo, Version};
use self::export::{Exporter, Parts};
use self::libpod::Libpod;
use self::names::Names;
use self::storage::Storage;
use super::blobs::EngineBlobs;
use super::containers::Containers;
use super::driver::{Driver, EngineTraits, Image};
use super::exports::ExportedBlobs;
use super::load::{self, Load, LoadError, archive};
use super::manifest::{ImageConfigError, check_config, manifest};
use super::resources::Resources;
use super::socket::Socket;

/// docker or podman.
pub(crate) struct Docker {
    resources: Arc<Resources>,
    traits: EngineTraits,
    exporter: Exporter,
    names: Names,
    /// For podman only.
    libpod: Option<Libpod>,
    /// The storage directory, or why it cannot be used.
    storage: Result<Storage, StorageError>,
}

impl Docker {
    /// The driver for an engine that reported this.
    pub(crate) async fn new(
        resources: Arc<Resources>,
        socket: Socket,
        version: &Version,
        about: &DockerInfo,
    ) -> Self {
        let podman = version.is_podman();
        let (blocking, root) = (resources.layers.blocking().clone(), Path::new(&about.root));
        let storage = match &about.hidden {
            Some(hidden) => Err(StorageError::Unsupported(hidden.why.clone())),
            None => resources.storage.open(blocking, podman, root, &about.driver).await,
        };
        let description = about.description(if podman { "podman" } else { "docker" }, version);
        let note = storage.as_ref().err();
        let note = note.map(|reason| format!("layers are exported by the engine and cached: {reason}"));
        let traits =
            EngineTraits { description, note, names_local: podman, host_name: about.host_name.clone() };
        let libpod = podman.then(|| Libpod::new(&resources.socket, version));
        let names = Names::new(socket.clone(), libpod.as_ref().map(|libpod| libpod.socket().clone()), false);
        let exporter = Exporter { resources: resources.clone(), socket, ids_differ: podman };
        Self { resources, traits, exporter, names, libpod, storage }
    }

    /// The blobs of an image; `None` if the image is gone, or is an index.
    async fn parts(&self, image: &Image) -> Result<Option<Parts>, SourceError> {
        let layers = match self.resources.layers_of.get(&image.id) {
            Some(layers) => layers,
            None => match self.names.layers(&image.id).await? {
                Some(layers) => self.learned(&image.id, layers),
                None => return Ok(None),
            },
        };
        let config = match self.resources.configs.get(&image.id) {
            Some(config) => config,
            None => self.config_in_place(image).await.map_or_else(|| image.id.clone(), |(config, _)| config),
        };
        Ok(Some(Parts { config, layers }))
    }

    /// The result after an export gave nothing: `None` only if the image is gone.
    async fn not_exported<T>(&self, image: &Image) -> Result<Option<T>, SourceError> {
        if self.names.layers(&image.id).await?.is_none() {
            return Ok(None);
        }
        let name = image.names.first().cloned().unwrap_or_else(|| image.id.to_string());
        Err(SourceError::Refused(format!("the engine lists {name}, but does not export it")))
    }

    /// Remembers the diffIDs of an image.
    fn learned(&self, id: &Digest, layers: Vec<Digest>) -> Arc<[Digest]> {
        let layers: Arc<[Digest]> = layers.into();
        self.resources.layers_of.insert(id.clone(), layers.clone());
        layers
    }

    /// The config of an image from podman's storage, with its digest. The image's id is another digest if podman pulled
    /// the image partially. Errors are reported when the config itself is requested.
    async fn config_in_place(&self, image: &Image) -> Option<(Digest, Bytes)> {
        let Ok(Storage::Podman(storage)) = &self.storage else { return None };
        let found = storage.config(&image.id).await.ok()??;
        self.resources.configs.insert(image.id.clone(), found.0.clone());
        Some(found)
    }

    /// The manifest, from the storage directory.
    async fn manifest_in_place(&self, image: &Image, parts: &Parts) -> Result<Manifest, Problem> {
        let storage = self.storage.as_ref().map_err(|error| Problem::NeedsExport(error.to_string()))?;
        let (digest, config) = storage.config(&image.id).await?.ok_or("its config is missing")?;
        check_config(&config, &parts.layers)?;
        let config = Part { digest, size: config.len() as u64 };
        let mut layers = Vec::with_capacity(parts.layers.len());
        for place in storage.layers(&parts.layers).await? {
            let size = self.resources.layers.size(&place).await?;
            layers.push(Part { digest: place.diff_id, size });
        }
        Ok(manifest(&config, &layers))
    }

    /// A config or layer, from the storage directory.
    async fn blob_in_place(&self, image: &Image, parts: &Parts, digest: &Digest) -> Result<Blob, Problem> {
        let storage = self.storage.as_ref().map_err(|error| Problem::NeedsExport(error.to_string()))?;
        if *digest == parts.config {
            let config = storage.config(&image.id).await?.filter(|(found, _)| found == digest);
            return Ok(Blob::from(config.ok_or("its config is missing")?.1));
        }
        let places = storage.layers(&parts.layers).await?;
        let place =
            places.into_iter().find(|place| place.diff_id == *digest).ok_or("the layer is missing")?;
        let layer = self.resources.layers.open(&place).await?;
        Ok(self.exporter.layer(layer, image, parts, digest))
    }

    /// The manifest, from exported blobs.
    async fn manifest_of(
        &self,
        image: &Image,
        parts: &Parts,
        saved: &ExportedBlobs,
    ) -> Result<Manifest, SourceError> {
        let digest = saved.keys().find(|digest| !parts.layers.contains(digest)).unwrap_or(&parts.config);
        let config = EngineBlobs::manifest(self.resources.exports.spool(), digest).await?;
        check_config(&config.unwrap_or_default(), &parts.layers)
            .map_err(|why| SourceError::Damaged(format!("the engine's image {}: {why}", image.id)))?;
        self.resources.configs.insert(image.id.clone(), digest.clone());
        let part = |digest: &Digest| Part { digest: digest.clone(), size: saved[digest].size };
        Ok(manifest(&part(digest), &parts.layers.iter().map(part).collect::<Vec<_>>()))
    }

    /// The manifest, if no export is needed.
    async fn manifest_at_hand(&self, image: &Image, parts: &Parts) -> Result<Manifest, Problem> {
        // If a layer was found damaged, its size may have been wrong, too.
        if let Some(known) = self.resources.manifests.get(&image.id)
            && !self.resources.layers.found_damaged(&parts.layers)
        {
            return Ok(known);
        }
        let made = match self.manifest_in_place(image, parts).await {
            Ok(made) => made,
            Err(Problem::Failed(error)) => return Err(Problem::Failed(error)),
            Err(Problem::NeedsExport(reason)) => {
                let held = self.resources.exports.held(&parts.all()).await.map_err(Problem::Failed)?;
                let held = held.ok_or(Problem::NeedsExport(reason))?;
                self.manifest_of(image, parts, &held).await.map_err(Problem::Failed)?
            }
        };
        self.resources.manifests.insert(image.id.clone(), made.clone());
        Ok(made)
    }
}

/// Why content is not available without an export.
enum Problem {
    /// The image has to be exported, for this reason.
    NeedsExport(String),
    Failed(SourceError),
}

impl From<LayerError> for Problem {
    fn from(error: LayerError) -> Self {
        match error {
            // An export would read the same disk. The engine itself works.
            LayerError::Late(why) | LayerError::Busy(why) => Self::Failed(SourceError::Refused(why)),
            error => Self::NeedsExport(error.to_string()),
        }
    }
}

impl From<ImageConfigError> for Problem {
    fn from(error: ImageConfigError) -> Self {
        Self::NeedsExport(error.to_string())
    }
}

impl From<&str> for Problem {
    fn from(why: &str) -> Self {
        Self::NeedsExport(why.to_owned())
    }
}

#[async_trait]
impl Driver for Docker {
    fn traits(&self) -> &EngineTraits {
        &self.traits
    }

    async fn images(&self) -> Result<Vec<Image>, SourceError> {
        self.names.images().await
    }

    async fn named(&self, name: &str) -> Result<Vec<Image>, SourceError> {
        let Some((image, layers)) = self.names.image(name).await? else {
            return Ok(self
                .platforms(name)
                .await?
                .map(|platforms| platforms.image(name))
                .into_iter()
                .collect());
        };
        self.learned(&image.id, layers);
        Ok(vec![image])
    }

    async fn manifest(&self, image: &Image) -> Result<Option<Manifest>, SourceError> {
        let Some(parts) = self.parts(image).await? else { return self.index(image).await };
        let reason = match self.manifest_at_hand(image, &parts).await {
            Ok(manifest) => return Ok(Some(manifest)),
            Err(Problem::Failed(error)) => return Err(error),
            Err(Problem::NeedsExport(reason)) => reason,
        };
        let Some(saved) = self.exporter.save(image, &parts, reason).await? else {
            return self.not_exported(image).await;
        };
        let made = self.manifest_of(image, &parts, &saved).await?;
        self.resources.manifests.insert(image.id.clone(), made.clone());
        Ok(Some(made))
    }

    async fn child(&self, image: &Image, digest: &Digest) -> Result<Option<Manifest>, SourceError> {
        let Some(parts) = self.parts(image).await? else { return self.child_of_index(image, digest).await };
        match self.manifest_at_hand(image, &parts).await {
            Ok(manifest) => Ok(Some(manifest).filter(|manifest| manifest.digest == *digest)),
            Err(Problem::NeedsExport(_)) => Ok(None),
            Err(Problem::Failed(error)) => Err(error),
        }
    }

    async fn blob(&self, image: &Image, digest: &Digest) -> Result<Option<Blob>, SourceError> {
        let Some(parts) = self.parts(image).await? else { return self.blob_of_index(image, digest).await };
        if !parts.contains(digest) {
            return Ok(None);
        }
        // A layer that could not be read completely from disk is read from there only if no export is in the spool.
        if self.resources.layers.was_refused(digest)
            && let Some(blob) = self.resources.exports.spool().open(digest).await?
        {
            return Ok(Some(blob));
        }
        match self.blob_in_place(image, &parts, digest).await {
            Ok(blob) => Ok(Some(blob)),
            Err(Problem::Failed(error)) => Err(error),
            Err(Problem::NeedsExport(reason)) => {
                match self.exporter.blob(image, &parts, digest, reason).await? {
                    None => self.not_exported(image).await,
                    found => Ok(found),
                }
            }
        }
    }

    async fn containers(&self, known: &Containers) -> Result<Containers, SourceError> {
        containers::list(&self.exporter.socket, known).await
    }

    async fn load(&self, name: &str, load: &Load) -> Result<(), LoadError> {
        load::send(&self.exporter.socket, name, archive::saved(name, load)).await
    }
}
