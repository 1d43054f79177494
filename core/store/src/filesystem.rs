//! The default storage driver, which keeps each blob in a file.
//!
//! An upload is first sealed (verified and made durable), and then published as a blob. Each unfinished upload has a
//! `Session`, whose `Work` holds its files and its running hash. A new writer fences the earlier writers of an upload,
//! which makes their next call fail.

pub(crate) mod blobs;
mod context;
mod delete;
mod incoming;
mod layout;
mod packing;
mod prepare;
mod reading;
mod scrub;
#[cfg(test)]
mod tests;
pub(crate) mod uploads;

use std::collections::BTreeMap;
use std::fmt;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use dockless_oci::digest::{Algorithm, Digest};
use dockless_runtime::disk::{OpenMode, read_exact_at};
use dockless_runtime::{Runtime, async_trait};
use parking_lot::{Mutex, MutexGuard};

pub use self::layout::{blob_path, delta_path, incoming_path, quarantine_path};
pub use self::packing::{PackedCheck, check_packed, has_dependants};
pub use self::uploads::reader::UploadReader;

use self::blobs::files::BlobFiles;
use self::blobs::reader::Reader;
use self::context::{Context, Pace};
use self::layout::Layout;
use self::packing::PackedLayers;
use self::prepare::Shards;
use self::uploads::live_status::LiveStatus;
use self::uploads::marks::Marks;
use self::uploads::session::{Session, Stage};
use self::uploads::work::{Work, remove_files};
use self::uploads::writer::FilesystemWriter;
use self::uploads::{publish, restore};
use crate::blob::{Blob, BlobRead, READ_BYTES_MAX};
use crate::blob_store::{BlobStore, VerifiedFile};
use crate::chain::ChainList;
use crate::error::StoreError;
use crate::packing::{Form, Packing};
use crate::progress::RunningHashes;
use crate::settings::Settings;
use crate::upload::{NewUpload, UploadId, UploadStatus, UploadWriter};

/// Blobs in a directory that no other process changes (see [`DataDirectory`](crate::DataDirectory)).
pub struct FilesystemStore {
    context: Arc<Context>,
    files: Arc<BlobFiles>,
    shards: Arc<Shards>,
    sessions: Arc<Sessions>,
    packing: Arc<PackedLayers>,
}

/// The open uploads.
#[derive(Default)]
struct Sessions(Mutex<BTreeMap<UploadId, Arc<Session>>>);

impl FilesystemStore {
    /// Opens or creates a store. Finds the uploads of earlier runs, but checks their data only when they are used.
    ///
    /// # Errors
    /// [`StoreError::Io`], [`StoreError::DiskFull`].
    pub async fn open(
        runtime: Runtime,
        directory: PathBuf,
        settings: Settings,
    ) -> Result<Arc<Self>, StoreError> {
        Self::open_at(runtime, directory, settings, Pace::default()).await
    }

    /// Like [`FilesystemStore::open`], with a custom [`Pace`], which sets how often the progress of an upload is
    /// recorded.
    pub(super) async fn open_at(
        runtime: Runtime,
        directory: PathBuf,
        settings: Settings,
        pace: Pace,
    ) -> Result<Arc<Self>, StoreError> {
        let context = Arc::new(Context::new(runtime.clone(), Layout::new(directory), settings, pace));
        let prepared = {
            let context = context.clone();
            runtime.blocking("open the store", move || {
                Ok((prepare::prepare(&context)?, restore::find(&context)?))
            })
        };
        let (shards, found): (_, _) = prepared.await?.map_err(|error: StoreError| error)?;
        let sessions = Sessions::default();
        for (status, slots) in found {
            sessions.lock().insert(status.id.clone(), Arc::new(Session::dormant(status, slots)));
        }
        let files = Arc::new(BlobFiles::new(context.clone()));
        let shards = Arc::new(shards);
        let packing = Arc::new(PackedLayers::new(files.clone(), shards.clone()));
        Ok(Arc::new(Self { context, files, shards, sessions: Arc::new(sessions), packing }))
    }

    async fn begin_upload(&self, upload: NewUpload) -> Result<UploadId, StoreError> {
        let id = UploadId::random(&*self.context.runtime.entropy);
        let resumable = upload.resumable;
        let status = upload.status(id.clone(), self.context.runtime.clock.unix_ms())?;
        let mut work = Work::new(RunningHashes::new(status.hint), Marks::new(), Vec::new());
        work.resumable = resumable;
        let session = Arc::new(Session::live(status, work));
        // Insert the session before its files exist, so that concurrent calls cannot exceed the limit.
        self.sessions.insert(&session, self.context.settings.uploads_max)?;
        let sessions = self.sessions.clone();
        let begun = self.with_work("begin an upload", &session, move |context, live_status, work| {
            // Allocating 0 bytes only checks that the disk is not full.
            let begun = context.try_allocate(0).and_then(|_| work.begin(context, live_status));
            if begun.is_err() {
                sessions.remove(live_status.id());
                // Ignore a failed cleanup: the caller needs the first error.
                let _ = remove_files(context, live_status);
            }
            begun
        });
        begun.await.map(|()| id)
    }

