//! Copies blobs from sources (such as engines, other nodes and upstream registries) into the store.
//!
//! The bytes are written to an *upload*, as for a push. A *download* is the view through which clients read them
//! meanwhile.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dockless_local::{Error, LocalStorage, download_subject};
use dockless_oci::{Algorithm, Digest, RepositoryName};
use dockless_runtime::{Allocation, BoxFuture, Clock, Priority, timeout};
use dockless_store::{Blob, BlobRead, ChainList, NewUpload, NextUse, StoreError, UploadId};
use futures_util::{FutureExt as _, StreamExt as _, stream};

use super::kept::{KeptLayers, LayerKeeper};
use super::{Download, verify};
use crate::lookup::{TransferError, shortened};
use crate::source::{ArrivingFile, BlobStream, SourceError, SourceKind};
use crate::sources::tracked::TrackedSource;

/// A transfer fails if it receives less than [`PROGRESS_BYTES`] within this time.
pub(crate) const PROGRESS_WITHIN: Duration = Duration::from_secs(20);

/// The stall timeout for other members. It is long because the swarm itself waits two minutes for a busy member, and
/// gives up earlier on members that are not busy.
pub(crate) const MEMBERS_WITHIN: Duration = Duration::from_secs(3 * 60);

/// The stall timeout for an upstream registry, which may spool a blob for ten minutes. The client for that registry
/// resumes stalled downloads itself.
pub(crate) const UPSTREAM_WITHIN: Duration = Duration::from_secs(11 * 60);

/// The stall timeout for a blob that is read in place, from the source's own files.
///
/// The source reads each file of a layer completely before it sends the file's first byte. The timeout is enough for a
/// file of 180 GB at 100 MB/s.
pub(crate) const IN_PLACE_WITHIN: Duration = Duration::from_secs(30 * 60);

/// How often the length of a resumable download is recorded, so that the progress survives a restart.
///
/// The store itself records the length only after a certain number of bytes, which takes long on a slow link.
const RECORD_EVERY: Duration = Duration::from_secs(2);

/// See [`PROGRESS_WITHIN`]: the minimum is about 3 KiB per second.
const PROGRESS_BYTES: u64 = 64 << 10;

/// Copies a blob into the store. It becomes visible only after its size and digest were verified.
///
/// With `link`, the blob is added to the repository, as if it had been pushed. Without `link` (for sources that
/// restrict access) the file belongs to no repository: the client reads it from the open file, other clients must ask
/// the source, and the file will be garbage-collected. The blob is transferred even if the store has it already,
/// because only a source that has the bytes can grant access to them.
pub(crate) struct Transfer {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) kept: Arc<KeptLayers>,
    /// The engine that is pulling the blob and will keep it, once that is known.
    pub(crate) keeper: Option<Arc<dyn LayerKeeper>>,
    pub(crate) tracked: Arc<TrackedSource>,
    pub(crate) repository: RepositoryName,
    pub(crate) digest: Digest,
    pub(crate) link: bool,
    /// The priority with which disk space is allocated for the blob.
    pub(crate) priority: Priority,
    /// The size according to the source.
    pub(crate) size: Option<u64>,
    pub(crate) bytes: BlobStream,
    /// Counts the bytes that have arrived, in any order. See
    /// [`StreamedBlob::arrived`](crate::source::StreamedBlob::arrived).
    pub(crate) arrived: Option<Arc<AtomicU64>>,
    /// The file in which the blob arrives, if any. See [`StreamedBlob::file`](crate::source::StreamedBlob::file).
    pub(crate) file: Option<Arc<dyn ArrivingFile>>,
    /// The stall timeout: the time within which [`PROGRESS_BYTES`] must arrive.
    pub(crate) progress_within: Duration,
    /// Set if clients may read the blob during the transfer.
    pub(crate) download: Option<Arc<Download>>,
    /// The upload of an interrupted transfer. `bytes` begins where this upload ends.
    pub(crate) resumed: Option<Upload>,
}

/// The upload of a transfer. If it is dropped unfinished, it is kept for the next transfer or deleted.
pub(crate) struct Upload {
    local: Arc<LocalStorage>,
    id: Option<UploadId>,
    /// The length of the upload before this transfer.
    pub(crate) offset: u64,
    is_resumable: bool,
}

