//! One upload in memory: its status, and the files that one job at a time works on.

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
    /// The upload was found on the disk at startup, and its data has not been checked yet.
    Dormant(Box<[Option<SlotContents>; SLOTS]>),
    /// In use.
    Live(Box<Work>),
    /// Published or cancelled.
    Gone,
}

impl Session {
    /// A new upload.
    pub(crate) fn live(status: UploadStatus, work: Work) -> Self {
        let stage = Arc::new(Mutex::new(Stage::Live(Box::new(work))));
        Self { live_status: LiveStatus::new(status, true), stage }
    }

    /// An upload that was found at the start.
    pub(crate) fn dormant(status: UploadStatus, slots: [Option<SlotContents>; SLOTS]) -> Self {
        let stage = Arc::new(Mutex::new(Stage::Dormant(Box::new(slots))));
        Self { live_status: LiveStatus::new(status, false), stage }
    }

    /// Locks the upload, after the current job has ended.
    pub(crate) async fn lock(&self) -> OwnedMutexGuard<Stage> {
        self.stage.clone().lock_owned().await
    }

    /// The files of this upload. Its data is checked first if that was not done yet. Blocks.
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
