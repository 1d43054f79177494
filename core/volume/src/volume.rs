//! The public types that describe volumes, their leases and their snapshots.
//!
//! A *lease* is the exclusive right of one node, its *holder*, to write a volume. The *front end* is the code that
//! mounts volumes for containers.

use std::collections::BTreeMap;
use std::fmt;

use dockless_oci::{Digest, Reference, RepositoryName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::name::VolumeName;

/// The minimum size of a volume in bytes. ext4 with a journal needs about half of this size.
pub const SIZE_MIN: u64 = 16 << 20;

/// The maximum size of a volume in bytes. Garbage collection needs 33 MiB of memory for that much data.
pub const SIZE_MAX: u64 = 1 << 40;

/// The size limit in bytes for all options and labels of a volume together. They are limited because they are kept in
/// memory.
pub const LABEL_BYTES_MAX: usize = 8 << 10;

/// Which hosts may use a volume at the same time. Only one writes its blocks in either case.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum AccessClass {
    /// Only the lease holder.
    #[default]
    Single,
    /// All members of the cluster. The others forward file operations to the lease holder.
    Shared,
}

/// Where the volumes of a node are known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    /// On this node only. It is standalone, or a member of a swarm.
    Local,
    /// On all members of its cluster.
    Global,
}

/// A node that can hold leases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Node {
    /// Identifies its data directory. It stays the same when the node restarts, is restored or founds a cluster.
    pub id: String,
    /// Its host name, for messages.
    pub name: String,
}

/// The holder of a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Holder {
    /// The node.
    pub node: Node,
    /// The fencing token. Each lease has a greater one than all before it.
    pub token: u64,
}

/// A request to create a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewVolume {
    /// Its name.
    pub name: VolumeName,
    /// Its size in bytes, from [`SIZE_MIN`] to [`SIZE_MAX`]; it is rounded up to whole MiB. With `from`, the volume is
    /// at least as large as the snapshot, and 0 means the size of the snapshot.
    pub size: u64,
    /// Its access class.
    pub access: AccessClass,
    /// Options of the front end. They are stored, and not interpreted.
    pub options: BTreeMap<String, String>,
    /// Labels of the user. They are stored, and not interpreted.
    pub labels: BTreeMap<String, String>,
    /// The snapshot to clone. Without a snapshot, the new volume reads as zeros.
    pub from: Option<SnapshotName>,
}

/// A volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Volume {
    /// Its name.
    pub name: VolumeName,
    /// Hexadecimal digits that differ from those of an earlier volume with the same name.
    pub id: String,
    /// Its size in bytes.
    pub size: u64,
    /// The bytes that its chunks take, as of the last compaction.
    pub used: u64,
    /// Its access class.
    pub access: AccessClass,
    /// Options of the front end.
    pub options: BTreeMap<String, String>,
    /// Labels of the user.
    pub labels: BTreeMap<String, String>,
    /// When it was created, in milliseconds since 1970.
    pub created_ms: u64,
    /// The holder of its lease. It may have crashed.
    pub holder: Option<Holder>,
}

/// Names a snapshot in the registry. The snapshot may be in any repository, not only in that of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotName {
    /// The repository.
    pub repository: RepositoryName,
    /// Tag or digest.
    pub reference: Reference,
}

impl fmt::Display for SnapshotName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.reference {
            Reference::Tag(tag) => write!(formatter, "{}:{tag}", self.repository),
            Reference::Digest(digest) => write!(formatter, "{}@{digest}", self.repository),
        }
    }
}

/// A snapshot: an OCI artifact with the blocks of a volume. It outlives the volume, and is deleted like an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The repository and the tag or digest of the snapshot.
    pub name: SnapshotName,
    /// The digest of its manifest.
    pub digest: Digest,
    /// The volume from which the snapshot was taken.
    pub volume: VolumeName,
    /// The size of that volume in bytes.
    pub size: u64,
    /// The bytes that its chunks take. It shares unchanged chunks with other snapshots.
    pub used: u64,
    /// When it was made, in milliseconds since 1970.
    pub created_ms: u64,
}