impl Upload {
    /// Takes over the upload that an interrupted download has left, if it is shorter than the blob's `size`.
    pub(crate) async fn resume(
        local: &Arc<LocalStorage>,
        repository: &RepositoryName,
        digest: &Digest,
        size: u64,
    ) -> Option<Self> {
        let id = local.interrupted.take(repository, digest).await?;
        let mut upload = Self { local: local.clone(), id: Some(id.clone()), offset: 0, is_resumable: true };
        // An upload whose length cannot be read is treated as too long, and so is deleted.
        upload.offset = local.interrupted.settle(&id).await.map_or(size, |status| status.offset);
        upload.is_resumable = upload.offset < size;
        upload.is_resumable.then_some(upload)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let Some(id) = self.id.take() else { return };
        let interrupted = self.local.interrupted.clone();
        let is_resumable = self.is_resumable;
        self.local.runtime.spawn("end an unfinished download", async move {
            if is_resumable { interrupted.keep(&id).await } else { interrupted.delete(&id).await }
        });
    }
}

impl Transfer {
    /// Runs the transfer; returns the blob, open for reading.
    ///
    /// Fails with [`Error::DiskFull`] if the blob does not fit. Its readers can then continue
    /// directly from a source.
    pub(crate) async fn run(mut self) -> Result<Blob, TransferError> {
        let stored = self.store().await;
        if let Some(download) = self.download.as_ref()
            && stored.as_ref().is_err_and(is_disk_full)
        {
            download.hash_served(self.digest.algorithm()).await;
        }
        stored
    }

    async fn store(&mut self) -> Result<Blob, TransferError> {
        // A read-only node still stores copies of upstream registries and of other nodes of its cluster.
        let is_copy =
            self.tracked.source.upstream().is_some() || self.tracked.traits.kind == SourceKind::Cluster;
        if self.local.settings.read_only && !is_copy {
            let why = "this registry is read-only, so it stores no blobs of its sources".to_owned();
            // Blame the source, so that the next one is asked. It may serve the blob without a copy.
            return Err(TransferError::Source(SourceError::Denied(why)));
        }
        if let Some(duty) = self.tracked.traits.kind.index_duty() {
            self.local.index_duties.on_transfer(&self.digest, duty);
        }
        let mut allocation = self.allocate().await?;
        if let Some(size) = self.size
            && self.download.is_some()
        {
            self.keeper = Box::pin(self.kept.keeper_of(&self.repository, &self.digest, size)).await;
        }
        if let Some(file) = self.file.take() {
            if let Some(blob) = self.take_file(&*file, &mut allocation).await? {
                return Ok(blob);
            }
            // The store did not take the file over, so its bytes are written again and need a new allocation.
            drop(allocation);
            allocation = self.allocate().await?;
        }
        let mut upload = match self.resumed.take() {
            Some(upload) => upload,
            None => self.begin().await?,
        };
        let Some(id) = upload.id.clone() else { return Err(StoreError::UploadUnknown.into()) };
        let received = self.receive(&id, &upload, allocation).await;
        // Keep the upload for a later transfer only if the source broke off.
        upload.is_resumable &= matches!(
            received,
            Err(TransferError::Source(SourceError::Unavailable(_) | SourceError::Refused(_)))
        );
        received?;
        if let Some(download) = &self.download
            && self.local.blobs.upload_digest(&id, self.digest.algorithm()).await?.as_ref()
                == Some(&self.digest)
        {
            download.verified();
            if self.keeper.is_some()
                && let Some(size) = self.size
                && let Some(list) = self.local.blobs.partial_chain_list(&id, size).await?
            {
                let reader = self.local.blobs.open_upload(&id).await?;
                if let Some(blob) = self.leave_to_engine(reader, list).await {
                    return Ok(blob);
                }
            }
        }
        let link = self.link.then_some(&self.repository);
        let size = match self.local.store_upload(&id, &self.digest, link).await {
            Ok(size) => size,
            Err(Error::DigestInvalid(_)) => {
                return Err(damaged(format!("the blob {} does not match its digest", self.digest)));
            }
            Err(error) => return Err(error.into()),
        };
        // The upload is now a blob, so `Drop` must neither keep nor delete it.
        upload.id = None;
        self.open_stored(size).await
    }

