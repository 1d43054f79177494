//! Volumes are stored beside the registry. They count for its quotas, and are part of its backups.

use std::path::PathBuf;
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use dockless_oci::RepositoryName;

use crate::error::Error;
use crate::registry::Registry;

/// What the registry needs to know about volumes.
#[async_trait]
pub trait VolumeStorage: Send + Sync {
    /// The size of each volume, with the repository that it counts for.
    fn sizes(&self) -> Vec<(RepositoryName, u64)>;

    /// What the operator should correct, as sentences.
    fn problems(&self) -> Vec<String>;

    /// Keeps the current state of all volumes for a backup.
    async fn freeze_all(&self) -> Result<FrozenVolumes, Error>;
}

/// The volumes for a backup.
#[derive(Debug, Default)]
pub struct FrozenVolumes {
    /// Where they are, if there are any. The backup removes it.
    pub directory: Option<PathBuf>,
    /// The volumes that are not there, and why.
    pub left_out: Vec<(String, String)>,
}

impl Registry {
    /// Connects the volumes. A second call has no effect.
    pub fn set_volumes(&self, volumes: Weak<dyn VolumeStorage>) {
        let _ = self.quotas.volumes.set(volumes);
    }

    /// The volumes, once they are connected.
    pub fn volumes(&self) -> Option<Arc<dyn VolumeStorage>> {
        self.quotas.volumes.get()?.upgrade()
    }

    /// [`Error::QuotaExceeded`] if another `bytes` in a repository would exceed a quota.
    pub async fn check_quota(&self, repository: &RepositoryName, bytes: u64) -> Result<(), Error> {
        self.quotas.check(repository, bytes, bytes).await
    }
}
