//! The status of an upload, which can be read while a job works on it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::upload::{UploadId, UploadStatus};

/// The live status of one upload, in atomics, so that reading it needs no lock.
pub(crate) struct LiveStatus {
    /// The status when the upload was loaded; the current offset and time are in the fields below.
    begun: UploadStatus,
    /// Increases each time the current writers are fenced (locked out). A writer with an older generation is refused.
    generation: AtomicU64,
    offset: AtomicU64,
    /// When the upload was last written to, in milliseconds since 1970.
    touched_ms: AtomicU64,
    /// Whether the offset is known to be correct. An upload from before a restart must have its data checked first.
    is_checked: AtomicBool,
}

impl LiveStatus {
    pub(crate) fn new(status: UploadStatus, is_checked: bool) -> Self {
        Self {
            generation: AtomicU64::new(0),
            offset: AtomicU64::new(status.offset),
            touched_ms: AtomicU64::new(status.touched_ms),
            is_checked: AtomicBool::new(is_checked),
            begun: status,
        }
    }

    pub(crate) fn id(&self) -> &UploadId {
        &self.begun.id
    }

    pub(crate) fn status(&self) -> UploadStatus {
        UploadStatus {
            offset: self.offset(),
            touched_ms: self.touched_ms.load(Ordering::Acquire),
            ..self.begun.clone()
        }
    }

    pub(crate) fn offset(&self) -> u64 {
        self.offset.load(Ordering::Acquire)
    }

    /// Notes that the upload has `offset` bytes now.
    pub(crate) fn touch(&self, offset: u64, now_ms: u64) {
        self.offset.store(offset, Ordering::Release);
        self.touched_ms.store(now_ms, Ordering::Release);
    }

    pub(crate) fn is_checked(&self) -> bool {
        self.is_checked.load(Ordering::Acquire)
    }

    /// Notes that the data was checked, and `offset` bytes are correct.
    pub(crate) fn set_checked(&self, offset: u64) {
        self.offset.store(offset, Ordering::Release);
        self.is_checked.store(true, Ordering::Release);
    }

    /// Fences all previous writers, and returns the generation of the next writer.
    pub(crate) fn fence(&self) -> u64 {
        self.generation.fetch_add(1, Ordering::AcqRel) + 1
    }

    pub(crate) fn is_fenced(&self, generation: u64) -> bool {
        self.generation.load(Ordering::Acquire) != generation
    }
}
