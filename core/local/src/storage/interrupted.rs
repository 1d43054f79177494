//! Keeps the bytes of interrupted downloads from upstream registries, as uploads in the blob store.
//!
//! The next download of the blob continues such an upload, even after a restart. These uploads are a cache, and are
//! evicted on a full disk.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::{CacheEntry, Evictable, Runtime, async_trait};
use dockless_store::{BlobStore, StoreError, UploadId, UploadStatus};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::OnceCell;

/// The `subject` of an upload normally names the user. For a download, it is this prefix followed by the blob's digest.
const SUBJECT_PREFIX: &str = "download of ";

/// A download that has received fewer bytes than this is not worth keeping.
const BYTES_MIN: u64 = 256 << 10;

/// The maximum number of kept uploads, each of which counts towards `uploads.open_max`. Beyond it, the smallest is
/// deleted.
const KEPT_MAX: usize = 32;

/// How long an upload is kept after its last byte.
pub(crate) const KEPT_FOR: Duration = Duration::from_secs(30 * 24 * 3600);

type Key = (RepositoryName, Digest);

/// The uploads of interrupted downloads, while they wait to be continued.
pub struct InterruptedDownloads {
    blobs: Arc<dyn BlobStore>,
    /// Read from the store before the first download begins.
    kept: OnceCell<Mutex<HashMap<Key, UploadStatus>>>,
}

/// The `subject` that marks an upload as the resumable download of `digest`.
pub fn download_subject(digest: &Digest) -> String {
    format!("{SUBJECT_PREFIX}{digest}")
}

/// The digest of the blob that is being downloaded into an upload; `None` for any other upload.
pub(crate) fn digest_of(upload: &UploadStatus) -> Option<Digest> {
    Digest::parse(upload.subject.strip_prefix(SUBJECT_PREFIX)?).ok()
}

impl InterruptedDownloads {
    pub(crate) fn new(runtime: &Runtime, blobs: Arc<dyn BlobStore>) -> Arc<Self> {
        let downloads = Arc::new(Self { blobs, kept: OnceCell::new() });
        runtime.budget.register(Arc::<Self>::downgrade(&downloads));
        downloads
    }

    async fn kept(&self) -> MutexGuard<'_, HashMap<Key, UploadStatus>> {
        let read = async || {
            let mut kept = HashMap::new();
            for upload in self.blobs.uploads().await.unwrap_or_default() {
                let Some(digest) = digest_of(&upload) else { continue };
                if let Some(duplicate) = kept.insert((upload.repository.clone(), digest), upload) {
                    self.delete(&duplicate.id).await;
                }
            }
            Mutex::new(kept)
        };
        self.kept.get_or_init(read).await.lock()
    }

    /// The blobs whose first parts are kept.
    pub(crate) async fn list(&self) -> Vec<(RepositoryName, Digest)> {
        self.kept().await.keys().cloned().collect()
    }

    /// Removes and returns the upload that holds the first part of a blob. The caller must [keep](Self::keep) or delete
    /// the upload.
    pub async fn take(&self, repository: &RepositoryName, digest: &Digest) -> Option<UploadId> {
        self.kept().await.remove(&(repository.clone(), digest.clone())).map(|upload| upload.id)
    }

    /// Invalidates the earlier writers of an upload, so that its length is stable, and returns its status.
    pub async fn settle(&self, id: &UploadId) -> Result<UploadStatus, StoreError> {
        self.blobs.append(id, None).await?.close().await?;
        self.blobs.upload(id).await
    }

    /// Keeps the upload of a download that has ended early, if it has at least `BYTES_MIN` bytes.
    pub async fn keep(&self, id: &UploadId) {
        let upload = self.settle(id).await.ok().filter(|upload| upload.offset >= BYTES_MIN);
        let Some((digest, upload)) = upload.and_then(|upload| Some((digest_of(&upload)?, upload))) else {
            return self.delete(id).await;
        };
        // The upload to delete: an older one of the same blob, or else the smallest one if there are too many.
        let surplus = {
            let mut kept = self.kept().await;
            let replaced = kept.insert((upload.repository.clone(), digest), upload);
            let smallest = kept.iter().min_by_key(|(_, upload)| upload.offset).map(|(key, _)| key.clone());
            match smallest {
                Some(key) if replaced.is_none() && kept.len() > KEPT_MAX => kept.remove(&key),
                _ => replaced,
            }
        };
        if let Some(upload) = surplus {
            self.delete(&upload.id).await;
        }
    }

    pub async fn delete(&self, id: &UploadId) {
        match self.blobs.cancel(id).await {
            Ok(()) | Err(StoreError::UploadUnknown) => {}
            Err(error) => {
                tracing::debug!(%id, %error, "cancelling the upload of a failed download failed; it will expire")
            }
        }
    }
}

#[async_trait]
impl Evictable for InterruptedDownloads {
    async fn entries(self: Arc<Self>) -> Vec<CacheEntry> {
        let entry = |(key, upload): (&Key, &UploadStatus)| {
            let this = self.clone();
            let (repository, digest) = key.clone();
            CacheEntry::new(upload.touched_ms, upload.offset, async move {
                let Some(id) = this.take(&repository, &digest).await else { return false };
                this.delete(&id).await;
                true
            })
        };
        self.kept().await.iter().map(entry).collect()
    }
}