    /// Runs `job` on a blocking thread, with the files of an upload. The jobs of one upload run one at a time, in
    /// order.
    async fn with_work<T: Send + 'static>(
        &self,
        name: &'static str,
        session: &Arc<Session>,
        job: impl FnOnce(&Context, &LiveStatus, &mut Work) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let mut stage = session.lock().await;
        let context = self.context.clone();
        let session = session.clone();
        let sessions = self.sessions.clone();
        let job = move || {
            let result =
                session.work(&context, &mut stage).and_then(|work| job(&context, &session.live_status, work));
            if matches!(*stage, Stage::Gone) {
                sessions.remove(session.live_status.id());
            }
            result
        };
        self.context.runtime.blocking(name, job).await?
    }
}

impl fmt::Debug for FilesystemStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FilesystemStore")
            .field("directory", &self.context.layout.root())
            .finish_non_exhaustive()
    }
}

impl Sessions {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<UploadId, Arc<Session>>> {
        // Every change is a single step, so the map is valid even after a panic.
        self.0.lock()
    }

    fn get(&self, id: &UploadId) -> Result<Arc<Session>, StoreError> {
        self.lock().get(id).cloned().ok_or(StoreError::UploadUnknown)
    }

    fn insert(&self, session: &Arc<Session>, uploads_max: usize) -> Result<(), StoreError> {
        let mut sessions = self.lock();
        if sessions.len() >= uploads_max {
            return Err(StoreError::TooManyUploads);
        }
        sessions.insert(session.live_status.id().clone(), session.clone());
        Ok(())
    }

    fn remove(&self, id: &UploadId) {
        self.lock().remove(id);
    }
}

#[async_trait]
impl BlobStore for FilesystemStore {
    async fn open(&self, digest: &Digest) -> Result<Option<Blob>, StoreError> {
        match self.files.opened(digest) {
            Some(file) => Ok(Some(Blob::new(file.size, Arc::new(Reader::new(self.files.clone(), file))))),
            None => self.packing.open(digest).await,
        }
    }

