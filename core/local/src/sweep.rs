//! Deletes expired uploads.

use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::ProblemKind;
use dockless_store::StoreError;

use crate::error::Error;
use crate::quota::Quotas;
use crate::statistics::UploadStep;
use crate::storage::{LocalStorage, interrupted};
use crate::upload::Uploads;

/// The maximum time between two runs. A run is cheap, because the number of uploads is limited.
const INTERVAL_MAX: Duration = Duration::from_secs(10 * 60);

/// The minimum time between two runs.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

const FAILED: ProblemKind = ProblemKind::warning(
    "disk",
    "deleting expired uploads failed",
    "they keep their space until the next sweep",
    "check the disk of the data directory",
);

/// Deletes expired uploads at once and then at regular intervals, until the shutdown or until the registry is dropped.
pub(crate) fn start(uploads: &Arc<Uploads>) {
    let interval = (uploads.local.settings.upload_expires_after / 4).clamp(INTERVAL_MIN, INTERVAL_MAX);
    let worker = uploads.local.worker("deleting expired uploads", interval).reporting(&FAILED);
    worker.spawn(uploads, |uploads| async move { sweep_uploads(&uploads.local, &uploads.quotas).await });
}

async fn sweep_uploads(local: &LocalStorage, quotas: &Quotas) -> Result<(), Error> {
    let expires_after = u64::try_from(local.settings.upload_expires_after.as_millis()).unwrap_or(u64::MAX);
    let now = local.runtime.clock.unix_ms();
    let mut dropped = 0;
    let mut failed = None;
    let counted = quotas.uploads();
    let uploads = local.blobs.uploads().await?;
    // End the reservations of uploads that are gone, for example because the disk failed. Such an upload may also have
    // just become a blob, so its bytes count until the quota is summed up again.
    for id in counted.iter().filter(|id| uploads.iter().all(|upload| upload.id != **id)) {
        quotas.commit(id);
    }
    for upload in uploads {
        let kept_ms = match interrupted::digest_of(&upload) {
            // The node's own interrupted downloads are stored as uploads too. Keep such a download longer, unless the
            // blob has since arrived from another source.
            Some(digest) if !local.has_file(&digest).await.unwrap_or(false) => {
                interrupted::KEPT_FOR.as_millis() as u64
            }
            _ => expires_after,
        };
        if now.saturating_sub(upload.touched_ms) < kept_ms {
            continue;
        }
        match local.blobs.cancel(&upload.id).await {
            Ok(()) => {
                dropped += 1;
                quotas.release(&upload.id);
                local.statistics.upload(UploadStep::Expired);
                tracing::debug!(id = %upload.id, repository = %upload.repository, "deleting an expired upload");
            }
            // It was finished or cancelled meanwhile.
            Err(StoreError::UploadUnknown) => {}
            Err(error) => failed = Some(error),
        }
    }
    if dropped > 0 {
        tracing::info!(dropped, "deleted expired uploads");
    }
    // Report a failure only now, so that one failing upload does not prevent the deletion of the others.
    failed.map_or(Ok(()), |error| Err(error.into()))
}
