//! A cache of exported layers on disk, limited in size.
//!
//! The blobs are in a separate store, which verifies what is read. The least recently used are removed first. A
//! blob that is being read, written or held by a [`Pin`] stays.

mod filling;
mod index;
#[cfg(test)]
mod tests;

use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use dockless_fetch::SourceError;
use dockless_oci::Digest;
use dockless_runtime::disk::remove_tree;
use dockless_runtime::metric::Gauge;
use dockless_runtime::{CacheEntry, Evictable, Runtime, TaskLost, async_trait};
use dockless_store::{Blob, BlobRead, BlobStore as _, FilesystemStore, Settings, StoreError};
use index::{SpoolIndex, SpooledBlob, USES_PER_MS};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OnceCell, oneshot};

pub(crate) use filling::Filling;
pub(crate) use index::Pin;

/// Concurrent writes: one per export, and some that are being cancelled.
const FILLING_MAX: usize = 64;

/// The spool of one engine.
#[derive(Clone)]
pub(crate) struct Spool {
    inner: Arc<Inner>,
}

struct Inner {
    runtime: Runtime,
    directory: PathBuf,
    bytes_max: u64,
    /// Shows [`SpoolIndex::bytes`].
    gauge: Gauge,
    /// Opened on first use, as most engines need no exports.
    store: OnceCell<Arc<FilesystemStore>>,
    index: Mutex<SpoolIndex>,
    /// Held while files are added or removed, so that new files are not removed at once.
    changes: Arc<tokio::sync::Mutex<()>>,
}

/// Space reserved for a file, released on drop.
struct Reservation {
    inner: Arc<Inner>,
    bytes: u64,
}

/// A blob that stays in the spool while it is read.
struct Pinned {
    inner: Arc<Inner>,
    digest: Digest,
    blob: Blob,
    pin: Pin,
}

impl Spool {
    /// The spool in `directory`, which is opened on first use.
    pub(crate) fn new(runtime: Runtime, directory: PathBuf, bytes_max: u64, gauge: Gauge) -> Self {
        let inner = Inner {
            runtime,
            directory,
            bytes_max,
            gauge,
            store: OnceCell::new(),
            index: Mutex::default(),
            changes: Arc::default(),
        };
        let inner = Arc::new(inner);
        inner.runtime.budget.register(Arc::<Inner>::downgrade(&inner));
        Self { inner }
    }

    /// Pins the blob with this digest; `None` if it is not there.
    ///
    /// # Errors
    /// [`SourceError::Unavailable`] if the disk fails.
    pub(crate) async fn pin(&self, digest: &Digest) -> Result<Option<Pin>, SourceError> {
        self.inner.store().await?;
        Ok(self.inner.index().pin(digest))
    }

    /// The blob with this digest, pinned while it is read; `None` if it is not there.
    ///
    /// # Errors
    /// [`SourceError::Unavailable`] if the disk fails.
    pub(crate) async fn open(&self, digest: &Digest) -> Result<Option<Blob>, SourceError> {
        let store = self.inner.store().await?;
        let Some(pin) = self.inner.index().pin(digest) else { return Ok(None) };
        let Some(blob) = store.open(digest).await.map_err(|error| self.inner.failed(&error))? else {
            self.inner.forget(digest, &pin);
            return Ok(None);
        };
        let (inner, digest, size) = (self.inner.clone(), digest.clone(), blob.size);
        Ok(Some(Blob::new(size, Arc::new(Pinned { inner, digest, blob, pin }))))
    }

    /// Makes room for a file of `size` bytes and starts it.
    ///
    /// # Errors
    /// [`SourceError::Refused`] if there is not enough room, [`SourceError::Unavailable`] if the disk fails.
    pub(crate) async fn begin(&self, size: u64) -> Result<Filling, SourceError> {
        let store = self.inner.store().await?;
        let reservation = self.inner.make_room(size).await?;
        Filling::begin(store, reservation).await
    }
}

