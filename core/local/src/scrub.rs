//! Scrubbing: all blobs are regularly read and verified at a low rate, so that damage is found while a good copy
//! exists. The progress survives restarts.
//!
//! A *pass* reads every blob once. Blobs are on a disk or in an S3 bucket. A damaged blob is fetched again from a
//! *source*: another node or an upstream registry.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_oci::Digest;
use dockless_runtime::{Backoff, ProblemKind, Reporter, StateFile};
use dockless_store::{Sharing, StoreError};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::fetch::Fetch;
use crate::storage::LocalStorage;

/// The read rate: a tenth of a hard disk's throughput.
const BYTES_PER_SECOND: u64 = 16 << 20;

/// How often the task checks whether a pass is due. The task also waits this long before its first check.
const CHECK_EVERY: Duration = Duration::from_secs(600);

/// The progress is stored after this many blobs.
const SAVED_EVERY: usize = 100;

/// Blobs up to this size are read several at a time, because in a bucket their round trips take most of the time.
const SMALL_BYTES_MAX: u64 = 256 << 10;
/// The number of small blobs that are read concurrently.
const SMALL_AT_ONCE: usize = 16;

/// After this many failed attempts at the same blob, the pass skips that blob.
const ATTEMPTS_MAX: u32 = 3;

/// The maximum number of damaged blobs that are remembered.
const DAMAGED_MAX: usize = 1_000;

/// A damaged blob may be in many repositories. The sources of at most this many repositories are asked for it.
const HOLDERS_MAX: usize = 10;

const FILE: &str = "scrub.json";
const FILE_BYTES_MAX: usize = 1 << 20;

/// The progress of scrubbing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScrubStatus {
    /// When the latest pass began, in milliseconds since 1970; 0 before the first.
    pub began_ms: u64,
    /// When the latest pass ended; `None` while it runs.
    pub finished_ms: Option<u64>,
    /// The number of blobs that the pass has read.
    pub blobs: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// The last blob that the pass has read; the order is that of the digests.
    pub after: Option<Digest>,
    /// Damaged or missing blobs without a replacement so far.
    pub damaged: Vec<Digest>,
}

impl ScrubStatus {
    fn note_damaged(&mut self, digest: &Digest) {
        if self.damaged.len() < DAMAGED_MAX && !self.damaged.contains(digest) {
            self.damaged.push(digest.clone());
        }
    }
}

const FAILED: ProblemKind = ProblemKind::warning(
    "scrub",
    "the scrub of stored blobs failed",
    "damage may stay unnoticed",
    "remove the cause; it resumes by itself",
);

const DAMAGED: ProblemKind = ProblemKind::warning(
    "blobs",
    "blobs are missing or damaged",
    "their images cannot be pulled from this node",
    "push these images again, or delete them",
);

/// Runs a pass whenever one is due, until the shutdown or until the registry is dropped.
pub(crate) fn start(scrubber: &Arc<Scrubber>, fetcher: Weak<dyn Fetch>) {
    let Some(every) = scrubber.local.settings.scrub_every else { return };
    let worker = scrubber.local.worker("scrub", CHECK_EVERY).first_after(CHECK_EVERY).reporting(&FAILED);
    // Quick retries would use up the attempts at a blob during a short outage.
    worker.retrying(Backoff::new(CHECK_EVERY, CHECK_EVERY)).spawn(scrubber, move |scrubber| {
        let fetcher = fetcher.upgrade();
        async move {
            let Some(fetcher) = fetcher else { return Ok(()) };
            let stopping = scrubber.local.stopping();
            // A shutdown may cancel the pass at any point. The work since the last saved progress is then repeated
            // after the restart.
            tokio::select! {
                biased;
                () = stopping.requested() => Ok(()),
                scrubbed = Box::pin(scrubber.scrub_if_due(&*fetcher, every)) => scrubbed,
            }
        }
    });
}

/// Verifies the stored blobs, and replaces damaged ones from sources.
pub struct Scrubber {
    local: Arc<LocalStorage>,
    file: Option<StateFile<ScrubStatus>>,
    /// The progress, for an in-memory registry, which has no progress file.
    progress: Mutex<ScrubStatus>,
    /// The blob at which the latest attempts failed, and the number of those attempts.
    failing: Mutex<Option<(Digest, u32)>>,
    reporter: Reporter,
}

impl Scrubber {
    pub(crate) fn new(local: Arc<LocalStorage>) -> Self {
        let data = local.settings.data_directory.as_ref();
        Self {
            file: data.map(|data| StateFile::json(data.join(FILE), FILE_BYTES_MAX)),
            reporter: local.runtime.reporter(),
            local,
            progress: Mutex::default(),
            failing: Mutex::default(),
        }
    }

    /// The progress, and the blobs that are still damaged.
    pub async fn status(&self) -> Result<ScrubStatus, Error> {
        let mut status = self.read_status().await;
        // Add the blobs that requests found damaged: requests find most damage before the scrub does.
        for digest in self.local.all_missing() {
            status.note_damaged(&digest);
        }
        let mut checks = Vec::new();
        for digest in std::mem::take(&mut status.damaged) {
            if !self.local.view()?.blob_holders(&digest, None, 1)?.is_empty() {
                let digest_if_damaged = async move {
                    let is_repaired = self.local.has_file(&digest).await == Ok(true);
                    if is_repaired { None } else { Some(digest) }
                };
                checks.push(digest_if_damaged.boxed());
            }
        }
        let checked: Vec<_> = stream::iter(checks).buffered(SMALL_AT_ONCE).collect().await;
        let damaged: Vec<_> = checked.into_iter().flatten().collect();
        self.reporter.replace(
            damaged.first().map(|first| DAMAGED.with(format_args!("{}, such as {first}", damaged.len()))),
        );
        Ok(ScrubStatus { damaged, ..status })
    }