    fn allocate(&self) -> BoxFuture<'static, Result<Allocation, Error>> {
        let budget = self.local.runtime.budget.clone();
        let priority = self.priority;
        let size = self.size;
        Box::pin(
            async move { budget.allocate(priority, size.unwrap_or(0)).await.map_err(|_| Error::DiskFull) },
        )
    }

    /// Shrinks the reserved disk space to the bytes that are still to come. Fails if the reservation was revoked for
    /// something more important.
    fn shrink_allocation(&self, allocation: &mut Allocation, received: u64) -> Result<(), Error> {
        allocation.resize(self.size.unwrap_or(0).saturating_sub(received));
        if allocation.is_revoked() { Err(Error::DiskFull) } else { Ok(()) }
    }

    async fn open_stored(&mut self, size: u64) -> Result<Blob, TransferError> {
        let blob = self.local.blobs.open(&self.digest).await?;
        let blob = blob.filter(|blob| blob.size == size).ok_or_else(|| {
            Error::Unavailable(format!(
                "the blob {} was deleted right after its download: try again",
                self.digest
            ))
        })?;
        Ok(blob)
    }

    /// Waits until the blob is complete in a file, which the store then takes over. `None` if the bytes must be copied.
    async fn take_file(
        &mut self,
        file: &dyn ArrivingFile,
        allocation: &mut Allocation,
    ) -> Result<Option<Blob>, TransferError> {
        let Some(size) = self.size.filter(|size| self.local.blobs.takes_verified(*size)) else {
            return Ok(None);
        };
        let mut held = 0;
        let mut stall = StallTimer::new(self);
        while held < size {
            let Some(more) = stall.wait(held, file.grown(held)).await? else { return Ok(None) };
            held = more;
            self.shrink_allocation(allocation, held)?;
            if let Some(download) = &self.download {
                download.file_grew(held);
                self.check_readers(download)?;
            }
        }
        let Some(whole) = file.whole() else { return Ok(None) };
        if let Some(download) = &self.download {
            download.verified();
        }
        if let Some(blob) = self.leave_to_engine(file.reader(), whole.list.clone()).await {
            return Ok(Some(blob));
        }
        let link = self.link.then_some(&self.repository);
        if !self.local.store_file(&self.digest, whole, link).await? {
            return Ok(None);
        }
        file.taken();
        self.open_stored(size).await.map(Some)
    }

    /// Waits until the engine that keeps the verified blob has stored it. Returns the blob for the remaining clients, who
    /// read this node's file through `reader`; `None` if this node must store that file.
    fn leave_to_engine(
        &mut self,
        reader: Option<Arc<dyn BlobRead>>,
        list: ChainList,
    ) -> BoxFuture<'_, Option<Blob>> {
        let Self { kept, keeper, download, repository, digest, .. } = self;
        Box::pin(async move {
            let blob = Blob::new(list.size(), reader?);
            kept.leave(keeper.take()?, download.as_ref()?, repository, digest, list).await.then_some(blob)
        })
    }

    /// Fails if nobody reads the blob any more.
    fn check_readers(&self, download: &Download) -> Result<(), TransferError> {
        if download.is_abandoned() {
            let why =
                format!("the download of the blob {} was cancelled, because no client reads it", self.digest);
            return Err(TransferError::Source(SourceError::Refused(why)));
        }
        Ok(())
    }

    /// Begins an upload. If the caller is gone meanwhile, the new upload is dropped.
    fn begin(&self) -> BoxFuture<'static, Result<Upload, Error>> {
        let algorithm = self.digest.algorithm();
        // Only readable downloads from an upstream registry are resumed: see `SourceRequest::request_blob`.
        let is_resumable = self.download.is_some() && self.tracked.source.upstream().is_some();
        let new = NewUpload {
            repository: self.repository.clone(),
            subject: if is_resumable {
                download_subject(&self.digest)
            } else {
                shortened(&self.tracked.traits.label)
            },
            hint: Some(algorithm).filter(|algorithm| *algorithm != Algorithm::Sha256),
            resumable: false,
        };
        let local = self.local.clone();
        let begin = async move {
            let id = local.blobs.begin(new).await?;
            Ok(Upload { local, id: Some(id), offset: 0, is_resumable })
        };
        let local = self.local.clone();
        async move { local.detached("source upload", begin).await }.boxed()
    }

    async fn receive(
        &mut self,
        id: &UploadId,
        upload: &Upload,
        mut allocation: Allocation,
    ) -> Result<(), TransferError> {
        let offset = upload.offset;
        let clock = self.local.runtime.clock.clone();
        let mut recorded_at = clock.monotonic();
        let next_use = match (&self.keeper, &self.download) {
            (Some(_), _) => NextUse::Discarded,
            (None, Some(_)) => NextUse::Followed,
            (None, None) => NextUse::Stored,
        };
        let mut writer = self.local.blobs.append(id, Some(offset)).await?;
        writer.expect(next_use);
        if let Some(download) = &self.download {
            if offset > 0 {
                let file = self.local.blobs.open_upload(id).await?;
                download.upload_file.get_or_init(|| file);
            }
            download.began(id, offset);
        }
        let mut received = offset;
        let mut stall = StallTimer::new(self);
        while let Some(part) = stall.wait(received, self.bytes.next()).await? {
            let part = part.map_err(TransferError::Source)?;
            received += part.len() as u64;
            if self.size.is_some_and(|size| received > size) {
                return Err(damaged(format!(
                    "the blob {} exceeds the size that its source reported",
                    self.digest
                )));
            }
            if let Some(download) = &self.download {
                let written = self.local.blobs.upload(id).await?.offset;
                if written > 0 && download.upload_file.get().is_none() {
                    let file = self.local.blobs.open_upload(id).await?;
                    download.upload_file.get_or_init(|| file);
                }
                download.received(part.clone(), written);
                self.check_readers(download)?;
            }
            // Release the space reserved for this part, because the store allocates space for each write itself.
            self.shrink_allocation(&mut allocation, received)?;
            writer.write(part).await.map_err(|error| match error {
                StoreError::TooLarge { .. } => {
                    damaged(format!("the blob {} exceeds `uploads.bytes_max`", self.digest))
                }
                error => error.into(),
            })?;
            // Closing the writer makes the store record the length.
            if upload.is_resumable && clock.monotonic() > recorded_at + RECORD_EVERY {
                writer.close().await?;
                writer = self.local.blobs.append(id, Some(received)).await?;
                writer.expect(next_use);
                recorded_at = clock.monotonic();
            }
        }
        writer.close().await?;
        match self.size {
            Some(size) if size != received => {
                Err(damaged(format!("the blob {} ended after {received} of {size} bytes", self.digest)))
            }
            _ => Ok(()),
        }
    }
}

