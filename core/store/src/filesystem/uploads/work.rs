//! Operations on the files of an upload. All of them block.
//!
//! An upload has a data file and a state file. The state file stores *records* of the upload's progress, and the
//! intermediate SHA-256 state at every *border*, which is a multiple of 256 KiB. A complete upload is *sealed* (its
//! digest is verified and its data is synced) and then *published* (its data file becomes a blob).

use std::io::{self, ErrorKind, IoSlice};
use std::sync::Arc;

use bytes::Bytes;
use dockless_oci::digest::{Algorithm, Digest, Hasher};
use dockless_runtime::disk::{remove_tree, write_all_vectored_at};
use dockless_runtime::{DiskFile, OpenMode, SideJob};

use super::early_sync::EarlySync;
use super::live_status::LiveStatus;
use super::marks::Marks;
use super::state_file::{self, SlotContents};
use crate::chain::{ChainList, STATE_BYTES};
use crate::error::StoreError;
use crate::filesystem::context::Context;
use crate::filesystem::reading::each_chunk;
use crate::progress::RunningHashes;
use crate::upload::{NextUse, UploadId};

/// The maximum number of bytes that one blocking job writes and hashes. This takes only a few milliseconds, so a writer
/// soon notices when another request has taken over the upload.
pub(crate) const WRITE_BYTES: usize = 1 << 20;

/// Fewer bytes are hashed after they were written, because a second thread would cost more than it saves.
const SIDE_JOB_BYTES_MIN: u64 = 512 << 10;

/// Whether a record of an upload's progress survives a power failure.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Durability {
    /// The data was synced before, and the record is synced too.
    Synced,
    Unsynced,
}

/// The files of an upload and the hashes of its data.
pub(crate) struct Work {
    pub(crate) progress: RunningHashes,
    /// What has been written to the state file and synced so far.
    pub(crate) marks: Marks,
    /// Hash states that are not in the state file yet.
    pub(crate) unsaved_states: Vec<[u8; STATE_BYTES]>,
    /// Open while a request writes, so that idle uploads use no file descriptor.
    data: Option<Arc<dyn DiskFile>>,
    early_sync: EarlySync,
    /// The verified digest, while the upload is sealed.
    sealed: Option<Digest>,
    /// See [`NewUpload::resumable`](crate::NewUpload::resumable).
    pub(crate) resumable: bool,
    /// The error that made this upload unusable.
    failed: Option<StoreError>,
}

impl Work {
    pub(crate) fn new(progress: RunningHashes, marks: Marks, unsaved_states: Vec<[u8; STATE_BYTES]>) -> Self {
        let early_sync = EarlySync::default();
        Self {
            progress,
            marks,
            unsaved_states,
            data: None,
            early_sync,
            sealed: None,
            resumable: true,
            failed: None,
        }
    }

    /// Bytes received so far.
    pub(crate) fn offset(&self) -> u64 {
        self.progress.length()
    }

