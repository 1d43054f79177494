//! Deletes expired uploads.

use std::sync::Weak;
use std::time::Duration;

use dockless_runtime::{ProblemKind, Runtime, Shutdown};
use dockless_store::StoreError;

use crate::error::Error;
use crate::quota::Quotas;
use crate::statistics::UploadStep;
use crate::storage::{LocalStorage, interrupted};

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
pub(crate) async fn run(
    local: Weak<LocalStorage>,
    quotas: Weak<Quotas>,
    runtime: Runtime,
    stopping: Shutdown,
) {
    let reporter = runtime.reporter();
    while !stopping.is_requested() {
        let Some((local, quotas)) = local.upgrade().zip(quotas.upgrade()) else { return };
        let interval = (local.settings.upload_expires_after / 4).clamp(INTERVAL_MIN, INTERVAL_MAX);
        let swept = sweep_uploads(&local, &quotas).await;
        reporter.record(&FAILED, &swept);
        if let Ok(dropped @ 1..) = swept {
            tracing::info!(dropped, "deleted expired uploads");
        }
        drop((local, quotas));
        let pause = runtime.clock.sleep(interval);
        futures_util::future::select(pause, std::pin::pin!(stopping.requested())).await;
    }
}

/// Deletes the expired uploads; returns their number.
async fn sweep_uploads(local: &LocalStorage, quotas: &Quotas) -> Result<usize, Error> {
    let expires_after = u64::try_from(local.settings.upload_expires_after.as_millis()).unwrap_or(u64::MAX);
    let now = local.runtime.clock.unix_ms();
    let mut dropped = 0;
    let mut failed = None;
    let counted = quotas.uploads();
    let uploads = local.blobs.uploads().await?;
    // Release the quota of uploads that ended unexpectedly, for example because the disk failed.
    for id in counted.iter().filter(|id| uploads.iter().all(|upload| upload.id != **id)) {
        quotas.release(id);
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
    // Report a failure only now, so that one failing upload does not prevent the deletion of the others.
    match failed {
        Some(error) => Err(error.into()),
        None => Ok(dropped),
    }
}
