//! The unfinished uploads of `dockless copy`, with which the next run continues a large blob.

use std::path::PathBuf;

use dockless_config as config;
use dockless_config::failure::Failure;
use dockless_runtime::disk::RealDisk;
use dockless_runtime::{StateFile, async_trait};
use dockless_sync::UploadJournal;

/// More than an entry needs.
const ENTRY_BYTES_MAX: usize = 64 << 10;

/// A file for each upload in the user's cache directory, if there is one.
pub(super) struct UploadFiles(Option<PathBuf>);

impl UploadFiles {
    pub(super) fn find() -> Result<Self, Failure> {
        Ok(Self(config::cache_directory(&config::environment()?).map(|cache| cache.join("uploads"))))
    }

    fn file(&self, key: &str) -> Option<StateFile<Vec<u8>>> {
        Some(StateFile::bytes(self.0.as_ref()?.join(key), ENTRY_BYTES_MAX).creating_directory())
    }
}

#[async_trait]
impl UploadJournal for UploadFiles {
    async fn read(&self, key: &str) -> Option<String> {
        String::from_utf8(self.file(key)?.load(&RealDisk).ok()??).ok()
    }

    async fn write(&self, key: &str, entry: Option<String>) {
        let Some(file) = self.file(key) else { return };
        // A read-only home directory only means that an interrupted upload begins again.
        let _ = match entry {
            Some(entry) => file.save(&RealDisk, &entry.into_bytes()),
            None => file.remove(&RealDisk),
        };
    }
}