    /// # Errors
    /// The error that made this upload unusable.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        self.failed.clone().map_or(Ok(()), Err)
    }

    pub(crate) fn is_sealed_as(&self, digest: &Digest) -> bool {
        self.sealed.as_ref() == Some(digest)
    }

    /// The chain list of the data that was sealed as `digest`: the intermediate SHA-256 states with which each piece of
    /// the blob can be verified. Digests of other algorithms have no such list.
    pub(crate) fn chain(&self, digest: &Digest) -> Option<ChainList> {
        if digest.algorithm() == Algorithm::Sha256 { self.progress.chain() } else { None }
    }

    /// Forgets the verified digest. Called before more bytes are written, because they change the digest.
    pub(crate) fn unseal(&mut self) {
        self.sealed = None;
    }

    /// Creates the files of a new upload, without syncing them.
    pub(crate) fn begin(&mut self, context: &Context, live_status: &LiveStatus) -> Result<(), StoreError> {
        let disk = context.disk();
        disk.create_dir_all(&context.layout.upload(live_status.id()))?;
        disk.open(&context.layout.state(live_status.id()), OpenMode::CreateNewPrivate)?;
        self.record(context, live_status, Durability::Unsynced, None)
    }

    /// Writes and hashes bytes. `is_last` says that the writer is closed after them.
    pub(crate) fn append(
        &mut self,
        context: &Context,
        live_status: &LiveStatus,
        bytes: &[Bytes],
        next_use: NextUse,
        is_last: bool,
    ) -> Result<(), StoreError> {
        let appended = self
            .write(context, live_status, bytes, next_use)
            .and_then(|()| self.record_if_due(context, live_status, is_last));
        if is_last || appended.is_err() {
            self.data = None;
        }
        appended
    }

    fn write(
        &mut self,
        context: &Context,
        live_status: &LiveStatus,
        bytes: &[Bytes],
        next_use: NextUse,
    ) -> Result<(), StoreError> {
        if bytes.is_empty() {
            return Ok(());
        }
        let length: u64 = bytes.iter().map(|bytes| bytes.len() as u64).sum();
        let data = self.data(context, live_status)?;
        let offset = self.offset();
        let write = write_job(context, data.clone(), bytes.to_vec(), offset, next_use);
        let (written, hashed) = if length < SIDE_JOB_BYTES_MIN {
            (write(), self.progress.hash_ahead(bytes))
        } else {
            let writing = SideJob::start(&context.runtime, "write an upload", write);
            let hashed = self.progress.hash_ahead(bytes);
            (writing.join().unwrap_or_else(|lost| Err(io::Error::other(lost))), hashed)
        };
        written.map_err(|error| self.write_failed(context, live_status, error))?;
        if next_use != NextUse::Discarded {
            let synced = self.early_sync.wrote(context, live_status.id(), &data, length);
            synced.map_err(|error| self.fail(context, live_status, error))?;
        }
        // Accepted only after everything was written, so that a failed write does not change the state of the upload.
        self.unsaved_states.extend(self.progress.accept(hashed));
        assert_eq!(self.offset(), offset + length, "what was hashed is what was written");
        live_status.touch(offset + length, context.runtime.clock.unix_ms());
        Ok(())
    }

    /// Records the progress of the upload if that is due.
    fn record_if_due(
        &mut self,
        context: &Context,
        live_status: &LiveStatus,
        is_last: bool,
    ) -> Result<(), StoreError> {
        let unsynced_bytes = self.offset() - self.marks.synced_offset;
        let unrecorded_bytes = self.offset() - self.marks.recorded_offset;
        let is_sync_due =
            self.resumable && unsynced_bytes + WRITE_BYTES as u64 > context.pace.durable_every_bytes;
        let is_record_due = unrecorded_bytes >= context.pace.record_every_bytes;
        let ends_unrecorded = is_last && unrecorded_bytes > 0;
        if is_sync_due {
            let data = self.data(context, live_status)?;
            self.sync(context, live_status, &*data)?;
            self.record(context, live_status, Durability::Synced, None)
        } else if is_record_due || ends_unrecorded {
            self.record(context, live_status, Durability::Unsynced, None)
        } else {
            Ok(())
        }
    }

    /// Compares the digest, syncs the data and returns its size.
    pub(crate) fn seal(
        &mut self,
        context: &Context,
        live_status: &LiveStatus,
        digest: &Digest,
    ) -> Result<u64, StoreError> {
        self.sealed = None;
        let data = self.data(context, live_status)?;
        self.data = None;
        let offset = self.offset();
        let size = data.stat()?.size;
        if size < offset {
            let error =
                io::Error::other(format!("the data of an upload has {size} bytes and should have {offset}"));
            return Err(self.fail(context, live_status, error));
        }
        let computed = match self.progress.digest(digest.algorithm()) {
            Some(computed) => computed,
            None => hash_file(&*data, offset, digest.algorithm())?,
        };
        if computed != *digest {
            return Err(StoreError::DigestMismatch { computed });
        }
        if size > offset {
            // Removes the remains of a failed write.
            data.set_len(offset)?;
        }
        self.sync(context, live_status, &*data)?;
        if self.marks.synced_slot.is_some() {
            // Record the digest, because an earlier synced record could revive this upload after a power failure, even
            // if the upload was published. The data file could then also be the file of the blob. The digest lets the
            // recovery at startup detect this case.
            self.record(context, live_status, Durability::Synced, Some(digest))?;
        }
        self.sealed = Some(computed);
        Ok(offset)
    }

    /// The data file, which is created if it does not exist.
    fn data(&mut self, context: &Context, live_status: &LiveStatus) -> Result<Arc<dyn DiskFile>, StoreError> {
        if let Some(data) = &self.data {
            return Ok(data.clone());
        }
        let path = context.layout.data(live_status.id());
        let data = match context.disk().open(&path, OpenMode::ReadWrite) {
            Err(error) if error.kind() == ErrorKind::NotFound && self.offset() == 0 => {
                context.disk().open(&path, OpenMode::CreateNewPrivate)?
            }
            opened => opened?,
        };
        self.data = Some(data.clone());
        Ok(data)
    }

    fn sync(
        &mut self,
        context: &Context,
        live_status: &LiveStatus,
        data: &dyn DiskFile,
    ) -> Result<(), StoreError> {
        let synced = self.early_sync.finish().and_then(|()| data.sync_data());
        synced.map_err(|error| self.fail(context, live_status, error))
    }

    /// Records the progress of the upload in its state file.
    fn record(
        &mut self,
        context: &Context,
        live_status: &LiveStatus,
        durability: Durability,
        sealed: Option<&Digest>,
    ) -> Result<(), StoreError> {
        let durable = durability == Durability::Synced;
        let disk = context.disk();
        let status = live_status.status();
        assert_eq!(status.offset, self.offset(), "the record is of what is held");
        let file = disk.open(&context.layout.state(live_status.id()), OpenMode::ReadWrite)?;
        if !self.unsaved_states.is_empty() {
            state_file::write_borders(&*file, self.marks.borders, &self.unsaved_states)?;
            self.marks.borders_crc.update(self.unsaved_states.as_flattened());
            self.marks.borders += self.unsaved_states.len() as u64;
            self.unsaved_states.clear();
        }
        let record = SlotContents {
            sequence: self.marks.sequence + 1,
            durable,
            status,
            sha256: self.progress.sha256().clone(),
            borders_crc: self.marks.borders_crc.clone().finalize(),
            sealed: sealed.cloned(),
        };
        let slot = self.marks.next_slot();
        state_file::write_slot(&*file, slot, &record)?;
        self.marks.last_slot = slot;
        self.marks.sequence = record.sequence;
        self.marks.recorded_offset = self.offset();
        if durable {
            let is_first = self.marks.synced_slot.is_none();
            let synced = sync_record(context, live_status.id(), &*file, is_first);
            synced.map_err(|error| self.fail(context, live_status, error))?;
            self.marks.synced_slot = Some(slot);
            self.marks.synced_offset = self.offset();
        }
        Ok(())
    }

    /// Handles an error from writing data. The upload can continue after a full disk, but any other error ends it.
    fn write_failed(&mut self, context: &Context, live_status: &LiveStatus, error: io::Error) -> StoreError {
        match StoreError::from(error) {
            StoreError::DiskFull => StoreError::DiskFull,
            error => self.fail_with(context, live_status, error),
        }
    }

    fn fail(&mut self, context: &Context, live_status: &LiveStatus, error: io::Error) -> StoreError {
        self.fail_with(context, live_status, error.into())
    }

    /// Marks the upload as failed and removes its files.
    ///
    /// After a failed write, the bytes on the disk are unknown, so the upload cannot continue. A restarted node must
    /// not find the upload either, because its check of the data would read the page cache instead of the disk.
    fn fail_with(&mut self, context: &Context, live_status: &LiveStatus, error: StoreError) -> StoreError {
        tracing::error!(upload = %live_status.id(), %error, "cannot write an upload to the disk; the upload is cancelled");
        self.data = None;
        self.sealed = None;
        self.failed = Some(error.clone());
        // Ignore errors here, because cancelling the upload retries the removal and reports them.
        let _ = remove_files(context, live_status);
        error
    }
}

