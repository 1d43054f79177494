//! The in-memory state of one upload: its status and its files. Blocking jobs work on the files, one job at a time.

use std::sync::Arc;

use tokio::sync::{Mutex, OwnedMutexGuard};

use super::live_status::LiveStatus;
use super::restore;
use super::state_file::{SLOTS, SlotContents};
use super::work::Work;
use crate::error::StoreError;
use crate::filesystem::context::Context;
use crate::upload::UploadStatus;

pub(crate) struct Session {
    pub(crate) live_status: LiveStatus,
    /// A tokio mutex, because its guard moves into the blocking job, and the next job waits without blocking a thread.
    stage: Arc<Mutex<Stage>>,
}

pub(crate) enum Stage {
    /// The upload was found on the disk at startup, and its data has not been checked yet. Holds the progress records
    /// from the upload's state file.
    Dormant(Box<[Option<SlotContents>; SLOTS]>),
    /// The upload is in use. `Work` has the operations on its files.
    Live(Box<Work>),
    /// The upload has become a blob, or was cancelled.
    Gone,
}

impl Session {
    /// A new upload.
    pub(crate) fn live(status: UploadStatus, work: Work) -> Self {
        let stage = Arc::new(Mutex::new(Stage::Live(Box::new(work))));
        // `true` marks the data as checked, because a new upload has none.
        Self { live_status: LiveStatus::new(status, true), stage }
    }

    /// An upload that was found on the disk at startup.
    pub(crate) fn dormant(status: UploadStatus, slots: [Option<SlotContents>; SLOTS]) -> Self {
        let stage = Arc::new(Mutex::new(Stage::Dormant(Box::new(slots))));
        Self { live_status: LiveStatus::new(status, false), stage }
    }

    /// Locks the upload, after the current job has ended.
    pub(crate) async fn lock(&self) -> OwnedMutexGuard<Stage> {
        self.stage.clone().lock_owned().await
    }

    /// Returns the files of this upload. The data of a dormant upload is checked first. Blocks.
    pub(crate) fn work<'a>(
        &self,
        context: &Context,
        stage: &'a mut Stage,
    ) -> Result<&'a mut Work, StoreError> {
        if let Stage::Dormant(slots) = stage {
            let restored = restore::restore(context, &self.live_status, slots)?;
            self.live_status.set_checked(restored.as_ref().map_or(0, Work::offset));
            *stage = restored.map_or(Stage::Gone, |work| Stage::Live(Box::new(work)));
        }
        match stage {
            Stage::Live(work) => work.check().map(|()| work.as_mut()),
            Stage::Dormant(_) | Stage::Gone => Err(StoreError::UploadUnknown),
        }
    }
}
