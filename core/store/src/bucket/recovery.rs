//! Rebuilds the ledger (the metadata database) from the snapshots and changes in a bucket, after all disks were lost.
//!
//! A registry keeps its objects below a prefix, and the marker object `PREFIX/owner` identifies the owner. Blobs are
//! grouped into 256 folders by the first byte of their digest. If a cluster shares the prefix, each object name ends in
//! a random number, the generation, and a row of the ledger records the current generation of each blob.

use std::collections::HashMap;
use std::path::Path as FilePath;

use dockless_meta::{Command, Ledger, LedgerError, LocalLedger, SharedChange, snapshot};
use dockless_oci::digest::{Algorithm, Digest};
use dockless_runtime::disk::{create_dir_durable, write_all_at};
use dockless_runtime::{BoxFuture, OpenMode, Runtime};
use futures_util::future::try_join_all;
use futures_util::{FutureExt as _, StreamExt as _, TryFutureExt as _, TryStreamExt as _, stream};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _};
use serde::Serialize;

use super::changes::{self, Batch};
use super::client::Connector;
use super::encryption::{MetadataKey, SALT_BYTES, SEALED_BYTES};
use super::inventory;
use super::metadata::{self, Listing, Saved};
use super::owner::marker_in;
use super::probe::Probe;
use super::reader::SPAN_BYTES;
use super::{BucketSettings, RETRIED_AT_START, RETRIED_MAX, existing, failed, of_ledger};
use crate::error::StoreError;

/// The number of folders that are listed at the same time. With 30 million blobs, each listing takes 15 MB of memory.
const FOLDERS_AT_ONCE: usize = 8;

/// The number of blobs that are read from the ledger, or submitted to it, in one batch.
const PAGE: usize = 1_000;

/// The maximum number of missing blobs that the result lists by digest.
const NAMED_MAX: usize = 100;

/// The blobs in one folder, with their generations in a shared prefix.
type Folder = HashMap<Digest, Vec<u64>>;

/// What was recovered.
#[derive(Debug, Default, Serialize)]
pub struct Recovered {
    /// When the restored state was saved, in milliseconds since 1970.
    pub saved_ms: u64,
    /// The number of blobs that the snapshot refers to and the bucket has.
    pub blobs: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// The number of blobs that the snapshot refers to and the bucket lacks.
    pub missing_blobs: u64,
    /// The digests of the first missing blobs.
    pub missing: Vec<Digest>,
}

