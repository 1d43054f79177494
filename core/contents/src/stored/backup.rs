//! Writes the metadata part of a backup: a snapshot of the *ledger*, which is the metadata database. The caller copies
//! the blobs, also those in an object storage *bucket*.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use dockless_local::{BackupTimes, Error};
use dockless_meta::snapshot::RowEdits;
use dockless_meta::snapshot::line::Blob;
use dockless_meta::{View, snapshot};
use dockless_oci::Digest;
use dockless_oci::digest::Algorithm;
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{BoxFuture, Job, Runtime, StateFile};
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};

use crate::stored::Stored;

/// The file with a random id that ties a data directory to its backups. The first backup creates the file.
pub const REGISTRY_ID_FILE: &str = "id";

/// The name of the job that writes the snapshot of a backup.
pub const BACKUP_JOB: &str = "snapshot for a backup";

/// The number of blobs that are read from the ledger at once.
const PAGE: usize = 1_000;

/// The number of concurrent lookups for blobs that are missing from the bucket's listing.
const OPENED_AT_ONCE: usize = 32;

/// The maximum number of missing blobs that are listed by digest.
const NAMED_MAX: usize = 10_000;

/// The blobs of a snapshot that are neither in the bucket nor on the disk, or have another size there.
#[derive(Debug, Default)]
pub struct NotInBucket {
    /// The number of these blobs.
    pub count: u64,
    /// The digests of the first `NAMED_MAX` of these blobs.
    pub digests: Vec<Digest>,
}

impl Stored {
    /// Whether blobs may be in a bucket instead of the data directory.
    #[must_use]
    pub fn has_bucket(&self) -> bool {
        !self.local.blobs.is_on_disk()
    }

    /// Writes a snapshot of the ledger into `directory` and returns the snapshot's log index. An older snapshot there
    /// is deleted.
    ///
    /// If there is a bucket, the blobs that are missing from it are returned too. `added_blobs` are the blobs
    /// that this node does not store.
    ///
    /// # Errors
    /// If the disk or the bucket fails, or the configured prefix in the bucket belongs to another registry.
    pub fn write_snapshot<'a>(
        &'a self,
        directory: PathBuf,
        (view, added_blobs): (View, Vec<Blob>),
        job: &'a Job,
    ) -> BoxFuture<'a, Result<(u64, Option<NotInBucket>), Error>> {
        Box::pin(async move {
            if let Some(data) = self.local.settings().data_directory.clone() {
                let runtime = self.local.runtime.clone();
                let created =
                    self.local.runtime.blocking("create an id", move || create_id(&runtime, &data)).await?;
                created.map_err(|error| {
                    Error::Internal(format!("cannot write the id of the registry: {error}"))
                })?;
            }
            let runtime = self.local.runtime.clone();
            let view = view.for_job(job);
            let missing = if self.has_bucket() { Some(self.check_bucket(&view, job).await?) } else { None };
            job.begin_step("rows read", None);
            let write = move || {
                let index = view.index();
                let edits = RowEdits { added_blobs, ..RowEdits::default() };
                snapshot::write_edited(&runtime.disk, &directory, runtime.clock.unix_ms(), &view, &edits)?;
                snapshot::prune(&*runtime.disk, &directory, 1).map(|_| (index, missing))
            };
            let written = self.local.runtime.blocking("write a snapshot", write).await;
            written
                .map_err(|error| Error::Internal(error.to_string()))?
                .map_err(|error| Error::Internal(error.to_string()))
        })
    }

    /// When the latest backups ended.
    pub fn backup_times(&self) -> Result<BackupTimes, Error> {
        BackupTimes::read(&self.local.view()?)
    }

    /// If `has_ended` is true, records that a complete backup has just ended. Otherwise records that no further backup
    /// is expected.
    pub async fn note_backup(&self, has_ended: bool) -> Result<(), Error> {
        loop {
            let ended_ms = has_ended.then(|| self.local.runtime.clock.unix_ms());
            let change = BackupTimes::change(&self.local.view()?, ended_ms)?;
            // Try again if the row was changed meanwhile.
            if self.local.change_rows(vec![change]).await? {
                return Ok(());
            }
        }
    }

    async fn check_bucket(&self, view: &View, job: &Job) -> Result<NotInBucket, Error> {
        job.begin_step("blobs looked up in the bucket", Some(view.totals()?.blobs));
        let blobs = &self.local.blobs;
        let mut missing = NotInBucket::default();
        // The bucket is listed in parts: one for each first byte of a digest.
        let mut listed_byte = None;
        let mut listed_sizes = HashMap::new();
        let mut page = view.blobs(None, PAGE)?;
        while let Some((last, _)) = page.last().cloned() {
            let mut unlisted = Vec::new();
            // Only blobs with a SHA-256 digest move to a bucket.
            for (digest, size) in
                page.into_iter().filter(|(digest, _)| digest.algorithm() == Algorithm::Sha256)
            {
                let first_byte = digest.bytes().next().unwrap_or_default();
                if listed_byte != Some(first_byte) {
                    listed_sizes = blobs.list_buckets(first_byte).await?;
                    listed_byte = Some(first_byte);
                }
                job.advance(1);
                if listed_sizes.get(&digest) != Some(&size) {
                    // Look the blob up: it may be on the disk, or have moved since the listing.
                    let open = async move {
                        let found = blobs.open(&digest).await?;
                        let is_missing = found.is_none_or(|blob| blob.size != size);
                        Ok::<_, Error>(is_missing.then_some(digest))
                    };
                    unlisted.push(open.boxed());
                }
            }
            let opened: Vec<_> = stream::iter(unlisted).buffered(OPENED_AT_ONCE).try_collect().await?;
            for digest in opened.into_iter().flatten() {
                missing.count += 1;
                if missing.digests.len() < NAMED_MAX {
                    missing.digests.push(digest);
                }
            }
            tokio::task::yield_now().await;
            page = view.blobs(Some(&last), PAGE)?;
        }
        Ok(missing)
    }
}

fn create_id(runtime: &Runtime, data: &Path) -> io::Result<()> {
    let path = data.join(REGISTRY_ID_FILE);
    match runtime.disk.stat(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            StateFile::text(path, 64).public().save(&*runtime.disk, &hex_id(&*runtime.entropy, 16))
        }
        found => found.map(drop),
    }
}
