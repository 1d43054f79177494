//! Saves the changes of the ledger (the metadata database) that follow its newest snapshot in the bucket, and applies
//! them in a recovery.
//!
//! Changes are written in *batches*, one object each. A *writer* is the id under which a registry owns the prefix, and
//! is new at each start of a single node. The changes of one writer are ordered by their index in its ledger. Writers
//! are ordered by a *number* from the sequence of the snapshots, because a restored ledger repeats indexes.
//!
//! Example: A saves snapshot 7 at index 40, and then a batch with the changes 41 and 43. Its successor B is restored
//! from these, and saves its change 42 with the number 9. A recovery applies 41 and 43 of A to snapshot 7, and then 42
//! of B. The first snapshot of B makes all three needless.
//!
//! A batch is a sequence of records, each after its index (8 bytes) and its length (4 bytes), and ends with a CRC-32.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _, Bytes};
use dockless_meta::{JournalEntry, Ledger, record, redo};
use dockless_runtime::BoxFuture;
use dockless_runtime::entropy::hex_id;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _};

use super::encryption::{MetadataKey, SALT_BYTES, SEALED_BYTES};
use super::metadata::{ENCRYPTED, Listing, Saved};
use super::{BucketAccess, BucketStore, failed, of_ledger};
use crate::error::StoreError;

const SUFFIX: &str = ".changes";

/// The number of batches that are read or deleted at the same time.
const AT_ONCE: usize = 16;

/// The effect of one command of the ledger.
#[derive(Clone, Debug)]
pub struct SavedChange {
    /// The index of the command.
    pub index: u64,
    /// The encoded commands of [`redo::effects`].
    pub records: Vec<Bytes>,
}

/// Under which name a node saves its changes.
#[derive(Clone, Debug)]
pub struct ChangeWriter {
    id: String,
    number: u64,
}

/// A batch in the bucket, named `NUMBER-TIME-WRITER-INDEX-RANDOM.changes`, followed by [`ENCRYPTED`] if it is encrypted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Batch {
    pub(super) number: u64,
    pub(super) time_ms: u64,
    pub(super) writer: String,
    /// The highest index of its changes.
    index: u64,
    place: Path,
}

impl Batch {
    pub(super) fn parse(place: &Path) -> Option<Self> {
        let name = place.filename()?.trim_end_matches(ENCRYPTED).strip_suffix(SUFFIX)?;
        let [number, time_ms, writer, index, _] = name.split('-').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(Self {
            number: number.parse().ok()?,
            time_ms: time_ms.parse().ok()?,
            writer: writer.to_owned(),
            index: index.parse().ok()?,
            place: place.clone(),
        })
    }

    /// Whether it has changes that `snapshot` lacks.
    pub(super) fn follows(&self, snapshot: &Saved) -> bool {
        if self.writer == snapshot.writer {
            self.index > snapshot.index
        } else {
            self.number > snapshot.number
        }
    }

    async fn read(
        &self,
        bucket: &dyn ObjectStore,
        key: Option<&MetadataKey>,
    ) -> Result<Vec<JournalEntry>, StoreError> {
        let bytes = bucket.get(&self.place).await.map_err(failed)?.bytes().await.map_err(failed)?;
        let plain = match key {
            Some(key) => key.open(&bytes, bytes.len() as u64),
            None => Some(bytes.to_vec()),
        };
        plain.as_deref().and_then(decode).ok_or_else(|| {
            StoreError::Io(format!(
                "`{}` is damaged, or was written by a later release or with another `storage.metadata_key_file`: to \
                 recover without the changes in it, move it out of the prefix",
                self.place
            ))
        })
    }
}

fn encode(changes: &[SavedChange]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for change in changes {
        for record in &change.records {
            bytes.put_u64(change.index);
            // A record is far below 4 GiB.
            bytes.put_u32(u32::try_from(record.len()).unwrap_or(u32::MAX));
            bytes.put_slice(record);
        }
    }
    bytes.put_u32(crc32fast::hash(&bytes));
    bytes
}

fn decode(bytes: &[u8]) -> Option<Vec<JournalEntry>> {
    let (mut rest, checksum) = bytes.split_last_chunk()?;
    if rest.is_empty() || crc32fast::hash(rest) != u32::from_be_bytes(*checksum) {
        return None;
    }
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let index = rest.try_get_u64().ok()?;
        let length = rest.try_get_u32().ok()?;
        let (record, after) = rest.split_at_checked(length as usize)?;
        entries.push(record::decode(index, record).ok()?);
        rest = after;
    }
    Some(entries)
}

