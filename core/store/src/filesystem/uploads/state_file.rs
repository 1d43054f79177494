//! The state file of an upload: how much of its data is known to be correct.
//!
//! The file has two slots of 8 KiB, followed by the state of the SHA-256 hash at every 256 KiB of data, 32 bytes each.
//! Each slot holds one record of the upload's progress. If both records are valid, the one with the higher sequence
//! number counts. A write never goes to the slot that was synced last, so an incomplete write only loses the newer
//! record. Layout of a slot, version 1, integers little-endian:
//!
//! ```text
//! 4   "dku1"
//! 4   length of the record
//! 4   CRC-32 of the record, then the record as JSON (`v1::Record`)
//! ```
//!
//! A record with `durable` is written after the data up to its offset was synced. The data of other records may be lost
//! after a power failure, so it is hashed before it is used.

#[cfg(test)]
mod tests;

use std::io;

use dockless_oci::digest::{Digest, Sha256State};
use dockless_oci::hex;
use dockless_runtime::DiskFile;
use dockless_runtime::disk::{read_exact_at, write_all_at};

use crate::chain::recorder::ChainRecorder;
use crate::chain::{PIECE_BYTES_MIN, STATE_BYTES};
use crate::upload::{SUBJECT_BYTES_MAX, UploadStatus};

/// The first bytes of a slot.
pub(crate) const MAGIC: &[u8; 4] = b"dku1";
/// The bytes before the record in a slot: the magic, the length and the CRC-32.
const FRAME_BYTES: usize = 12;

/// Enough for the longest record: a repository of 255 bytes, a user name of 1,024 bytes (six times that in JSON in the
/// worst case), two digests, and the state of a hash.
const SLOT_BYTES: usize = 8192;

/// Slots in a file.
pub(crate) const SLOTS: usize = 2;

/// The offset at which the hash states begin. The code calls them borders: one state for each 256 KiB boundary.
const BORDERS_OFFSET: u64 = (SLOT_BYTES * SLOTS) as u64;

/// The number of hash states that are read at once, which makes 64 KiB.
const BORDERS_READ: usize = 2048;

/// The contents of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SlotContents {
    /// Tells which of two records is newer.
    pub(crate) sequence: u64,
    /// Whether the data was synced before this was written.
    pub(crate) durable: bool,
    /// The status of the upload. Its offset is the length of the data that this record covers.
    pub(crate) status: UploadStatus,
    /// The hash of that data.
    pub(crate) sha256: Sha256State,
    /// The CRC-32 of the hash states that this record covers.
    pub(crate) borders_crc: u32,
    /// The verified digest of the data, if the upload was complete and about to become a blob.
    pub(crate) sealed: Option<Digest>,
}

impl SlotContents {
    /// The number of hash states that this record covers.
    pub(crate) fn borders(&self) -> u64 {
        self.status.offset / PIECE_BYTES_MIN
    }
}

/// The stored form of a record. It never changes.
mod v1 {
    use dockless_oci::digest::Digest;
    use dockless_oci::name::RepositoryName;
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize)]
    pub(super) struct Record {
        pub(super) sequence: u64,
        pub(super) durable: bool,
        pub(super) id: String,
        pub(super) repository: RepositoryName,
        pub(super) subject: String,
        pub(super) hint: Option<String>,
        pub(super) begun_ms: u64,
        pub(super) touched_ms: u64,
        /// The length of the data, which must match the one in `sha256`.
        pub(super) offset: u64,
        /// `Sha256State::to_bytes` in hex.
        pub(super) sha256: String,
        pub(super) borders_crc: u32,
        pub(super) sealed: Option<Digest>,
    }
}

