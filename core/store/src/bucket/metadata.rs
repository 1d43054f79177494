//! Saves snapshots of the ledger (the metadata database) in the bucket, so that a registry that has lost its disks can
//! be recovered.
//!
//! The snapshots are stored below the same prefix of the bucket as the blobs. Only the registry that owns the prefix
//! writes there. The index of a snapshot is its position in the ledger's log of commands.

use std::collections::BTreeSet;
use std::path::Path as FilePath;
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::Ledger;
use dockless_meta::snapshot::{self, RowEdits};
use dockless_runtime::disk::remove_tree;
use dockless_runtime::{BoxFuture, Job, OpenMode, Priority};
use futures_util::TryStreamExt as _;
use object_store::ObjectStore;
use object_store::path::Path;

use super::changes::{self, Batch};
use super::encryption::MetadataKey;
use super::owner::Owner;
use super::{BucketAccess, BucketStore, failed, of_ledger};
use crate::blob::Blob;
use crate::error::StoreError;
use crate::filesystem::UploadReader;

/// The number of newest snapshots that are always kept.
const NEWEST_KEPT: usize = 3;
/// The last snapshot of each day is kept too, for this many days, in case the newest snapshots contain a mistake.
const DAYS_KEPT: usize = 7;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

const SUFFIX: &str = ".jsonl.zst";
pub(super) const ENCRYPTED: &str = ".encrypted";

/// How a snapshot is saved.
#[derive(Clone, Debug, Default)]
pub struct SnapshotOptions {
    /// The key that encrypts the snapshot; `None` saves it unencrypted.
    pub key: Option<MetadataKey>,
    /// The rows in which the snapshot differs from the ledger.
    pub rows: RowEdits,
    /// Whether a push waits for the snapshot. The next one then deletes what this one makes needless, so that the push
    /// does not depend on deletions.
    pub is_awaited: bool,
}

/// A snapshot in the bucket, named `NUMBER-TIME-WRITER-INDEX.jsonl.zst`, followed by [`ENCRYPTED`] if it is encrypted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Saved {
    /// A sequence number, which orders the snapshots. The time and the index cannot order them, because clocks differ
    /// and a restored ledger repeats indexes.
    pub(super) number: u64,
    /// The index of the last ledger command in the snapshot.
    pub(super) index: u64,
    pub(super) time_ms: u64,
    /// The id under which the writing registry owned the prefix. Two snapshots have the same writer only if they come
    /// from the same log.
    pub(super) writer: String,
    pub(super) size: u64,
    pub(super) place: Path,
}

impl Saved {
    pub(super) fn parse(place: Path, size: u64) -> Option<Self> {
        let name = place.filename()?.trim_end_matches(ENCRYPTED).strip_suffix(SUFFIX)?.to_owned();
        let [number, time_ms, writer, index] = name.split('-').collect::<Vec<_>>()[..] else { return None };
        let number = number.parse().ok()?;
        let time_ms = time_ms.parse().ok()?;
        let index = index.parse().ok()?;
        Some(Self { number, index, time_ms, writer: writer.to_owned(), size, place })
    }

    pub(super) fn is_encrypted(&self) -> bool {
        self.place.as_ref().ends_with(ENCRYPTED)
    }
}

/// What a prefix has of the ledger.
pub(super) struct Listing {
    /// The oldest first.
    pub(super) snapshots: Vec<Saved>,
    pub(super) batches: Vec<Batch>,
}

impl Listing {
    pub(super) async fn of(bucket: &dyn ObjectStore, prefix: &Path) -> Result<Self, StoreError> {
        let folder = Path::from(format!("{prefix}/metadata"));
        let objects: Vec<_> = bucket.list(Some(&folder)).try_collect().await.map_err(failed)?;
        let batches = objects.iter().filter_map(|object| Batch::parse(&object.location)).collect();
        let mut snapshots: Vec<_> =
            objects.into_iter().filter_map(|object| Saved::parse(object.location, object.size)).collect();
        snapshots.sort();
        Ok(Self { snapshots, batches })
    }

    /// The snapshot with the latest state. Members of a cluster can save at the same time, so among those of the last
    /// writer the index decides.
    pub(super) fn newest(&self) -> Option<&Saved> {
        let last = self.snapshots.last()?;
        self.snapshots.iter().filter(|saved| saved.writer == last.writer).max_by_key(|saved| saved.index)
    }

    /// A number above those of all snapshots, and of the changes of earlier writers.
    pub(super) fn next_number(&self, writer: &str) -> u64 {
        let batches = self.batches.iter().filter(|batch| batch.writer != writer).map(|batch| batch.number);
        batches.chain(self.snapshots.last().map(|last| last.number)).max().unwrap_or(0) + 1
    }
}

/// The snapshots below a prefix, the oldest first.
pub(super) async fn list(bucket: &dyn ObjectStore, prefix: &Path) -> Result<Vec<Saved>, StoreError> {
    Ok(Listing::of(bucket, prefix).await?.snapshots)
}

/// The snapshots in `saved` that are no longer kept.
fn expired(saved: Vec<Saved>) -> Vec<Saved> {
    let mut days = BTreeSet::new();
    let mut expired = Vec::new();
    for (position, saved) in saved.into_iter().rev().enumerate() {
        let is_last_of_day = days.len() < DAYS_KEPT && days.insert(saved.time_ms / DAY_MS);
        if position >= NEWEST_KEPT && !is_last_of_day {
            expired.push(saved);
        }
    }
    expired
}

