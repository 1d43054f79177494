//! The registry's interface to volumes: virtual disks that are stored beside the registry. Volumes count towards the
//! registry's quotas, and are part of its backups.

use std::path::PathBuf;
use std::sync::Arc;

use dockless_oci::RepositoryName;
use dockless_runtime::{DiskFile, async_trait};

use crate::error::Error;

/// What the registry needs to know about volumes.
#[async_trait]
pub trait VolumeStorage: Send + Sync {
    /// The size of each volume, for quotas.
    fn sizes(&self) -> Vec<VolumeSize>;

    /// The problems that the operator should correct, one sentence each.
    fn problems(&self) -> Vec<String>;

    /// Preserves (freezes) the current state of all volumes, so that a backup can copy it.
    async fn freeze_all(&self) -> Result<FrozenVolumes, Error>;

    /// Answers a request of `borrower`, another member of the swarm, whose backup copies the volume `name`. Only the
    /// volumes know the form of `part` and of the answer.
    async fn lend(&self, borrower: &str, name: &str, part: &str) -> Result<Vec<u8>, Error>;
}

/// A volume as quotas see it.
#[derive(Clone, Debug)]
pub struct VolumeSize {
    pub name: String,
    /// The repository whose quota the volume counts towards, and which holds its snapshots.
    pub repository: RepositoryName,
    /// Its size in bytes.
    pub size: u64,
    /// The bytes that its stored data takes up.
    pub used: u64,
}

impl VolumeSize {
    /// How many bytes the volume's repository may hold without further charge to the quota, because the volume's size
    /// is already charged. It is enough for one snapshot of a full volume.
    pub(crate) fn covered(&self) -> u64 {
        // Add room for the metadata of a snapshot, which takes less than 1/256 of the volume's size.
        self.size.max(self.used) + self.size / 256
    }
}

/// The volumes for a backup.
#[derive(Default)]
pub struct FrozenVolumes {
    /// The directory with the frozen volumes, if there are any. The backup removes it.
    pub directory: Option<PathBuf>,
    /// The volumes that were left out, each with the reason.
    pub left_out: Vec<(String, String)>,
    /// A file lock that keeps the node from removing the directory. It is held until the backup takes the lock itself.
    pub lock: Option<Arc<dyn DiskFile>>,
}
