//! Loading images into engines, and how engines with docker's API take them.

pub(crate) mod archive;
pub(crate) mod outcome;

use std::sync::Arc;
use std::time::Duration;

use dockless_fetch::{Manifest, RequestContext};
use dockless_oci::digest::Algorithm;
use dockless_oci::manifest::{ReferenceFact, ReferenceKind};
use dockless_oci::{Digest, Tag};
use dockless_store::{Blob, BlobStore, StoreError};
use http::Method;

use super::socket::{OutgoingBody, Socket, SocketError};

/// Time limit for loading an image. Engines unpack about 50 MB/s, so this is enough for 90 GB.
pub(crate) const LOAD_TIME_MAX: Duration = Duration::from_secs(30 * 60);
/// The most that an engine may send while it loads: a line per layer and per step of a progress bar.
const SAID_BYTES_MAX: usize = 16 << 20;

/// An image to load into an engine.
#[derive(Clone)]
pub struct Load {
    /// Its repository.
    pub context: RequestContext,
    pub tag: Tag,
    /// The manifest or index that the tag points to.
    pub target: LoadManifest,
    /// The manifests of the index that are available here, without duplicates.
    pub listed: Vec<LoadManifest>,
    /// The config of the image for this machine's platform. Engines that keep no manifests get only this image.
    pub config: Digest,
    /// The layers of that image, lowest first, compressed or not.
    pub layers: Vec<Digest>,
    /// The store with configs and layers. If a blob is removed before the engine has it, the load fails.
    pub blobs: Arc<dyn BlobStore>,
}

/// A manifest of a [`Load`].
#[derive(Clone, Debug)]
pub struct LoadManifest {
    /// Its unchanged bytes.
    pub manifest: Manifest,
    /// What it references, in order.
    pub references: Vec<ReferenceFact>,
}

/// Why an image was not loaded into an engine.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// The repository is not shared, or has no valid name in an engine.
    #[error("{0}")]
    NotShared(String),
    /// Access rules apply to another name than the one in the request; the message has that name.
    #[error("{0}")]
    OtherName(String),
    /// The engine cannot be reached or did not finish. It may accept the image later.
    #[error("{0}")]
    Unavailable(String),
    /// The engine refuses the image, with its message.
    #[error("{0}")]
    Refused(String),
    /// The node cannot read the image.
    #[error("{0}")]
    Unreadable(String),
}

impl From<SocketError> for LoadError {
    fn from(error: SocketError) -> Self {
        match error {
            SocketError::Refused { message, .. } => Self::Refused(message),
            error => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<StoreError> for LoadError {
    fn from(error: StoreError) -> Self {
        Self::Unreadable(error.to_string())
    }
}

impl Load {
    /// All manifests, the tag's first.
    pub(crate) fn manifests(&self) -> impl Iterator<Item = &LoadManifest> {
        [&self.target].into_iter().chain(&self.listed)
    }

    /// Configs and layers of all images, in any order, with duplicates.
    pub(crate) fn parts(&self) -> impl Iterator<Item = &ReferenceFact> {
        let references = self.manifests().flat_map(|manifest| &manifest.references);
        references.filter(|reference| reference.kind == ReferenceKind::Blob)
    }

    /// Whether all digests are SHA-256.
    pub(crate) fn is_sha256(&self) -> bool {
        let manifests = self.manifests().map(|manifest| &manifest.manifest.digest);
        let mut digests = manifests.chain(self.parts().map(|part| &part.digest));
        digests.all(|digest| digest.algorithm() == Algorithm::Sha256)
    }
}

/// A blob of an image; `None` for a foreign layer that is not stored here.
///
/// # Errors
/// [`StoreError::Io`], also for a missing blob.
pub(crate) async fn open(blobs: &dyn BlobStore, part: &ReferenceFact) -> Result<Option<Blob>, StoreError> {
    match blobs.open(&part.digest).await? {
        None if !part.foreign => Err(StoreError::Io(format!("{} was removed", part.digest))),
        blob => Ok(blob),
    }
}

/// Sends an archive with an image of this name.
///
/// # Errors
/// [`LoadError::Unavailable`], [`LoadError::Refused`].
pub(crate) async fn send(socket: &Socket, name: &str, archive: OutgoingBody) -> Result<(), LoadError> {
    let answer = socket.send(Method::POST, "/images/load?quiet=1", archive, LOAD_TIME_MAX).await?;
    let said = answer.accept().await?.collect(SAID_BYTES_MAX).await?;
    match outcome::reported_failure(&said) {
        None => Ok(()),
        Some(error) => Err(LoadError::Refused(format!("the engine did not load {name}: {error}"))),
    }
}
