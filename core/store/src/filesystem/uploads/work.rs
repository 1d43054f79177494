//! Operations on the files of an upload. All of them block.

use std::io::{self, ErrorKind, IoSlice};
use std::sync::Arc;

use bytes::Bytes;
use dockless_oci::digest::{Algorithm, Digest, Hasher};
use dockless_runtime::disk::{remove_tree, write_all_vectored_at};
use dockless_runtime::{DiskFile, OpenMode};

use super::marks::Marks;
use super::standing::Standing;
use super::state_file::{self, SlotContents};
use crate::chain::{ChainList, STATE_BYTES};
use crate::error::StoreError;
use crate::filesystem::context::Context;
use crate::filesystem::reading::each_chunk;
use crate::progress::RunningHashes;
use crate::upload::UploadId;

/// The maximum number of bytes that one job writes and hashes: a few milliseconds of work, so that a takeover of the
/// upload is noticed soon.
pub(crate) const WRITE_BYTES: usize = 1 << 20;

/// The files of an upload and the hashes of its data.
pub(crate) struct Work {
    pub(crate) progress: RunningHashes,
    pub(crate) marks: Marks,
    /// Hash states that are not in the state file yet.
    pub(crate) fresh: Vec<[u8; STATE_BYTES]>,
    /// Open while a request writes, so that idle uploads use no file descriptor.
    data: Option<Arc<dyn DiskFile>>,
    sealed: Option<Digest>,
    /// See [`NewUpload::resumable`](crate::NewUpload::resumable).
    pub(crate) resumable: bool,
    /// The error that made this upload unusable.
    failed: Option<StoreError>,
}

