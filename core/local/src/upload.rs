//! Receives the blobs that clients upload, and checks permissions and quotas.
//!
//! The number of open uploads is limited. Each upload takes a *slot*, and each client may use only a share of the
//! slots. To *link* a blob is to record in the ledger (the metadata database) that a repository has it.

use std::sync::Arc;

use bytes::Bytes;
use dockless_access::{Action, Caller};
use dockless_meta::command::Command;
use dockless_oci::digest::Algorithm;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::BoxFuture;
use dockless_runtime::pool::Lease;
use dockless_store::{NewUpload, StoreError, UploadId, UploadStatus, UploadWriter};

use crate::error::Error;
use crate::gc::GarbageCollector;
use crate::quota::Quotas;
use crate::statistics::{Content, UploadStep};
use crate::storage::LocalStorage;
use crate::storage::open_uploads::TrackedWriter;

/// The maximum size of a blob that [`Uploads::store_blob`] stores without an upload. Writing this many bytes takes less
/// time than syncing them.
pub const SMALL_BYTES_MAX: usize = 64 << 10;

/// The maximum number of abandoned uploads that one request cancels to free a slot.
const CANCELLED_MAX: usize = 16;

/// Receives blobs from clients.
pub struct Uploads {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) gc: Arc<GarbageCollector>,
    pub(crate) quotas: Arc<Quotas>,
}

