//! The driver for containerd, which keeps manifests, indexes and blobs unchanged.
//!
//! Blobs are read from containerd's content directory if it is readable, otherwise through its socket.

mod changes;
mod containers;
pub(crate) mod content_store;
pub(crate) mod directory;
mod grpc;
pub(crate) mod incomplete;
mod loading;
pub(crate) mod messages;
mod open_blob;
mod read_bytes;
pub(crate) mod services;
mod transfers;
mod unverified;
pub(crate) mod walk;

use std::collections::BTreeMap;
use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use content_store::ContentStore;
use directory::{Directory, DirectoryError, UnknownDirectory};
use dockless_fetch::{Manifest, SourceError};
use dockless_oci::Digest;
use dockless_runtime::{async_trait, timeout};
use dockless_store::Blob;
use grpc::{CallError, Channel};
use services::{Named, Services};
use transfers::Transfers;
use walk::Walk;

use super::blobs::EngineBlobs;
use super::containers::Containers;
use super::driver::{Driver, EngineTraits, Image};
use super::load::{Load, LoadError};
use super::name::{EngineName, Version, is_nameless};
use super::resources::Resources;

/// The namespaces that are searched first, in this order: docker's, that of Kubernetes, and the default. All others
/// follow by name, except [`BUILDS`].
const FIRST_NAMESPACES: [&str; 3] = ["moby", KUBERNETES, EVERYBODY];
const KUBERNETES: &str = "k8s.io";
const EVERYBODY: &str = "default";
/// BuildKit's namespace is skipped: it holds build caches, not images for others.
const BUILDS: &str = "buildkit";
/// Time limit for finding the parts of an image. Each blob takes one request.
const WALK_TIME_MAX: Duration = Duration::from_secs(30);

/// The driver for containerd.
pub(crate) struct Containerd {
    resources: Arc<Resources>,
    services: Services,
    traits: EngineTraits,
    /// The content directory, or why it cannot be read.
    directory: Result<Directory, DirectoryError>,
    transfers: Transfers,
}

/// What a containerd reports about itself.
#[derive(Clone, Debug)]
pub(crate) struct ContainerdInfo {
    version: String,
    /// Its content directory, or why that is unknown.
    content: Result<PathBuf, UnknownDirectory>,
}

impl ContainerdInfo {
    /// What the containerd at the socket reports.
    ///
    /// # Errors
    /// [`SourceError`] if nothing answers, or the server is not containerd.
    pub(crate) async fn of(resources: &Resources) -> Result<Self, SourceError> {
        let services = services(resources);
        let version = services.version().await?;
        let content = match services.content_directory().await {
            Ok(root) => root.ok_or(UnknownDirectory::NotReported),
            Err(error) => Err(UnknownDirectory::Call(error)),
        };
        Ok(Self { version, content })
    }

    /// Whether the same containerd reported this, with the same content directory if known.
    pub(crate) fn is_same(&self, before: &Self) -> bool {
        self.version == before.version && (self.content.is_err() || self.content == before.content)
    }
}

fn services(resources: &Resources) -> Services {
    Services::new(Channel::new(resources.runtime.clone(), resources.socket.clone()))
}

impl Containerd {
    /// The driver for the containerd that reported this.
    pub(crate) async fn new(resources: Arc<Resources>, about: &ContainerdInfo) -> Self {
        let services = services(&resources);
        let description = format!("containerd {}", about.version);
        let directory = match about.content.clone() {
            Ok(root) => Directory::open(resources.runtime.clone(), resources.files.clone(), vec![root]).await,
            Err(reason) => Err(reason.into()),
        };
        let spool = resources.exports.spool().clone();
        let transfers = Transfers::new(resources.runtime.clone(), services.clone(), spool);
        let note = directory.as_ref().err();
        let note = note.map(|reason| format!("blobs are read through the socket and cached: {reason}"));
        let traits = EngineTraits { description, note, names_local: false, host_name: None };
        Self { resources, services, traits, directory, transfers }
    }

    /// Where the blobs of an image are read. A readable directory may belong to another machine or container with a
    /// directory of the same name.
    async fn blobs(&self, image: &Image) -> Result<&dyn EngineBlobs, SourceError> {
        match &self.directory {
            Ok(directory) if directory.size(&image.id).await?.is_some() => Ok(directory),
            _ => Ok(&self.transfers),
        }
    }

    /// The namespace for loading an image.
    async fn home(&self, name: &str) -> Result<String, CallError> {
        let mut held = Vec::new();
        for namespace in self.services.namespaces().await? {
            let images = self.services.images(&namespace).await?;
            held.extend(images.into_iter().map(|image| (namespace.clone(), image.name)));
        }
        Ok(choose_namespace(name, &held).to_owned())
    }

