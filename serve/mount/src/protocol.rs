//! The messages on the socket `mounts.socket` of the data directory, as JSON. Whoever can open it owns the node.

use std::path::{Path, PathBuf};

use dockless_oci::Digest;
use dockless_registry::{ImageProgress, ImageRecord};
use serde::{Deserialize, Serialize};

pub(crate) fn socket(data: &Path) -> PathBuf {
    data.join("mounts.socket")
}

/// What a FUSE connection serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Form {
    /// One file with an EROFS file system, which the kernel mounts.
    Erofs,
    /// The files themselves.
    Fuse,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Opens an image by its name. Answers its name by digest.
    Open { image: String, architecture: Option<String> },
    /// Opens the layers of these pins, the lowest first. Answers nothing.
    OpenPinned { pins: Vec<String> },
    /// Serves what this channel opened last, on the connection that comes with the message. Answers nothing.
    Serve { form: Form, directory: PathBuf },
    /// Keeps the layer with this chain ID. Answers the name of the pin, or `None` if the layer must be pulled. `image` is
    /// a hint.
    PinLayer { chain_id: Digest, is_lowest: bool, image: Option<String>, owner: String },
    /// Releases a pin. Answers nothing.
    Unpin { pin: String },
    /// Answers the names of an owner's pins.
    Pins { owner: String },
    /// Answers a list of [`MountStatus`].
    List,
}

/// A mounted image.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MountStatus {
    /// The image, as `REPOSITORY@DIGEST`.
    pub image: String,
    /// Where it was mounted.
    pub directory: PathBuf,
    /// How it is served.
    pub form: Form,
    /// How much of it this node has.
    #[serde(flatten)]
    pub progress: ImageProgress,
}

/// The name of an image by its digest.
pub(crate) fn image_name(image: &ImageRecord) -> String {
    format!("{}@{}", image.repository, image.digest)
}