/// Creates the ledger in the empty `directory` from the newest snapshot in the bucket and the changes after it. With
/// `until_ms`, what was saved later is ignored.
///
/// Then deletes the marker of the prefix, so that the former owner stops and the new node can take over.
///
/// # Errors
/// [`StoreError::Io`], [`StoreError::DiskFull`]; [`StoreError::Unavailable`] if a node still runs on the prefix. After
/// an error, `directory` must not be used, and the recovery can be repeated.
pub fn recover<'a>(
    runtime: &'a Runtime,
    settings: &'a BucketSettings,
    key: Option<&'a MetadataKey>,
    until_ms: Option<u64>,
    directory: &'a FilePath,
) -> BoxFuture<'a, Result<Recovered, StoreError>> {
    Box::pin(async move {
        let connector = Connector::new(settings)?;
        let probe = connector.connect(RETRIED_AT_START)?;
        let bucket = connector.connect(RETRIED_MAX)?;
        let prefix = Path::from(settings.shared_prefix.as_deref().unwrap_or(&settings.prefix));
        // Fail early if the bucket does not answer or has no usable snapshot.
        newest_snapshot(&*probe, settings, &prefix, key, until_ms).await?;
        let running = Probe { bucket: &*bucket, prefix: &prefix };
        let recovering = async {
            // Fail if a node still runs on the prefix.
            running.ask(&*runtime.clock).await?;
            // List again: a node that was stopping may have saved a newer snapshot meanwhile.
            let (saved, batches) = newest_snapshot(&*bucket, settings, &prefix, key, until_ms).await?;
            download(runtime, &*bucket, &saved, key, directory).await?;
            let ledger =
                LocalLedger::open(runtime.clone(), directory.to_owned(), dockless_meta::Settings::default())
                    .await;
            let ledger = ledger
                .map_err(|error| StoreError::Io(format!("`{}` cannot be used: {error}", saved.place)))?;
            let completing = async {
                if ledger.view().map_err(of_ledger)?.index() != saved.index {
                    return Err(StoreError::Io(format!("`{}` is damaged", saved.place)));
                }
                changes::apply(&*bucket, &saved, &batches, key, &*ledger).await?;
                let saved_ms = batches.iter().map(|batch| batch.time_ms).fold(saved.time_ms, u64::max);
                compare(&*bucket, &prefix, settings.shared_prefix.is_some(), &*ledger, saved_ms).await
            };
            let compared = completing.await;
            ledger.stop().await.map_err(of_ledger)?;
            // Check again that no node runs on the prefix: a node may have come back meanwhile.
            running.check().await.and(compared).map(|recovered| (recovered, (saved, batches)))
        };
        let recovered = Box::pin(recovering).await;
        running.end().await;
        let (recovered, applied) = recovered?;
        match bucket.delete(&marker_in(&prefix)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
            Err(error) => return Err(failed(error)),
        }
        // Only now can a node that has missed the probe acknowledge nothing more.
        if newest_snapshot(&*bucket, settings, &prefix, key, until_ms).await? != applied {
            return Err(StoreError::Unavailable(format!(
                "a node has saved changes below `{prefix}/` meanwhile"
            )));
        }
        Ok(recovered)
    })
}

/// The snapshot to recover, and the changes after it; an error if there is none, or if `key` is missing for an
/// encrypted snapshot or given for an unencrypted one.
async fn newest_snapshot(
    bucket: &dyn ObjectStore,
    settings: &BucketSettings,
    prefix: &Path,
    key: Option<&MetadataKey>,
    until_ms: Option<u64>,
) -> Result<(Saved, Vec<Batch>), StoreError> {
    let mut listing = Listing::of(bucket, prefix).await.map_err(|error| settings.explain(error))?;
    let count = listing.snapshots.len();
    let is_wanted = |time_ms| until_ms.is_none_or(|until_ms| time_ms <= until_ms);
    listing.snapshots.retain(|saved| is_wanted(saved.time_ms));
    let saved = listing.newest().cloned().ok_or_else(|| {
        let which = if count == 0 { "no metadata" } else { "only newer metadata" };
        StoreError::Io(format!("`{}` has {which} below `{prefix}/`", settings.bucket))
    })?;
    if saved.is_encrypted() != key.is_some() {
        let why = if key.is_some() {
            "is not encrypted, so anybody who can write to the bucket may have made it: to use it, leave out \
                 `storage.metadata_key_file` for this command"
        } else {
            "is encrypted: set `storage.metadata_key_file` to the key of the lost registry"
        };
        return Err(StoreError::Io(format!("`{}` {why}", saved.place)));
    }
    // The changes after an earlier snapshot were deleted when the next one was saved.
    let is_last = listing.snapshots.len() == count;
    listing.batches.retain(|batch| is_last && batch.follows(&saved) && is_wanted(batch.time_ms));
    Ok((saved, listing.batches))
}

/// The snapshots of a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SavedMetadata {
    /// There is none.
    None,
    /// None of them is encrypted.
    Plain,
    /// At least one is encrypted.
    Encrypted,
}

async fn saved_metadata(bucket: &dyn ObjectStore, prefix: &Path) -> Result<SavedMetadata, StoreError> {
    Ok(match metadata::list(bucket, prefix).await?.as_slice() {
        [] => SavedMetadata::None,
        all if all.iter().any(Saved::is_encrypted) => SavedMetadata::Encrypted,
        _ => SavedMetadata::Plain,
    })
}

