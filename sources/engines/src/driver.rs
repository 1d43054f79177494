//! [`Driver`]: what each kind of container engine implements for [`Engine`](super::Engine).

use dockless_fetch::{Manifest, SourceError};
use dockless_oci::Digest;
use dockless_runtime::async_trait;
use dockless_store::Blob;

use super::containerd::content_store::ContentStore;
use super::containers::Containers;
use super::load::{Load, LoadError};

/// An image in an engine's list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Image {
    /// The engine's id for it: the digest of the config, or of the manifest or index in engines that keep those.
    pub(crate) id: Digest,
    /// All its names in the engine's spelling: `app:1`, `ghcr.io/x/y:2`, or `app@sha256:...` for an image that can only
    /// be addressed by digest. Images without a name are not offered.
    pub(crate) names: Vec<String>,
}

/// Facts about an engine that do not change.
#[derive(Clone, Debug)]
pub(crate) struct EngineTraits {
    /// Product and version.
    pub(crate) description: String,
    /// A note for the operator, though the engine works.
    pub(crate) note: Option<String>,
    /// Whether names given without a host are stored under `localhost/`, as in podman.
    pub(crate) names_local: bool,
    /// Its name for its machine.
    pub(crate) host_name: Option<String>,
}

/// A kind of container engine. Names in arguments are fully qualified (`docker.io/library/app:1`).
///
/// Calls ask the engine for everything that may change (names) and may cache what cannot (the content of an id or
/// digest). They may be cancelled at any time without leaving anything behind, and have a time limit. If the engine
/// cannot be reached or sends invalid data, they return [`SourceError::Unavailable`], and the kind of engine is
/// detected again before the next call. If it refuses a request or fails for a single image, they return
/// [`SourceError::Refused`].
#[async_trait]
pub(crate) trait Driver: Send + Sync {
    /// Facts about the engine. Always the same.
    fn traits(&self) -> &EngineTraits;

    /// Its blobs by digest alone, if it is a containerd whose files can be read.
    fn content_store(&self) -> Option<ContentStore<'_>> {
        None
    }

    /// Notes for the operator about the engine and these images.
    fn notes(&self, _images: &[Image]) -> Vec<String> {
        self.traits().note.iter().cloned().collect()
    }

    /// All images that have a name, without duplicates, in any order.
    async fn images(&self) -> Result<Vec<Image>, SourceError>;

    /// The images that have this name now, in order of preference. An engine with namespaces may have several.
    async fn named(&self, name: &str) -> Result<Vec<Image>, SourceError>;

    /// The manifest or index that a tag of the image resolves to. `None` if the image is gone, and
    /// [`SourceError::Refused`] if it is incomplete. May be slow, as the image may have to be exported.
    async fn manifest(&self, image: &Image) -> Result<Option<Manifest>, SourceError>;

    /// The manifest with this digest, if it belongs to the image: the result of [`Driver::manifest`], or a manifest in
    /// its index. Called for each image of a repository, so it exports an image only if the digest is that image's own.
    async fn child(&self, image: &Image, digest: &Digest) -> Result<Option<Manifest>, SourceError>;

    /// The config or layer with this digest, if it belongs to the image. Called for each image of a repository, so it
    /// may be slow only if it does.
    async fn blob(&self, image: &Image, digest: &Digest) -> Result<Option<Blob>, SourceError>;

    /// All containers that have an image. Those that are `known` keep theirs.
    async fn containers(&self, known: &Containers) -> Result<Containers, SourceError>;

    /// Loads an image into the engine under this name, replacing the image that has it.
    async fn load(&self, name: &str, load: &Load) -> Result<(), LoadError>;
}