    async fn scrub_if_due(&self, fetcher: &dyn Fetch, every: Duration) -> Result<(), Error> {
        let now_ms = self.local.runtime.clock.unix_ms();
        let mut status = self.status().await?;
        if status.finished_ms.is_some() || status.began_ms == 0 {
            let every_ms = u64::try_from(every.as_millis()).unwrap_or(u64::MAX);
            if now_ms < status.began_ms.saturating_add(every_ms) {
                return Ok(());
            }
            status = ScrubStatus { began_ms: now_ms, damaged: status.damaged, ..ScrubStatus::default() };
        }
        let job = self.local.runtime.job("scrub");
        job.begin_step("blobs verified", Some(self.local.view()?.totals()?.blobs));
        job.advance(usize::try_from(status.blobs).unwrap_or(0));
        loop {
            let mut page = self.local.view()?.blobs(status.after.as_ref(), SAVED_EVERY)?;
            let Some((last, _)) = page.last().cloned() else { break };
            // In a cluster, only the leader verifies the blobs in the shared bucket, so that each blob is downloaded
            // only once.
            if self.local.membership().is_some_and(|membership| !membership.leads()) {
                page.retain(|(digest, _)| self.local.blobs.sharing(digest) != Sharing::Stored);
            }
            let mut small = self.read_small(&page).await;
            for (digest, _) in page {
                let read = match small.remove(&digest) {
                    Some(read) => read,
                    None => self.local.blobs.scrub(&digest, BYTES_PER_SECOND).await,
                };
                if let Err(error) = self.note_result(fetcher, &digest, read, &mut status).await {
                    if !self.gives_up(&digest) {
                        self.write_status(&status).await?;
                        return Err(error);
                    }
                    tracing::error!(%digest, %error, "the scrub cannot read a blob, and goes on without it");
                    status.note_damaged(&digest);
                }
                job.advance(1);
                status.after = Some(digest);
            }
            status.after = Some(last);
            self.write_status(&status).await?;
        }
        status.finished_ms = Some(self.local.runtime.clock.unix_ms());
        tracing::info!(
            blobs = status.blobs,
            bytes = status.bytes,
            damaged = status.damaged.len(),
            "the scrub has verified all stored blobs"
        );
        self.write_status(&status).await
    }

    /// Verifies the small blobs among `blobs` concurrently. They share the read rate.
    async fn read_small(&self, blobs: &[(Digest, u64)]) -> HashMap<Digest, Result<Option<u64>, StoreError>> {
        let mut reading = Vec::new();
        for (digest, _) in blobs.iter().filter(|(_, size)| *size <= SMALL_BYTES_MAX) {
            let rate = BYTES_PER_SECOND / SMALL_AT_ONCE as u64;
            reading.push(async move { (digest.clone(), self.local.blobs.scrub(digest, rate).await) }.boxed());
        }
        stream::iter(reading).buffer_unordered(SMALL_AT_ONCE).collect().await
    }

    /// Counts a failure at a blob. Returns whether to skip the blob, so that one unreadable blob cannot block the pass
    /// for ever.
    fn gives_up(&self, digest: &Digest) -> bool {
        let mut failing = self.failing.lock();
        let attempts = match failing.take() {
            Some((failed, count)) if failed == *digest => count + 1,
            _ => 1,
        };
        *failing = Some((digest.clone(), attempts));
        attempts >= ATTEMPTS_MAX
    }

    /// Counts a blob that was read, or tries to replace a damaged or missing blob from a source.
    async fn note_result(
        &self,
        fetcher: &dyn Fetch,
        digest: &Digest,
        read: Result<Option<u64>, StoreError>,
        status: &mut ScrubStatus,
    ) -> Result<(), Error> {
        let size = match read {
            Err(StoreError::Damaged(_)) => None,
            read => read?,
        };
        status.damaged.retain(|damaged| damaged != digest);
        if let Some(bytes) = size {
            status.blobs += 1;
            status.bytes += bytes;
            return Ok(());
        }
        let holders = self.local.view()?.blob_holders(digest, None, HOLDERS_MAX)?;
        if holders.is_empty() {
            // No repository has the blob any more: it was deleted meanwhile.
            return Ok(());
        }
        self.local.note_missing(digest);
        for repository in holders {
            if fetcher.fetch_blob(&repository, digest).await.is_ok() {
                tracing::info!(%digest, "replaced a damaged blob with a copy from a source");
                return Ok(());
            }
        }
        status.note_damaged(digest);
        Ok(())
    }

    async fn read_status(&self) -> ScrubStatus {
        let Some(file) = &self.file else { return self.progress.lock().clone() };
        // If the file is missing or invalid, the pass begins anew.
        file.load_async(&self.local.runtime).await.ok().flatten().unwrap_or_default()
    }

    async fn write_status(&self, status: &ScrubStatus) -> Result<(), Error> {
        self.progress.lock().clone_from(status);
        let Some(file) = &self.file else { return Ok(()) };
        let saved = file.save_async(&self.local.runtime, status).await;
        saved.map_err(|error| Error::Unavailable(error.to_string()))
    }
}
