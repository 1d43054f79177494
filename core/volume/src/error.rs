//! Errors of volumes, grouped by what the caller can do about them.

use std::io::{self, ErrorKind};

use dockless_runtime::TaskLost;

use crate::name::{InvalidVolumeName, VolumeName};

/// Errors of volumes. Each message names the cause and the fix, and is meant for the user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A name, size, label or range is not acceptable.
    #[error("{0}")]
    Invalid(String),
    /// The volume does not exist.
    #[error("no such volume: {0}; outside a cluster, a volume is only on its own node and moves by snapshot")]
    Unknown(VolumeName),
    /// The snapshot does not exist.
    #[error("no such snapshot: {0}")]
    SnapshotUnknown(String),
    /// A volume of this name exists.
    #[error("the volume {0} exists already: choose another name, or remove it first")]
    Exists(VolumeName),
    /// A snapshot of this name exists.
    #[error("the snapshot {0} exists already: choose another tag, or remove it first")]
    SnapshotExists(String),
    /// A node holds the lease, which is the exclusive right to write the volume.
    #[error("the volume {name} is in use on {node}: stop its containers or unmount it there first")]
    Held {
        name: VolumeName,
        /// The name of the node that holds the lease.
        node: String,
    },
    /// The lease has ended, or the fencing token is not the current one. The device fails from now on.
    #[error("this node has lost the lease of the volume {0}: unmount it here, then mount it again")]
    LeaseLost(VolumeName),
    /// The artifact is not a snapshot that a trusted node made.
    #[error("{0}")]
    Untrusted(String),
    /// The disk is full or a quota is used up. Nothing was written.
    #[error("{0}")]
    Full(String),
    /// The operation is not possible with this node's setup: the node is read-only, or in a swarm.
    #[error("{0}")]
    Unsupported(String),
    /// The operation may work later: there is no quorum, or the node is stopping. The requested change may still take
    /// effect despite this error.
    #[error("{0}")]
    Unavailable(String),
    /// The disk failed, or stored data is damaged.
    #[error("{0}")]
    Failed(String),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Self::Full(
                "the disk of the node is full, and half of `storage.reserve` is used: `dockless du` shows what takes the \
                 space"
                    .to_owned(),
            ),
            _ => Self::Failed(format!("the files of volumes: {error}")),
        }
    }
}

impl From<InvalidVolumeName> for Error {
    fn from(error: InvalidVolumeName) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl From<TaskLost> for Error {
    fn from(_: TaskLost) -> Self {
        Self::Unavailable("the node is stopping: try again in a moment".to_owned())
    }
}

impl From<dockless_registry::Error> for Error {
    fn from(error: dockless_registry::Error) -> Self {
        use dockless_registry::Error as Registry;
        match error {
            Registry::DiskFull | Registry::QuotaExceeded(_) => Self::Full(error.to_string()),
            Registry::ReadOnly | Registry::Denied(_) => Self::Unsupported(error.to_string()),
            Registry::Unavailable(_) | Registry::TooManyUploads => Self::Unavailable(error.to_string()),
            _ => Self::Failed(error.to_string()),
        }
    }
}
