//! Images as file systems.
//!
//! The node's [`service`] answers FUSE requests, and needs no privileges. A process that may mount, such as
//! `dockless mount` or the [`snapshotter`], creates the connection ([`kernel`]) and hands it over ([`client`]).
//! [`pack`] goes the other way, from a directory to a layer.

pub mod client;
pub mod kernel;
pub mod pack;
mod protocol;
pub mod service;
pub mod snapshotter;
mod system;

use std::io;

pub use protocol::{Form, MountStatus};

/// Why something was not mounted. Each message names the cause.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Error {
    /// The image does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The node does not answer.
    #[error("{0}")]
    NoNode(String),
    /// Anything else.
    #[error("{0}")]
    Failed(String),
}

impl From<dockless_registry::Error> for Error {
    fn from(error: dockless_registry::Error) -> Self {
        use dockless_registry::Error::{BlobUnknown, ManifestUnknown, NameUnknown};
        match error {
            ManifestUnknown | NameUnknown => Self::NotFound("there is no such image".to_owned()),
            BlobUnknown => Self::NotFound("a layer or the configuration of the image is missing".to_owned()),
            other => Self::Failed(other.to_string()),
        }
    }
}

impl From<dockless_registry::SpanError> for Error {
    fn from(error: dockless_registry::SpanError) -> Self {
        dockless_registry::Error::from(error).into()
    }
}

impl From<dockless_runtime::TaskLost> for Error {
    fn from(error: dockless_runtime::TaskLost) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}