    fn walk<'a>(&'a self, content: &'a dyn EngineBlobs) -> Walk<'a> {
        Walk { content, remembered: &self.resources.facts }
    }
}

/// The namespace of containerd for an image: the one that already has the name, so that a pull finds the new image; else
/// one with other images of the repository, in doubt that of Kubernetes; else that one if it has images; else the
/// default. `held` are the namespaces and names of all images.
#[must_use]
pub fn choose_namespace<'a>(name: &str, held: &'a [(String, String)]) -> &'a str {
    let repository_of = |name: &str| EngineName::parse(name).map(|name| name.repository);
    let repository = repository_of(name);
    let likeness = |(namespace, other): &&(String, String)| match other {
        other if other == name => 4,
        other if repository_of(other) == repository => 2 + u8::from(namespace == KUBERNETES),
        _ => u8::from(namespace == KUBERNETES),
    };
    // Of equal ones, the first wins.
    let best = held.iter().rev().max_by_key(likeness).filter(|image| likeness(image) > 0);
    best.map_or(EVERYBODY, |(namespace, _)| namespace)
}

/// Limits the time of `looking`.
pub(crate) async fn in_time<T>(
    resources: &Resources,
    looking: impl Future<Output = Result<T, SourceError>>,
) -> Result<T, SourceError> {
    let looked = timeout(&*resources.runtime.clock, WALK_TIME_MAX, looking).await;
    looked.unwrap_or_else(|_| {
        let (address, seconds) = (&resources.address, WALK_TIME_MAX.as_secs());
        Err(SourceError::Refused(format!(
            "the engine at {address} did not list the parts of an image within {seconds} s"
        )))
    })
}

/// Whether clients can ask for this name: complete, with a tag or digest.
fn is_offered(name: &str) -> bool {
    EngineName::parse(name).filter(|_| !is_nameless(name)).is_some_and(|parsed| match parsed.version {
        Version::Digest(_) => true,
        Version::Tag(_) => parsed.to_string().eq_ignore_ascii_case(name),
    })
}

#[async_trait]
impl Driver for Containerd {
    fn traits(&self) -> &EngineTraits {
        &self.traits
    }

    fn content_store(&self) -> Option<ContentStore<'_>> {
        Some(ContentStore { services: &self.services, directory: self.directory.as_ref().ok()? })
    }

    fn notes(&self, images: &[Image]) -> Vec<String> {
        self.traits.note.iter().cloned().chain(self.resources.incomplete.notes(images)).collect()
    }

    async fn images(&self) -> Result<Vec<Image>, SourceError> {
        let mut images = BTreeMap::<Digest, Vec<String>>::new();
        for namespace in self.services.namespaces().await? {
            for Named { name, target } in self.services.images(&namespace).await? {
                let names = images.entry(target).or_default();
                if is_offered(&name) && !names.contains(&name) {
                    names.push(name);
                }
            }
        }
        images.retain(|_, names| !names.is_empty());
        Ok(images.into_iter().map(|(id, names)| Image { id, names }).collect())
    }

    async fn named(&self, name: &str) -> Result<Vec<Image>, SourceError> {
        let mut images = Vec::<Image>::new();
        for namespace in self.services.namespaces().await? {
            if let Some(Named { name, target }) = self.services.image(&namespace, name).await?
                && !images.iter().any(|image| image.id == target)
            {
                images.push(Image { id: target, names: vec![name] });
            }
        }
        Ok(images)
    }

    async fn manifest(&self, image: &Image) -> Result<Option<Manifest>, SourceError> {
        let blobs = self.blobs(image).await?;
        let found = in_time(&self.resources, self.walk(blobs).complete(&image.id)).await?;
        let incomplete = &self.resources.incomplete;
        incomplete.noted(image, found).map(Some).ok_or_else(|| incomplete.refusal(image))
    }

    async fn child(&self, image: &Image, digest: &Digest) -> Result<Option<Manifest>, SourceError> {
        let blobs = self.blobs(image).await?;
        in_time(&self.resources, self.walk(blobs).child(&image.id, digest)).await
    }

    async fn blob(&self, image: &Image, digest: &Digest) -> Result<Option<Blob>, SourceError> {
        let blobs = self.blobs(image).await?;
        let size = in_time(&self.resources, self.walk(blobs).blob_size(&image.id, digest)).await?;
        let Some(size) = size else { return Ok(None) };
        Ok(blobs.open(digest).await?.filter(|blob| blob.size == size))
    }

    async fn containers(&self, known: &Containers) -> Result<Containers, SourceError> {
        Ok(containers::list(&self.services, known).await?)
    }

    async fn load(&self, name: &str, load: &Load) -> Result<(), LoadError> {
        let namespace = self.home(name).await?;
        loading::load(&self.resources, &self.services, &namespace, name, load).await
    }
}
