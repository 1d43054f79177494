//! The REST API's requests and responses for container volumes, their mounts and their snapshots.
//!
//! The data of a volume is stored in *chunks*, which the *members* (nodes) of a cluster copy from each other. The
//! *users* of a volume are the containers and directories for which it is mounted. To get the next page of a list, a
//! client sends the value of `next` as the query parameter `after`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use dockless_oci::{Digest, Tag};
use dockless_volume::{AccessClass, Scope, Volume, VolumeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A page of the volumes that the caller may see.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Volumes")]
pub struct VolumeList {
    /// The volumes, by name.
    pub volumes: Vec<Status>,
    /// The `after` of the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A volume, and its state on this host.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Volume")]
pub struct Status {
    /// What all nodes know.
    #[serde(flatten)]
    pub volume: Volume,
    /// Which nodes know it.
    pub scope: Scope,
    /// Its users on this host.
    pub mounts: BTreeSet<User>,
    /// Where its files are while it has users on this host.
    pub mountpoint: Option<PathBuf>,
    /// What keeps it from working on this host, with the fix.
    pub problem: Option<String>,
    /// Its chunks that are missing or damaged on this node. A member copies them from the others.
    pub missing_chunks: u64,
}

/// A reason to keep a volume mounted. Also stored, in `users.json`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum User {
    /// A container engine, which binds the volume's own mount point.
    Container {
        /// The id that the engine has chosen.
        container: String,
    },
    /// A directory at which the volume is mounted.
    Directory {
        /// Its absolute path.
        directory: PathBuf,
        /// Whether writes are refused there.
        read_only: bool,
    },
}

impl User {
    /// The directory at which the volume is mounted; `None` if the user is a container.
    #[must_use]
    pub fn directory(&self) -> Option<&Path> {
        match self {
            Self::Container { .. } => None,
            Self::Directory { directory, .. } => Some(directory),
        }
    }
}

/// A request to create a volume. It has at most one of `image`, `snapshot` and `volume`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewVolume {
    /// In bytes; by default `volumes.default_size`, or the size of the source.
    pub size: Option<u64>,
    /// Whether one host at a time mounts it, or several.
    #[serde(default)]
    pub access: AccessClass,
    /// Labels of the user.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// An image whose files it starts with.
    pub image: Option<String>,
    /// A snapshot to clone, as `VOLUME:TAG`.
    pub snapshot: Option<String>,
    /// A volume to clone.
    pub volume: Option<VolumeName>,
}

/// A request to make a volume larger.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSize {
    /// In bytes.
    pub size: u64,
}

/// A request to unmount a volume.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Unmount {
    /// Only from this directory.
    pub directory: Option<PathBuf>,
    /// Even if it is in use.
    pub force: bool,
}

/// The confirmation that a volume was removed.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RemovedVolume {
    /// The volume.
    pub name: VolumeName,
    /// Always true.
    pub removed: bool,
}

/// The snapshots of a volume.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Snapshots {
    /// Oldest first.
    pub snapshots: Vec<SnapshotRow>,
    /// The `after` of the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A snapshot.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Snapshot")]
pub struct SnapshotRow {
    /// Its name in the registry.
    pub name: String,
    /// Its tag.
    pub tag: String,
    /// Its manifest.
    pub digest: Digest,
    /// The volume that it was taken of.
    pub volume: VolumeName,
    /// The size of that volume in bytes.
    pub size: u64,
    /// The bytes that its chunks take.
    pub used: u64,
    /// When it was taken, in milliseconds since 1970.
    pub created_ms: u64,
}

/// A request to take a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSnapshot {
    /// Its tag; by default the current time.
    pub tag: Option<Tag>,
}

/// A request to replace the content of a volume.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    /// The snapshot, as `VOLUME:TAG`.
    pub snapshot: String,
}