impl Inner {
    fn index(&self) -> MutexGuard<'_, SpoolIndex> {
        // Every change is complete before anything can panic.
        let mut index = self.index.lock();
        index.now = index.now.max(self.runtime.clock.unix_ms() * USES_PER_MS);
        index
    }

    /// Opens the store. Complete files of an earlier run are kept if they fit.
    async fn store(self: &Arc<Self>) -> Result<Arc<FilesystemStore>, SourceError> {
        let opened = self.store.get_or_try_init(|| async {
            let store = self.open_store().await?;
            self.trim(&store).await?;
            Ok(store)
        });
        opened.await.cloned().map_err(|error: StoreError| self.failed(&error))
    }

    async fn open_store(&self) -> Result<Arc<FilesystemStore>, StoreError> {
        // Damaged files are of no use here.
        let (disk, damaged) = (self.runtime.disk.clone(), self.directory.join("quarantine"));
        self.runtime.blocking("empty the quarantine", move || remove_tree(&*disk, &damaged)).await??;
        let settings = Settings { upload_bytes_max: self.bytes_max, uploads_max: FILLING_MAX };
        let store = FilesystemStore::open(self.runtime.clone(), self.directory.clone(), settings).await?;
        for upload in store.uploads().await? {
            store.cancel(&upload.id).await?;
        }
        Ok(store)
    }

    /// Adds the files in the store to the index, newest first, and removes those that do not fit.
    async fn trim(&self, store: &FilesystemStore) -> Result<(), StoreError> {
        let mut found = store.blobs().await?;
        found.sort_by_key(|(_, stat)| std::cmp::Reverse(stat.changed_ns));
        let mut rest = Vec::new();
        {
            let mut index = self.index();
            *index = SpoolIndex { now: found.len() as u64, ..SpoolIndex::default() };
            for (age, (digest, stat)) in found.into_iter().enumerate() {
                if index.bytes.saturating_add(stat.size) > self.bytes_max {
                    rest.push(digest);
                    continue;
                }
                index.bytes += stat.size;
                let used = index.now - age as u64;
                index.held.insert(digest, SpooledBlob { size: stat.size, used, pin: Arc::default() });
            }
        }
        self.show();
        for digest in rest {
            store.remove(&digest).await?;
        }
        Ok(())
    }

    /// Removes the least recently used blobs until `size` more bytes fit, and reserves these.
    async fn make_room(self: &Arc<Self>, size: u64) -> Result<Reservation, SourceError> {
        let too_small = |what: &str| {
            SourceError::Refused(format!(
                "an image of the engine needs {size} more bytes in {}, whose limit is {} bytes{what}",
                self.directory.display(),
                self.bytes_max
            ))
        };
        if size > self.bytes_max {
            return Err(too_small("; allow more"));
        }
        let changing = self.changes.clone().lock_owned().await;
        let (reservation, victims) = {
            let mut index = self.index();
            let Some(victims) = index.take_unused(size, self.bytes_max) else {
                return Err(too_small(", all of them in use"));
            };
            index.bytes += size;
            (Reservation { inner: self.clone(), bytes: size }, victims)
        };
        if !victims.is_empty() {
            let (inner, store) = (self.clone(), self.store().await?);
            self.to_the_end("make room for an image", async move {
                let _changing = changing;
                let mut result = Ok(());
                for (digest, size) in victims {
                    match store.remove(&digest).await {
                        Ok(_) => inner.index().bytes -= size,
                        Err(error) => {
                            inner.index().put_back(digest, size);
                            result = Err(inner.failed(&error));
                        }
                    }
                }
                result
            })
            .await?;
        }
        self.show();
        Ok(reservation)
    }

    /// Removes a blob unless it was used after `used`; returns whether it did.
    async fn evict(self: Arc<Self>, digest: Digest, used: u64) -> bool {
        let (Some(store), _changing) = (self.store.get(), self.changes.lock().await) else { return false };
        let Some(size) = self.index().take_if_unused(&digest, used) else { return false };
        if store.remove(&digest).await.is_err() {
            self.index().put_back(digest, size);
            return false;
        }
        self.index().bytes -= size;
        self.show();
        true
    }

    /// Runs `work` to its end even if the caller is cancelled.
    async fn to_the_end<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl Future<Output = Result<T, SourceError>> + Send + 'static,
    ) -> Result<T, SourceError> {
        let (done, result) = oneshot::channel();
        self.runtime.spawn(name, async move {
            // The caller may be gone.
            let _ = done.send(work.await);
        });
        result.await.map_err(|_| SourceError::Unavailable(TaskLost { name }.to_string()))?
    }

    fn failed(&self, error: &StoreError) -> SourceError {
        SourceError::Unavailable(format!(
            "exported layers cannot be kept in {}: {error}",
            self.directory.display()
        ))
    }

    /// Removes a blob whose file is gone from the index, unless it was replaced meanwhile.
    fn forget(&self, digest: &Digest, pin: &Pin) {
        self.index().forget(digest, pin);
        self.show();
    }

    fn show(&self) {
        self.gauge.set(i64::try_from(self.index().bytes).unwrap_or(i64::MAX));
    }
}

#[async_trait]
impl Evictable for Inner {
    async fn entries(self: Arc<Self>) -> Vec<CacheEntry> {
        let (disk, directory) = (self.runtime.disk.clone(), self.directory.clone());
        let exists = self.runtime.blocking("look for a spool", move || disk.stat(&directory).is_ok()).await;
        if exists != Ok(true) || self.store().await.is_err() {
            return Vec::new();
        }
        let entry = |(used, digest, bytes)| {
            CacheEntry::new(used / USES_PER_MS, bytes, self.clone().evict(digest, used))
        };
        let unused = self.index().unused();
        unused.into_iter().map(entry).collect()
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.inner.index().bytes -= self.bytes;
        self.inner.show();
    }
}

#[async_trait]
impl BlobRead for Pinned {
    fn try_read(&self, offset: u64, max: usize) -> Option<Result<Bytes, StoreError>> {
        self.blob.try_read(offset, max)
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        let read = self.blob.read(offset, max).await;
        if let Err(StoreError::Damaged(_)) = read {
            // The next request exports it again.
            self.inner.forget(&self.digest, &self.pin);
        }
        read
    }
}