impl BucketStore {
    /// Saves a snapshot of `ledger` into the bucket, and deletes old snapshots and the changes that it contains.
    ///
    /// The snapshot is first written into the directory `scratch`, which is then removed. `are_new` says that the
    /// `options` may have changed since the last snapshot. Only then is a state saved again that the bucket already
    /// has. Returns the index of the last command that was considered.
    ///
    /// # Errors
    /// [`StoreError::DiskFull`], [`StoreError::Io`]. Also fails if the prefix belongs to another registry.
    pub fn save_metadata<'a>(
        &'a self,
        ledger: &'a dyn Ledger,
        options: &'a SnapshotOptions,
        are_new: bool,
        scratch: &'a FilePath,
        job: &'a Job,
    ) -> BoxFuture<'a, Result<u64, StoreError>> {
        Box::pin(async move {
            let access = &self.access;
            let listing = Listing::of(&*access.bucket, &access.prefix).await?;
            let view = ledger.view().map_err(of_ledger)?.for_job(job);
            let index = view.index();
            let is_empty = view.repositories(None, 1).map_err(of_ledger)?.is_empty();
            // Save nothing in a bucket that the node is moving out of. Do not save the first snapshot of an empty node
            // either: that would claim the prefix, and the node may be about to join a cluster.
            if self.leaving || (is_empty && listing.snapshots.is_empty()) {
                return Ok(index);
            }
            let writer = self.writer().await?;
            let newest = listing.newest().cloned();
            let is_needless = match &newest {
                // The newest snapshot comes from this log. With new options, it suffices only if it is ahead of
                // `index`.
                Some(newest) if newest.writer == writer => newest.index >= index + u64::from(are_new),
                // Skip an empty ledger: a node that was started on a new disk must not hide the snapshots of the lost
                // disk.
                _ => is_empty,
            };
            if is_needless {
                return Ok(index);
            }
            if options.key.is_none() && newest.as_ref().is_some_and(Saved::is_encrypted) {
                return Err(StoreError::Io(format!(
                    "the snapshots are encrypted, but `storage.metadata_key_file` is not set: set it on every member, \
                     or delete those in `{}/metadata/` to go on without encryption",
                    access.prefix
                )));
            }

            // Write the snapshot to the disk.
            let runtime = &access.runtime;
            let time_ms = access.runtime.clock.unix_ms();
            let allocation =
                runtime.budget.allocate(Priority::Push, newest.as_ref().map_or(0, |last| last.size)).await?;
            let disk = runtime.disk.clone();
            let scratch = scratch.to_owned();
            let rows = options.rows.clone();
            let write = move || -> Result<_, StoreError> {
                let written = snapshot::write_edited(&disk, &scratch, time_ms, &view, &rows);
                let file = disk.open(&snapshot::path_of(&scratch, index), OpenMode::Read);
                // Remove the directory now, so that a later crash leaves nothing behind. The open file stays readable.
                remove_tree(&*disk, &scratch)?;
                written.map_err(|error| StoreError::Io(error.to_string()))?;
                let file = file?;
                Ok((file.stat()?.size, file))
            };
            let (size, file) = runtime.blocking("write a snapshot", write).await??;
            drop(allocation);

            // Upload it.
            let number = listing.next_number(&writer);
            let place = Path::from(format!(
                "{}/metadata/{number:010}-{time_ms}-{writer}-{index}{SUFFIX}{}",
                access.prefix,
                if options.key.is_some() { ENCRYPTED } else { "" }
            ));
            // Check the owner again: writing can take minutes, in which another node may have taken over.
            self.writer().await?;
            let mut content = Blob::new(size, Arc::new(UploadReader { runtime: runtime.clone(), file }));
            if let Some(key) = &options.key {
                content = key.encrypt(&*runtime.entropy, content);
            }
            access.upload(&place, &content, &mut None).await?;
            if options.is_awaited {
                return Ok(index);
            }
            let new = Saved { number, index, time_ms, writer, size, place };

            // Delete the expired snapshots and, once encryption is on, all unencrypted ones.
            let (unencrypted, mut kept): (Vec<_>, Vec<_>) =
                listing.snapshots.into_iter().partition(|old| options.key.is_some() && !old.is_encrypted());
            kept.push(new.clone());
            for old in expired(kept).into_iter().chain(unencrypted) {
                access.remove(&old.place).await?;
            }
            changes::remove(
                access,
                listing.batches.into_iter().filter(|batch| !batch.follows(&new)).collect(),
            )
            .await?;
            Ok(index)
        })
    }

    /// The id under which this node owns the prefix now.
    pub(super) async fn writer(&self) -> Result<String, StoreError> {
        if let Some(shared) = &self.shared {
            return shared.confirm_ownership(Duration::ZERO).await;
        }
        self.access.check_owner().await?;
        Ok(self.access.owner.as_ref().and_then(Owner::run).unwrap_or_default().to_owned())
    }
}

impl BucketAccess {
    /// Deletes all snapshots and changes. Called once the blobs that they refer to have left the bucket.
    pub(super) async fn remove_saved(&self) -> Result<(), StoreError> {
        let Listing { snapshots, batches } = Listing::of(&*self.bucket, &self.prefix).await?;
        for saved in snapshots {
            self.remove(&saved.place).await?;
        }
        changes::remove(self, batches).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_snapshots_and_the_last_of_each_day_are_kept() {
        // Four a day, for ten days.
        let name = |number: u64| format!("metadata/{number:010}-{}-writer-9{SUFFIX}", number * DAY_MS / 4);
        let saved: Vec<_> = (0..40).filter_map(|number| Saved::parse(name(number).into(), 1)).collect();
        let expired = expired(saved.clone());
        let kept: Vec<_> =
            saved.iter().filter(|object| !expired.contains(object)).map(|object| object.number).collect();
        assert_eq!(kept, [15, 19, 23, 27, 31, 35, 37, 38, 39]);
    }
}
