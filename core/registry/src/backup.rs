//! Backups: a snapshot of the metadata, for a caller that copies the blobs.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use dockless_meta::snapshot;
use dockless_runtime::disk::write_file_durable;
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{BoxFuture, Runtime};

use crate::error::Error;
use crate::registry::Registry;

/// The file of a data directory whose random content ties it to its backups. The first backup creates it.
pub const REGISTRY_ID_FILE: &str = "id";

/// The name of the job that writes the snapshot of a backup.
pub const BACKUP_JOB: &str = "snapshot for a backup";

impl Registry {
    /// Whether blobs may be in a bucket instead of the data directory.
    #[must_use]
    pub fn has_bucket(&self) -> bool {
        !self.local.blobs.is_on_disk()
    }

    /// Writes a snapshot of the ledger into `directory` and returns its number. An older snapshot there is deleted.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn write_snapshot(&self, directory: PathBuf) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move {
            if let Some(data) = self.settings().data_directory.clone() {
                let runtime = self.local.runtime.clone();
                let created =
                    self.local.runtime.blocking("create an id", move || create_id(&runtime, &data)).await?;
                created.map_err(|error| {
                    Error::Internal(format!("cannot write the id of the registry: {error}"))
                })?;
            }
            let runtime = self.local.runtime.clone();
            let view = self.local.view()?.for_job(&runtime.job(BACKUP_JOB));
            let write = move || {
                let index = view.index();
                snapshot::write(&runtime.disk, &directory, runtime.clock.unix_ms(), &view)?;
                snapshot::prune(&*runtime.disk, &directory, 1).map(|_| index)
            };
            let written = self.local.runtime.blocking("write a snapshot", write).await;
            written
                .map_err(|error| Error::Internal(error.to_string()))?
                .map_err(|error| Error::Internal(error.to_string()))
        })
    }
}

fn create_id(runtime: &Runtime, data: &Path) -> io::Result<()> {
    let path = data.join(REGISTRY_ID_FILE);
    match runtime.disk.stat(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            write_file_durable(&*runtime.disk, &path, hex_id(&*runtime.entropy, 16).as_bytes(), false)
        }
        found => found.map(drop),
    }
}