/// The job that writes `parts` at `offset`. Bytes that clients are about to read go to the page cache.
fn write_job(
    context: &Context,
    data: Arc<dyn DiskFile>,
    parts: Vec<Bytes>,
    offset: u64,
    next_use: NextUse,
) -> impl FnOnce() -> io::Result<()> + Send + 'static {
    let direct_io = context.direct_io.clone();
    move || {
        let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
        if next_use != NextUse::Stored {
            return write_all_vectored_at(&*data, &mut slices, offset);
        }
        let mut writer = direct_io.writer(data, offset);
        writer.write_vectored(&mut slices)?;
        writer.flush()
    }
}

/// Syncs a record. For the first synced record (`is_first`), also syncs the directory entries of the state file and of
/// the upload's directory.
fn sync_record(context: &Context, id: &UploadId, file: &dyn DiskFile, is_first: bool) -> io::Result<()> {
    file.sync_data()?;
    if is_first {
        context.disk().sync_dir(&context.layout.upload(id))?;
        context.disk().sync_dir(&context.layout.uploads())?;
    }
    Ok(())
}

/// Deletes all files of an upload without syncing. If the files reappear after a power failure, the upload expires
/// later.
pub(crate) fn remove_files(context: &Context, live_status: &LiveStatus) -> io::Result<()> {
    let id = live_status.id();
    // Remove the state file first: without it the upload is never resumed.
    match context.disk().remove(&context.layout.state(id)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => remove_tree(context.disk(), &context.layout.upload(id)),
    }
}

/// Hashes the first `size` bytes of a file.
fn hash_file(file: &dyn DiskFile, size: u64, algorithm: Algorithm) -> Result<Digest, StoreError> {
    let mut hasher = Hasher::new(algorithm);
    each_chunk(file, 0, size, |bytes| {
        hasher.update(bytes);
        Ok(())
    })?;
    Ok(hasher.finish())
}