/// Prepares a prefix for a node with a new disk, and returns what the prefix has to [`recover`].
///
/// If the prefix has neither a snapshot nor blobs, the marker of a former owner that no longer runs is deleted.
///
/// # Errors
/// As [`recover`].
pub fn release_unless_saved<'a>(
    runtime: &'a Runtime,
    settings: &'a BucketSettings,
) -> BoxFuture<'a, Result<SavedMetadata, StoreError>> {
    Box::pin(async move {
        let bucket = Connector::new(settings)?.connect(RETRIED_AT_START)?;
        let prefix = Path::from(settings.prefix.as_str());
        let saved = saved_metadata(&*bucket, &prefix).await.map_err(|error| settings.explain(error))?;
        if saved != SavedMetadata::None {
            return Ok(saved);
        }
        let marker = marker_in(&prefix);
        let blobs = Path::from(format!("{prefix}/blobs"));
        let is_owned = existing(bucket.get(&marker).await)?.is_some();
        if is_owned && bucket.list(Some(&blobs)).try_next().await.map_err(failed)?.is_none() {
            let running = Probe { bucket: &*bucket, prefix: &prefix };
            let asked = running.ask(&*runtime.clock).await;
            running.end().await;
            asked?;
            let saved = saved_metadata(&*bucket, &prefix).await?;
            if saved != SavedMetadata::None {
                return Ok(saved);
            }
            bucket.delete(&marker).await.map_err(failed)?;
        }
        Ok(SavedMetadata::None)
    })
}

async fn download(
    runtime: &Runtime,
    bucket: &dyn ObjectStore,
    saved: &Saved,
    key: Option<&MetadataKey>,
    directory: &FilePath,
) -> Result<(), StoreError> {
    let disk = runtime.disk.clone();
    let snapshots = directory.join("snapshots");
    let index = saved.index;
    let create = move || {
        create_dir_durable(&*disk, &snapshots)?;
        let file = disk.open(&snapshot::path_of(&snapshots, index), OpenMode::CreateNewPrivate)?;
        disk.sync_dir(&snapshots).map(|()| file)
    };
    let file = runtime.blocking("create a snapshot", create).await??;
    let read = |range| bucket.get_range(&saved.place, range).map_err(failed);
    let cipher = match key {
        Some(key) => Some(key.cipher(&read(0..SALT_BYTES).await?, saved.size)),
        None => None,
    };
    let first = if key.is_some() { SALT_BYTES } else { 0 };
    let span = SPAN_BYTES.next_multiple_of(SEALED_BYTES);
    let wrong_key = || {
        StoreError::Io(format!(
            "`{}` was encrypted with another key than that in `storage.metadata_key_file`, or is damaged",
            saved.place
        ))
    };
    let mut written = 0;
    for at in (first..saved.size).step_by(span as usize) {
        let mut bytes = read(at..saved.size.min(at + span)).await?;
        if let Some(cipher) = &cipher {
            bytes = cipher.decrypt(at, &bytes).ok_or_else(wrong_key)?.into();
        }
        let file = file.clone();
        let offset = written;
        written += bytes.len() as u64;
        runtime.blocking("write a snapshot", move || write_all_at(&*file, &bytes, offset)).await??;
    }
    Ok(runtime.blocking("sync a snapshot", move || file.sync_data()).await??)
}

async fn list_folder(
    bucket: &dyn ObjectStore,
    prefix: &Path,
    first: u8,
    is_shared: bool,
) -> Result<Folder, StoreError> {
    let mut found = Folder::new();
    for (digest, objects) in inventory::list_folder(bucket, prefix, first).await? {
        if objects.iter().any(|object| object.generation.is_some() == is_shared) {
            found.insert(digest, objects.iter().filter_map(|object| object.generation).collect());
        }
    }
    Ok(found)
}

