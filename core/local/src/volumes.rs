//! Volumes are stored beside the registry. They count for its quotas, and are part of its backups.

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

    /// What the operator should correct, as sentences.
    fn problems(&self) -> Vec<String>;

    /// Keeps the current state of all volumes for a backup.
    async fn freeze_all(&self) -> Result<FrozenVolumes, Error>;
}

/// A volume as quotas see it.
#[derive(Clone, Debug)]
pub struct VolumeSize {
    /// The repository whose quota the volume counts towards, and which holds its snapshots.
    pub repository: RepositoryName,
    /// Its size in bytes.
    pub size: u64,
    /// The bytes that its chunks take.
    pub used: u64,
}

impl VolumeSize {
    /// The bytes in the volume's repository that its size already pays for: enough for one snapshot of a full volume.
    pub(crate) fn covered(&self) -> u64 {
        // The pages and manifests of a snapshot take less than one part in 256.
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
    /// Keeps the node from removing the directory, until the backup takes this lock itself.
    pub lock: Option<Arc<dyn DiskFile>>,
}