impl Work {
    pub(crate) fn new(progress: RunningHashes, marks: Marks, fresh: Vec<[u8; STATE_BYTES]>) -> Self {
        Self { progress, marks, fresh, data: None, sealed: None, resumable: true, failed: None }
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

    /// The chain list of the data that was sealed as `digest`.
    pub(crate) fn chain(&self, digest: &Digest) -> Option<ChainList> {
        if digest.algorithm() == Algorithm::Sha256 { self.progress.chain() } else { None }
    }

    /// Called before more bytes are written: the sealed data is no longer complete.
    pub(crate) fn unseal(&mut self) {
        self.sealed = None;
    }

    /// Creates the files of a new upload, without syncing them.
    pub(crate) fn begin(&mut self, context: &Context, standing: &Standing) -> Result<(), StoreError> {
        let disk = context.disk();
        disk.create_dir_all(&context.layout.upload(standing.id()))?;
        disk.open(&context.layout.state(standing.id()), OpenMode::CreateNewPrivate)?;
        self.record(context, standing, false, None)
    }

    /// Writes and hashes bytes. `last` says that the writer is closed after them.
    pub(crate) fn take(
        &mut self,
        context: &Context,
        standing: &Standing,
        bytes: &[Bytes],
        last: bool,
    ) -> Result<(), StoreError> {
        let taken = self.write(context, standing, bytes).and_then(|()| self.mark(context, standing, last));
        if last || taken.is_err() {
            self.data = None;
        }
        taken
    }

    fn write(&mut self, context: &Context, standing: &Standing, bytes: &[Bytes]) -> Result<(), StoreError> {
        if bytes.is_empty() {
            return Ok(());
        }
        let length: u64 = bytes.iter().map(|bytes| bytes.len() as u64).sum();
        let data = self.data(context, standing)?;
        let offset = self.offset();
        let mut pieces: Vec<IoSlice<'_>> = bytes.iter().map(|bytes| IoSlice::new(bytes)).collect();
        write_all_vectored_at(&*data, &mut pieces, offset)
            .map_err(|error| self.write_failed(context, standing, error))?;
        // Hashed only after everything was written, so that a failed write does not change the state of the upload.
        let Self { progress, fresh, .. } = self;
        bytes.iter().for_each(|bytes| progress.update(bytes, |state| fresh.push(state)));
        assert_eq!(progress.length(), offset + length, "what was hashed is what was written");
        standing.touch(offset + length, context.runtime.clock.unix_ms());
        Ok(())
    }

    /// Records the progress of the upload if that is due.
    fn mark(&mut self, context: &Context, standing: &Standing, last: bool) -> Result<(), StoreError> {
        let since = |mark| self.offset() - mark;
        let unsynced_bytes = since(self.marks.synced_offset);
        let unrecorded_bytes = since(self.marks.recorded_offset);
        if self.resumable && unsynced_bytes + WRITE_BYTES as u64 > context.pace.durable_every_bytes {
            let data = self.data(context, standing)?;
            self.sync(context, standing, &*data)?;
            self.record(context, standing, true, None)
        } else if unrecorded_bytes >= context.pace.record_every_bytes || (last && unrecorded_bytes > 0) {
            self.record(context, standing, false, None)
        } else {
            Ok(())
        }
    }

    /// Compares the digest, syncs the data and returns its size.
    pub(crate) fn seal(
        &mut self,
        context: &Context,
        standing: &Standing,
        digest: &Digest,
    ) -> Result<u64, StoreError> {
        self.sealed = None;
        let data = self.data(context, standing)?;
        self.data = None;
        let offset = self.offset();
        let size = data.stat()?.size;
        if size < offset {
            let error =
                io::Error::other(format!("the data of an upload has {size} bytes and should have {offset}"));
            return Err(self.fail(context, standing, error));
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
        self.sync(context, standing, &*data)?;
        if self.marks.synced_slot.is_some() {
            // After a power failure, a record that revives this upload may still exist although the upload was
            // published, with the data under both names. The digest in the record tells `restore` to check for that.
            self.record(context, standing, true, Some(digest))?;
        }
        self.sealed = Some(computed);
        Ok(offset)
    }

    /// The data file, which is created if it does not exist.
    fn data(&mut self, context: &Context, standing: &Standing) -> Result<Arc<dyn DiskFile>, StoreError> {
        if let Some(data) = &self.data {
            return Ok(data.clone());
        }
        let path = context.layout.data(standing.id());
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
        standing: &Standing,
        data: &dyn DiskFile,
    ) -> Result<(), StoreError> {
        data.sync_data().map_err(|error| self.fail(context, standing, error))
    }

    /// Records the progress of the upload. With `durable`, the data was synced before, and the record is synced too.
    fn record(
        &mut self,
        context: &Context,
        standing: &Standing,
        durable: bool,
        sealed: Option<&Digest>,
    ) -> Result<(), StoreError> {
        let disk = context.disk();
        let status = standing.status();
        assert_eq!(status.offset, self.offset(), "the record is of what is held");
        let file = disk.open(&context.layout.state(standing.id()), OpenMode::ReadWrite)?;
        if !self.fresh.is_empty() {
            state_file::write_borders(&*file, self.marks.borders, &self.fresh)?;
            self.marks.borders_crc.update(self.fresh.as_flattened());
            self.marks.borders += self.fresh.len() as u64;
            self.fresh.clear();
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
            let first = self.marks.synced_slot.is_none();
            let synced = sync_record(context, standing.id(), &*file, first);
            synced.map_err(|error| self.fail(context, standing, error))?;
            self.marks.synced_slot = Some(slot);
            self.marks.synced_offset = self.offset();
        }
        Ok(())
    }

    fn write_failed(&mut self, context: &Context, standing: &Standing, error: io::Error) -> StoreError {
        match StoreError::from(error) {
            StoreError::DiskFull => StoreError::DiskFull,
            error => self.fail_with(context, standing, error),
        }
    }

    fn fail(&mut self, context: &Context, standing: &Standing, error: io::Error) -> StoreError {
        self.fail_with(context, standing, error.into())
    }

    /// Marks the upload as failed and removes its files. After a failed write, its bytes on the disk are unknown. It
    /// cannot be continued, and a restarted node must not find it, because the node would read the page cache instead
    /// of the disk.
    fn fail_with(&mut self, context: &Context, standing: &Standing, error: StoreError) -> StoreError {
        tracing::error!(upload = %standing.id(), %error, "cannot write an upload to the disk; the upload is cancelled");
        self.data = None;
        self.sealed = None;
        self.failed = Some(error.clone());
        // Cleaning up is optional here; cancelling the upload tries it again and reports errors.
        let _ = remove_files(context, standing);
        error
    }
}

/// Syncs a record. For the `first` record, also syncs the names of the state file and its directory.
fn sync_record(context: &Context, id: &UploadId, file: &dyn DiskFile, first: bool) -> io::Result<()> {
    file.sync_data()?;
    if first {
        context.disk().sync_dir(&context.layout.upload(id))?;
        context.disk().sync_dir(&context.layout.uploads())?;
    }
    Ok(())
}

/// Deletes all files of an upload without syncing. If they return after a power failure, they expire again.
pub(crate) fn remove_files(context: &Context, standing: &Standing) -> io::Result<()> {
    let id = standing.id();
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