    async fn size(&self, digest: &Digest) -> Result<Option<u64>, StoreError> {
        let path = self.context.layout.blob(digest);
        if let Some(size) = self.context.disk().cached_size(&path) {
            return Ok(Some(size));
        }
        let disk = self.context.runtime.disk.clone();
        let packing = self.packing.clone();
        let digest = digest.clone();
        let look = move || match disk.stat(&path) {
            Ok(stat) => Ok(Some(stat.size)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(match packing.form(&digest)? {
                Form::Whole { size, .. } | Form::Packed { size, .. } => Some(size),
                Form::Absent => None,
            }),
            Err(error) => Err(error.into()),
        };
        self.context.runtime.blocking("look for a blob", look).await?
    }

    fn is_open(&self, digest: &Digest) -> bool {
        self.files.is_open(digest)
    }

    fn is_on_disk(&self) -> bool {
        true
    }

    fn packing(&self) -> Option<Arc<dyn Packing>> {
        Some(Arc::new(self.packing.clone()))
    }

    async fn chain_list(&self, digest: &Digest) -> Result<Option<ChainList>, StoreError> {
        let packing = self.packing.clone();
        let digest = digest.clone();
        self.context.runtime.blocking("read a chain list", move || packing.chain_list(&digest)).await?
    }

    async fn begin(&self, upload: NewUpload) -> Result<UploadId, StoreError> {
        self.context.with_room(0, || self.begin_upload(upload.clone())).await
    }

    async fn upload(&self, id: &UploadId) -> Result<UploadStatus, StoreError> {
        let session = self.sessions.get(id)?;
        if !session.live_status.is_checked() {
            // The upload is from an earlier run. An empty job loads it and checks its data, which corrects the offset.
            self.with_work("look at an upload", &session, |_, _, _| Ok(())).await?;
        }
        Ok(session.live_status.status())
    }

    async fn uploads(&self) -> Result<Vec<UploadStatus>, StoreError> {
        Ok(self.sessions.lock().values().map(|session| session.live_status.status()).collect())
    }

    async fn append(&self, id: &UploadId, at: Option<u64>) -> Result<Box<dyn UploadWriter>, StoreError> {
        let session = self.sessions.get(id)?;
        let generation = session.live_status.fence();
        // Appending undoes a seal. An upload from an earlier run must be checked first, which needs a blocking thread.
        if session.live_status.is_checked() {
            let mut stage = session.lock().await;
            session.work(&self.context, &mut stage)?.unseal();
        } else {
            let unseal = |_: &Context, _: &LiveStatus, work: &mut Work| {
                work.unseal();
                Ok(())
            };
            self.with_work("look at an upload", &session, unseal).await?;
        }
        let held = session.live_status.offset();
        if at.is_some_and(|at| at != held) {
            return Err(StoreError::OffsetMismatch { held });
        }
        Ok(Box::new(FilesystemWriter::new(self.context.clone(), session, generation)))
    }

    async fn read_upload(&self, id: &UploadId, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        let session = self.sessions.get(id)?;
        let held = session.live_status.offset().saturating_sub(offset);
        let length = usize::try_from(held).unwrap_or(usize::MAX).min(max).min(READ_BYTES_MAX);
        if length == 0 {
            return Err(StoreError::UploadUnknown);
        }
        let disk = self.context.runtime.disk.clone();
        let path = self.context.layout.data(id);
        let read = move || -> Result<Bytes, StoreError> {
            let file = match disk.open(&path, OpenMode::Read) {
                // The upload was published meanwhile.
                Err(error) if error.kind() == ErrorKind::NotFound => return Err(StoreError::UploadUnknown),
                file => file?,
            };
            let mut bytes = vec![0; length];
            read_exact_at(&*file, &mut bytes, offset)?;
            Ok(bytes.into())
        };
        self.context.runtime.blocking("read an upload", read).await?
    }

    async fn open_upload(&self, id: &UploadId) -> Result<Option<Arc<dyn BlobRead>>, StoreError> {
        // Fail if the upload is unknown.
        self.sessions.get(id)?;
        let runtime = self.context.runtime.clone();
        let disk = runtime.disk.clone();
        let path = self.context.layout.data(id);
        let file = runtime.blocking("open an upload", move || disk.open(&path, OpenMode::Read)).await??;
        Ok(Some(Arc::new(UploadReader { runtime, file })))
    }

    async fn upload_digest(&self, id: &UploadId, algorithm: Algorithm) -> Result<Option<Digest>, StoreError> {
        let read = move |_: &Context, _: &LiveStatus, work: &mut Work| Ok(work.progress.digest(algorithm));
        self.with_work("read the digest of an upload", &self.sessions.get(id)?, read).await
    }

    async fn partial_chain_list(&self, id: &UploadId, size: u64) -> Result<Option<ChainList>, StoreError> {
        let session = self.sessions.get(id)?;
        self.with_work("read the states of an upload", &session, move |_, _, work| {
            Ok(work.progress.partial_chain(size))
        })
        .await
    }

    async fn seal(&self, id: &UploadId, digest: &Digest) -> Result<u64, StoreError> {
        let session = self.sessions.get(id)?;
        session.live_status.fence();
        let digest = digest.clone();
        let seal = move |context: &Context, live_status: &LiveStatus, work: &mut Work| {
            work.seal(context, live_status, &digest)
        };
        self.with_work("seal an upload", &session, seal).await
    }

    async fn publish(&self, id: &UploadId, digest: &Digest) -> Result<(), StoreError> {
        let session = self.sessions.get(id)?;
        let digest_lock = self.files.lock(digest).await;
        let mut stage = session.lock().await;
        let files = self.files.clone();
        let shards = self.shards.clone();
        let sessions = self.sessions.clone();
        let digest = digest.clone();
        let job = move || {
            let _digest_lock = digest_lock;
            let published = publish::publish(&files, &shards, &session, &mut stage, &digest);
            if matches!(*stage, Stage::Gone) {
                sessions.remove(session.live_status.id());
            }
            published
        };
        self.context.runtime.blocking("publish a blob", job).await?
    }

    async fn store(&self, digest: &Digest, bytes: Bytes) -> Result<(), StoreError> {
        self.context.with_room(bytes.len() as u64, || self.store_bytes(digest, bytes.clone())).await
    }

    async fn take_over(&self, digest: &Digest) -> Result<Option<u64>, StoreError> {
        self.take_over_file(digest).await
    }

    fn takes_verified(&self, size: u64) -> bool {
        size <= self.context.settings.upload_bytes_max
    }

    async fn take_verified(&self, digest: &Digest, file: VerifiedFile) -> Result<bool, StoreError> {
        self.take_verified_file(digest, file).await
    }

    async fn scrub(&self, digest: &Digest, rate: u64) -> Result<Option<u64>, StoreError> {
        self.read_again(digest, rate).await
    }

    async fn delete(&self, digests: &[Digest]) -> Result<u64, StoreError> {
        self.delete_durably(digests).await
    }

    async fn cancel(&self, id: &UploadId) -> Result<(), StoreError> {
        let session = self.sessions.get(id)?;
        session.live_status.fence();
        let mut stage = session.lock().await;
        let context = self.context.clone();
        let sessions = self.sessions.clone();
        let job = move || {
            if matches!(*stage, Stage::Gone) {
                return Err(StoreError::UploadUnknown);
            }
            remove_files(&context, &session.live_status)?;
            *stage = Stage::Gone;
            sessions.remove(session.live_status.id());
            Ok(())
        };
        self.context.runtime.blocking("cancel an upload", job).await?
    }
}