impl Uploads {
    /// Begins an upload. `hint` is the digest algorithm, if the client stated it.
    pub fn begin_upload<'a>(
        &'a self,
        caller: &'a Caller,
        repository: &'a RepositoryName,
        hint: Option<Algorithm>,
    ) -> BoxFuture<'a, Result<UploadStatus, Error>> {
        Box::pin(async move {
            self.local.writable()?;
            self.require_push(caller, repository)?;
            self.quotas.check_new_upload(repository).await?;
            let upload = NewUpload {
                repository: repository.clone(),
                subject: caller.subject().to_owned(),
                hint,
                resumable: true,
            };
            let _slot = self.take_slot(caller).await?;
            let id = self.local.blobs.begin(upload).await?;
            self.local.open_uploads.note_begun(&id, caller.consumer());
            self.local.statistics.upload(UploadStep::Begun);
            Ok(self.local.blobs.upload(&id).await?)
        })
    }

    /// Takes a slot for an upload within the caller's share. If none is free, cancels abandoned uploads: the caller's
    /// own if there are any, or else those of other clients.
    async fn take_slot(&self, caller: &Caller) -> Result<Lease, Error> {
        let open = &self.local.open_uploads;
        let consumer = caller.consumer();
        let mut has_discarded = false;
        loop {
            let mut own_uploads = self.local.blobs.uploads().await?;
            let in_use = open.keep_own(&mut own_uploads, caller);
            if let Some(slot) = open.pool.take_beside(in_use, &consumer, 1) {
                return Ok(slot);
            }
            let mut abandoned = open.abandoned(own_uploads);
            // Cancel the uploads of others only if the caller could use the freed slot within its share.
            if abandoned.is_empty() && !open.pool.exceeds_any_share(in_use.own + 1) {
                abandoned = open.abandoned(self.local.blobs.uploads().await?);
            }
            if abandoned.is_empty() || has_discarded {
                return Err(open.pool.refuse(&consumer).into());
            }
            has_discarded = true;
            abandoned.truncate(CANCELLED_MAX);
            self.discard(&abandoned).await?;
        }
    }

    /// The unfinished uploads of all clients. For the operator.
    pub async fn unfinished(&self) -> Result<Vec<UploadStatus>, Error> {
        let mut uploads = self.local.blobs.uploads().await?;
        uploads.retain(|upload| self.local.open_uploads.is_of_client(upload));
        Ok(uploads)
    }

    /// Cancels uploads, whoever began them. For the operator.
    pub async fn discard(&self, uploads: &[UploadStatus]) -> Result<(), Error> {
        for upload in uploads {
            self.quotas.discard(&upload.id).await?;
        }
        Ok(())
    }

    /// The state of an upload. Uploads of other users or repositories count as unknown.
    ///
    /// Fails with [`Error::Denied`] if the token
    /// has expired and is no longer valid for this upload.
    pub fn upload<'a>(
        &'a self,
        caller: &'a Caller,
        repository: &'a RepositoryName,
        id: &'a UploadId,
    ) -> BoxFuture<'a, Result<UploadStatus, Error>> {
        Box::pin(async move {
            let unknown = || {
                if caller.is_expired() {
                    Error::Denied("the token has expired: ask for a new one".to_owned())
                } else {
                    Error::BlobUploadUnknown
                }
            };
            match self.local.blobs.upload(id).await {
                Ok(status)
                    if status.repository == *repository
                        && caller.may_continue(repository, &status.subject, status.begun_ms) =>
                {
                    Ok(status)
                }
                Ok(_) | Err(StoreError::UploadUnknown) => Err(unknown()),
                Err(error) => Err(error.into()),
            }
        })
    }

    /// Returns a writer that continues an upload at offset `at`. Older writers of the upload fail from now on.
    ///
    /// Fails with [`Error::RangeInvalid`] and the right offset if `at` is wrong.
    pub fn append<'a>(
        &'a self,
        caller: &'a Caller,
        repository: &'a RepositoryName,
        id: &'a UploadId,
        at: Option<u64>,
    ) -> BoxFuture<'a, Result<Box<dyn UploadWriter>, Error>> {
        Box::pin(async move {
            self.local.writable()?;
            self.upload(caller, repository, id).await?;
            let request = self.local.open_uploads.begin_request(id);
            match self.local.blobs.append(id, at).await {
                Ok(writer) => {
                    let writer = Box::new(TrackedWriter { writer, _request: request });
                    let upload = self.local.blobs.upload(id).await?;
                    self.quotas.limited(&upload, writer).await
                }
                Err(StoreError::OffsetMismatch { held }) => {
                    let status = self.local.blobs.upload(id).await?;
                    Err(Error::RangeInvalid { status: UploadStatus { offset: held, ..status } })
                }
                Err(error) => Err(error.into()),
            }
        })
    }

    /// Turns an upload into a blob of its repository; returns the size. Everything is durable afterwards. Several
    /// uploads of one digest can finish at the same time.
    ///
    /// The ledger records the digest before the file gets its final name, so that a crash leaves no unknown file. The
    /// bytes are synced meanwhile.
    ///
    /// Fails with [`Error::DigestInvalid`] if the bytes have another digest; the upload is then deleted.
    pub fn finish<'a>(
        &'a self,
        caller: &'a Caller,
        repository: &'a RepositoryName,
        id: &'a UploadId,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move {
            self.local.writable()?;
            let upload = self.upload(caller, repository, id).await?;
            let began_ms = upload.begun_ms;
            let _request = self.local.open_uploads.begin_request(id);
            let _admission = self.local.admit(repository).await?;
            let size = match self.local.store_upload(id, digest, Some(repository)).await {
                Ok(size) => size,
                Err(error) => return Err(self.cancel_if_mismatched(id, error).await),
            };
            self.local.index_duties.build_here(digest);
            self.quotas.commit(id);
            self.gc.upload_finished(repository, began_ms)?;
            self.local.statistics.upload(UploadStep::Finished);
            self.local.statistics.push(Content::Blob);
            Ok(size)
        })
    }

    /// As [`Self::finish`], for a client that names no digest; returns the SHA-256 that the store has computed.
    pub fn finish_as_received<'a>(
        &'a self,
        caller: &'a Caller,
        repository: &'a RepositoryName,
        id: &'a UploadId,
    ) -> BoxFuture<'a, Result<Digest, Error>> {
        Box::pin(async move {
            self.upload(caller, repository, id).await?;
            let digest = self.local.blobs.upload_digest(id, Algorithm::Sha256).await?;
            let digest = digest.ok_or(StoreError::UploadUnknown)?;
            self.finish(caller, repository, id, &digest).await?;
            Ok(digest)
        })
    }

    /// Stores bytes as a blob of a repository, durably; returns their SHA-256 digest.
    pub fn store_blob<'a>(
        &'a self,
        caller: &'a Caller,
        repository: &'a RepositoryName,
        bytes: Bytes,
    ) -> BoxFuture<'a, Result<Digest, Error>> {
        Box::pin(async move {
            let digest = Digest::sha256(&bytes);
            // Under a quota, always use an upload: its bytes count at once, so concurrent pushes cannot exceed the
            // quota together.
            if bytes.len() <= SMALL_BYTES_MAX && !self.quotas.apply_to(repository) {
                self.store_small(caller, repository, &digest, bytes).await?;
                return Ok(digest);
            }
            let upload = self.begin_upload(caller, repository, None).await?;
            let mut writer = self.append(caller, repository, &upload.id, Some(0)).await?;
            writer.write(bytes).await?;
            writer.close().await?;
            self.finish(caller, repository, &upload.id, &digest).await?;
            Ok(digest)
        })
    }

    /// Stores a blob without an upload.
    async fn store_small(
        &self,
        caller: &Caller,
        repository: &RepositoryName,
        digest: &Digest,
        bytes: Bytes,
    ) -> Result<(), Error> {
        self.local.writable()?;
        self.require_push(caller, repository)?;
        let _admission = self.local.admit(repository).await?;
        let local = self.local.clone();
        let repository = repository.clone();
        let digest = digest.clone();
        let work = async move {
            let _file_lock = local.file_lock(&digest).read().await;
            local.submit(Command::ExpectBlob { digest: digest.clone() }).await??;
            let size = bytes.len() as u64;
            local.blobs.store(&digest, bytes).await?;
            local.index_duties.build_here(&digest);
            local.note_present(&digest);
            local.submit(Command::LinkBlob { repository, digest, size }).await??;
            Ok(())
        };
        self.local.detached("store a small blob", work).await?;
        self.local.statistics.upload(UploadStep::Begun);
        self.local.statistics.upload(UploadStep::Finished);
        self.local.statistics.push(Content::Blob);
        Ok(())
    }

    /// Moves a file into the blob store without copying it, and links the blob to a repository.
    ///
    /// The owner of the node must have put the file into the store's directory for handed-over files. Returns the size,
    /// or `None` if the file is not there.
    ///
    /// Fails with [`Error::DigestInvalid`] if the bytes have another digest; the file is then removed.
    pub fn take_over<'a>(
        &'a self,
        repository: &'a RepositoryName,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<Option<u64>, Error>> {
        Box::pin(async move {
            self.local.writable()?;
            let local = self.local.clone();
            let quotas = self.quotas.clone();
            let repository = repository.clone();
            let digest = digest.clone();
            let work = async move {
                let _file_lock = local.file_lock(&digest).read().await;
                local.submit(Command::ExpectBlob { digest: digest.clone() }).await??;
                let Some(size) = local.blobs.take_over(&digest).await? else { return Ok(None) };
                local.note_present(&digest);
                // If this check fails, the blob gets no link, and garbage collection removes the file again.
                quotas.check(&repository, size, size).await?;
                local.submit(Command::LinkBlob { repository: repository.clone(), digest, size }).await??;
                quotas.added(&repository, size);
                local.statistics.push(Content::Blob);
                Ok(Some(size))
            };
            self.local.detached("take over a blob", work).await
        })
    }

    /// Deletes an upload.
    pub fn cancel_upload<'a>(
        &'a self,
        caller: &'a Caller,
        repository: &'a RepositoryName,
        id: &'a UploadId,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.local.writable()?;
            self.upload(caller, repository, id).await?;
            self.local.blobs.cancel(id).await?;
            self.quotas.release(id);
            self.local.statistics.upload(UploadStep::Cancelled);
            Ok(())
        })
    }

    /// Deletes the upload if `error` says that its bytes have another digest. Returns `error`.
    async fn cancel_if_mismatched(&self, id: &UploadId, error: Error) -> Error {
        if let Error::DigestInvalid(_) = &error {
            self.local.statistics.upload(UploadStep::Mismatched);
            self.quotas.release(id);
            if let Err(cause) = self.local.blobs.cancel(id).await {
                tracing::debug!(%id, %cause, "deleting an upload with a wrong digest failed; it will expire");
            }
        }
        error
    }

    /// Fails with [`Error::Denied`] unless the caller may push to the repository.
    pub fn require_push(&self, caller: &Caller, repository: &RepositoryName) -> Result<(), Error> {
        if caller.may(repository, Action::Push) {
            return Ok(());
        }
        Err(Error::Denied(format!("{} may not push to {repository}", caller.subject())))
    }
}