/// Encodes a slot. The result is at most [`SLOT_BYTES`] long.
pub(crate) fn encode(record: &SlotContents) -> Vec<u8> {
    let stored = v1::Record {
        sequence: record.sequence,
        durable: record.durable,
        id: record.status.id.as_str().to_owned(),
        repository: record.status.repository.clone(),
        subject: record.status.subject.clone(),
        hint: record.status.hint.map(|algorithm| algorithm.as_str().to_owned()),
        begun_ms: record.status.begun_ms,
        touched_ms: record.status.touched_ms,
        offset: record.status.offset,
        sha256: hex::encode(&record.sha256.to_bytes()),
        borders_crc: record.borders_crc,
        sealed: record.sealed.clone(),
    };
    let json = serde_json::to_vec(&stored).expect("strings and numbers always serialise");
    assert!(json.len() <= SLOT_BYTES - FRAME_BYTES, "the limits on names keep a record within its slot");
    let mut slot = Vec::with_capacity(FRAME_BYTES + json.len());
    slot.extend_from_slice(MAGIC);
    slot.extend_from_slice(&u32::try_from(json.len()).expect("less than a slot").to_le_bytes());
    slot.extend_from_slice(&crc32fast::hash(&json).to_le_bytes());
    slot.extend_from_slice(&json);
    slot
}

/// Decodes a slot; `None` if it is invalid. Bytes after the record are ignored.
pub(crate) fn decode(slot: &[u8]) -> Option<SlotContents> {
    let rest = slot.strip_prefix(MAGIC)?;
    let (length, rest) = rest.split_first_chunk::<4>()?;
    let (crc, rest) = rest.split_first_chunk::<4>()?;
    let json = rest.get(..usize::try_from(u32::from_le_bytes(*length)).ok()?)?;
    if crc32fast::hash(json) != u32::from_le_bytes(*crc) {
        return None;
    }
    let stored: v1::Record = serde_json::from_slice(json).ok()?;
    let sha256 = Sha256State::from_bytes(&hex::decode(&stored.sha256)?)?;
    if sha256.length() != stored.offset || stored.subject.len() > SUBJECT_BYTES_MAX {
        return None;
    }
    let status = UploadStatus {
        id: stored.id.parse().ok()?,
        repository: stored.repository,
        subject: stored.subject,
        offset: stored.offset,
        begun_ms: stored.begun_ms,
        touched_ms: stored.touched_ms,
        hint: stored.hint.map(|name| name.parse()).transpose().ok()?,
    };
    let sequence = stored.sequence;
    let durable = stored.durable;
    let borders_crc = stored.borders_crc;
    let sealed = stored.sealed;
    Some(SlotContents { sequence, durable, status, sha256, borders_crc, sealed })
}

/// Both slots of a file.
pub(crate) fn read_slots(file: &dyn DiskFile) -> io::Result<[Option<SlotContents>; SLOTS]> {
    let mut bytes = vec![0; SLOT_BYTES * SLOTS];
    let mut filled = 0;
    while filled < bytes.len() {
        match file.read_at(&mut bytes[filled..], filled as u64)? {
            0 => break,
            read => filled += read,
        }
    }
    let (first, second) = bytes.split_at(SLOT_BYTES);
    Ok([decode(first), decode(second)])
}

/// Writes one slot, without syncing.
pub(crate) fn write_slot(file: &dyn DiskFile, slot: usize, record: &SlotContents) -> io::Result<()> {
    assert!(slot < SLOTS, "a state file has two slots");
    write_all_at(file, &encode(record), (slot * SLOT_BYTES) as u64)
}

/// Appends hash states, without syncing. `written` is the number of states that the file already has.
pub(crate) fn write_borders(
    file: &dyn DiskFile,
    written: u64,
    states: &[[u8; STATE_BYTES]],
) -> io::Result<()> {
    write_all_at(file, states.as_flattened(), BORDERS_OFFSET + written * STATE_BYTES as u64)
}

/// The hash states that `record` covers, and their checksum; `None` if the checksum does not match.
pub(crate) fn read_borders(
    file: &dyn DiskFile,
    record: &SlotContents,
) -> Option<(ChainRecorder, crc32fast::Hasher)> {
    let mut chain = ChainRecorder::new();
    let mut crc = crc32fast::Hasher::new();
    let mut states = vec![[0; STATE_BYTES]; BORDERS_READ];
    while chain.borders() < record.borders() {
        let remaining = record.borders() - chain.borders();
        let states = &mut states[..usize::try_from(remaining).unwrap_or(usize::MAX).min(BORDERS_READ)];
        let offset = BORDERS_OFFSET + chain.borders() * STATE_BYTES as u64;
        read_exact_at(file, states.as_flattened_mut(), offset).ok()?;
        crc.update(states.as_flattened());
        states.iter().for_each(|state| chain.push(*state));
    }
    (crc.clone().finalize() == record.borders_crc).then_some((chain, crc))
}