impl BucketStore {
    /// Prepares to save changes. `None` if they need a new snapshot first, because the bucket has none that a recovery
    /// with `key` could read.
    ///
    /// # Errors
    /// [`StoreError::Io`]; [`StoreError::Unavailable`] in an outage, or if the prefix belongs to another registry.
    pub fn change_writer<'a>(
        &'a self,
        key: Option<&'a MetadataKey>,
    ) -> BoxFuture<'a, Result<Option<ChangeWriter>, StoreError>> {
        Box::pin(self.outage.interrupt(async move {
            let access = &self.access;
            let id = self.writer().await?;
            let listing = Listing::of(&*access.bucket, &access.prefix).await?;
            let Some(newest) = listing.newest() else { return Ok(None) };
            let is_readable = match key {
                Some(key) if newest.is_encrypted() => {
                    let first_chunk = 0..newest.size.min(SALT_BYTES + SEALED_BYTES);
                    key.open(&access.range(&newest.place, first_chunk).await?, newest.size).is_some()
                }
                Some(_) => false,
                None => !newest.is_encrypted(),
            };
            let number = listing.next_number(&id);
            Ok(is_readable.then_some(ChangeWriter { id, number }))
        }))
    }

    /// Saves changes as one batch. Returns `false` if they must be saved again by a new writer, because the registry
    /// has got another id.
    ///
    /// # Errors
    /// As [`BucketStore::change_writer`].
    pub fn save_changes<'a>(
        &'a self,
        writer: &'a ChangeWriter,
        changes: &'a [SavedChange],
        key: Option<&'a MetadataKey>,
    ) -> BoxFuture<'a, Result<bool, StoreError>> {
        Box::pin(self.outage.interrupt(async move {
            let BucketAccess { runtime, prefix, .. } = &*self.access;
            let Some(index) = changes.iter().map(|change| change.index).max() else { return Ok(true) };
            // A member that was removed from its cluster must write nothing under the cluster's id.
            if self.writer().await? != writer.id {
                return Ok(false);
            }
            let (bytes, encrypted) = match key {
                Some(key) => (key.seal(&*runtime.entropy, &encode(changes))?, ENCRYPTED),
                None => (encode(changes), ""),
            };
            // The random part keeps a request that arrives late from replacing a later batch.
            let ChangeWriter { id, number } = writer;
            let (time_ms, random) = (runtime.clock.unix_ms(), hex_id(&*runtime.entropy, 4));
            let name = format!("{number:010}-{time_ms}-{id}-{index}-{random}{SUFFIX}{encrypted}");
            self.access.put(&Path::from(format!("{prefix}/metadata/changes/{name}")), bytes.into()).await?;
            // Check the owner again: a recovery that takes the prefix over from now on finds the batch.
            Ok(self.writer().await? == *id)
        }))
    }
}

pub(super) async fn remove(access: &BucketAccess, batches: Vec<Batch>) -> Result<(), StoreError> {
    let removals: Vec<_> = batches.iter().map(|batch| access.remove(&batch.place).boxed()).collect();
    stream::iter(removals).buffer_unordered(AT_ONCE).try_collect().await
}

/// Applies the changes in `batches` to `ledger`, which has the state of `snapshot`.
pub(super) async fn apply(
    bucket: &dyn ObjectStore,
    snapshot: &Saved,
    batches: &[Batch],
    key: Option<&MetadataKey>,
    ledger: &dyn Ledger,
) -> Result<(), StoreError> {
    let reads: Vec<_> = batches.iter().map(|batch| batch.read(bucket, key).boxed()).collect();
    let contents: Vec<_> = stream::iter(reads).buffered(AT_ONCE).try_collect().await?;
    for entry in in_order(snapshot, batches, contents) {
        redo::apply(ledger, entry.time_ms, entry.command).await.map_err(of_ledger)?;
    }
    Ok(())
}

/// The commands that `snapshot` lacks, in the order in which they were applied. `contents` has those of each batch.
fn in_order(snapshot: &Saved, batches: &[Batch], contents: Vec<Vec<JournalEntry>>) -> Vec<JournalEntry> {
    // The members of a cluster are one writer, but may have different numbers.
    let mut ranks = BTreeMap::from([(&snapshot.writer, 0)]);
    for batch in batches {
        let rank = ranks.entry(&batch.writer).or_insert(batch.number);
        *rank = batch.number.min(*rank);
    }
    // A change that was saved twice, after an error, replaces itself.
    let mut changes = BTreeMap::new();
    for (batch, entries) in batches.iter().zip(contents) {
        for change in entries.chunk_by(|one, other| one.index == other.index) {
            let index = change[0].index;
            if batch.writer != snapshot.writer || index > snapshot.index {
                changes.insert((ranks[&batch.writer], &batch.writer, index), change.to_vec());
            }
        }
    }
    changes.into_values().flatten().collect()
}

#[cfg(test)]
mod tests {
    use dockless_meta::Command;

    use super::*;

    /// A change that is known by its time.
    fn change(index: u64, time_ms: u64) -> SavedChange {
        let record = record::encode(time_ms, &Command::ForgetDeletions { before_ms: 0 });
        SavedChange { index, records: vec![record.into()] }
    }

    #[test]
    fn changes_are_applied_once_by_writer_and_index() {
        let snapshot = Saved::parse("0000000007-1-b-40.jsonl.zst".into(), 1).unwrap();
        let saved = [
            ("0000000009-1-a-42-0", vec![change(42, 4)]),
            ("0000000008-1-b-43-0", vec![change(43, 3), change(41, 1)]),
            ("0000000003-1-b-42-0", vec![change(40, 99), change(41, 1), change(42, 2)]),
            ("0000000003-1-b-39-0", vec![change(39, 99)]),
            ("0000000002-1-c-80-0", vec![change(80, 99)]),
        ];
        let (batches, contents): (Vec<_>, Vec<_>) = saved
            .iter()
            .map(|(name, changes)| {
                (Batch::parse(&format!("{name}{SUFFIX}").into()).unwrap(), decode(&encode(changes)).unwrap())
            })
            .filter(|(batch, _)| batch.follows(&snapshot))
            .unzip();
        let times = Vec::from_iter(in_order(&snapshot, &batches, contents).iter().map(|entry| entry.time_ms));
        assert_eq!(times, [1, 2, 3, 4]);
    }

    #[test]
    fn a_batch_with_a_changed_or_missing_byte_is_refused() {
        let bytes = encode(&[change(1, 1), change(2, 2)]);
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert_eq!(decode(&changed), None);
            assert_eq!(decode(&bytes[..at]), None);
        }
    }
}