/// Detects a stalled transfer.
struct StallTimer {
    clock: Arc<dyn Clock>,
    digest: Digest,
    arrived: Option<Arc<AtomicU64>>,
    within: Duration,
    /// The byte count at which the deadline was last extended.
    progress: u64,
    until: Duration,
}

impl StallTimer {
    fn new(transfer: &Transfer) -> Self {
        let clock = transfer.local.runtime.clock.clone();
        let within = transfer.progress_within;
        let until = clock.monotonic() + within;
        let digest = transfer.digest.clone();
        let arrived = transfer.arrived.clone();
        Self { clock, digest, arrived, within, progress: 0, until }
    }

    /// Waits for the next part, as long as [`PROGRESS_BYTES`] arrive in time. `received` is the number of bytes so far.
    async fn wait<T>(&mut self, received: u64, next: impl Future<Output = T>) -> Result<T, TransferError> {
        let mut next = pin!(next);
        loop {
            let progress = received + self.arrived.as_ref().map_or(0, |bytes| bytes.load(Ordering::Relaxed));
            if progress - self.progress >= PROGRESS_BYTES {
                self.progress = progress;
                self.until = self.clock.monotonic() + self.within;
            }
            let time_left = self.until.saturating_sub(self.clock.monotonic());
            if time_left.is_zero() {
                let what = format!("the download of the blob {} stalled after {received} bytes", self.digest);
                return Err(TransferError::Source(SourceError::Unavailable(what)));
            }
            if let Ok(next) = timeout(&*self.clock, time_left, &mut next).await {
                return Ok(next);
            }
            // Loop again after a timeout, because bytes may have arrived out of order.
        }
    }
}

/// Whether a transfer has failed because this node has no room for the blob.
pub(crate) fn is_disk_full(error: &TransferError) -> bool {
    matches!(error, TransferError::Ours(Error::DiskFull))
}

fn damaged(what: String) -> TransferError {
    TransferError::Source(SourceError::Damaged(what))
}

/// The bytes of a blob that can be read in place, in order.
pub(crate) fn bytes_of(blob: Blob, digest: Digest) -> BlobStream {
    stream::try_unfold((blob, digest, 0), |(blob, digest, at)| async move {
        if at >= blob.size {
            return Ok(None);
        }
        let part = blob.read(at, usize::MAX).await.map_err(|error| verify::of_read(error, &digest))?;
        let next = at + part.len() as u64;
        Ok(if part.is_empty() { None } else { Some((part, (blob, digest, next))) })
    })
    .boxed()
}