/// Updates the row of a blob to one of the generations `found` in the bucket, or removes the row if none was found. The
/// blob may have been deleted, repaired or pushed again since the snapshot.
async fn correct_row(
    ledger: &dyn Ledger,
    digest: &Digest,
    size: u64,
    found: &[u64],
) -> Result<(), LedgerError> {
    let row = ledger.view()?.shared_blob(digest)?;
    if row.is_some_and(|row| row.is_stored && found.contains(&row.generation)) {
        return Ok(());
    }
    let mut changes = Vec::new();
    if let Some(row) = row {
        changes.push(SharedChange::Discard { digest: digest.clone(), generation: row.generation });
    }
    if let Some(&generation) = found.first() {
        changes.push(SharedChange::Claim { digest: digest.clone(), size, generation, replaces: None });
        changes.push(SharedChange::Confirm { digest: digest.clone(), generation, keeps_claim: false });
    }
    for change in changes {
        ledger.submit(Command::ChangeShared(change)).await?;
    }
    Ok(())
}

/// Compares the blobs of the ledger with the bucket, and corrects the ledger where they differ.
async fn compare(
    bucket: &dyn ObjectStore,
    prefix: &Path,
    is_shared: bool,
    ledger: &dyn Ledger,
    saved_ms: u64,
) -> Result<Recovered, StoreError> {
    let view = ledger.view().map_err(of_ledger)?;
    let mut recovered = Recovered { saved_ms, ..Recovered::default() };
    let list = |first: u8| list_folder(bucket, prefix, first, is_shared).boxed();
    let mut folders = stream::iter((0..=u8::MAX).map(list).collect::<Vec<_>>()).buffered(FOLDERS_AT_ONCE);
    // The first byte of the digests in `folder`.
    let mut folder_byte = 0;
    let mut folder = folders.try_next().await?.unwrap_or_default();
    // Reset the membership in the swarm (the peer-to-peer group of nodes), because the node's swarm key was lost with
    // the disk.
    let mut corrections = vec![Command::SetMember { member: None }];
    // Record blobs that were pushed after the snapshot as orphans, which are blobs that no repository links. A shared
    // prefix does not need this, because its periodic sweep finds such objects.
    let orphans_in = |folder: Folder| {
        let folder = if is_shared { Folder::new() } else { folder };
        folder.into_keys().map(|digest| Command::ExpectBlob { digest })
    };
    let mut page = view.blobs(None, PAGE).map_err(of_ledger)?;
    while let Some((last, _)) = page.last().cloned() {
        for (digest, size) in page {
            // Advance to the folder of this digest. The blobs that remain in the previous folder are unknown to the
            // ledger.
            while digest.algorithm() == Algorithm::Sha256 && digest.bytes().next() > Some(folder_byte) {
                let next = folders.try_next().await?.unwrap_or_default();
                corrections.extend(orphans_in(folder));
                folder = next;
                submit(ledger, &mut corrections).await?;
                folder_byte += 1;
            }
            let found = folder.remove(&digest);
            if is_shared {
                correct_row(ledger, &digest, size, found.as_deref().unwrap_or_default())
                    .await
                    .map_err(of_ledger)?;
            }
            if found.is_some() {
                recovered.blobs += 1;
                recovered.bytes += size;
            } else {
                recovered.missing_blobs += 1;
                if recovered.missing.len() < NAMED_MAX {
                    recovered.missing.push(digest);
                }
            }
        }
        page = view.blobs(Some(&last), PAGE).map_err(of_ledger)?;
    }
    // The ledger has no blobs in the remaining folders.
    loop {
        corrections.extend(orphans_in(folder));
        submit(ledger, &mut corrections).await?;
        let Some(next) = folders.try_next().await? else { return Ok(recovered) };
        folder = next;
    }
}

async fn submit(ledger: &dyn Ledger, commands: &mut Vec<Command>) -> Result<(), StoreError> {
    while !commands.is_empty() {
        let batch = commands.split_off(commands.len().saturating_sub(PAGE));
        try_join_all(batch.into_iter().map(|command| ledger.submit(command))).await.map_err(of_ledger)?;
    }
    Ok(())
}
