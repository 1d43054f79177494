//! A record encodes one write to a volume, both in the log of the node that writes the volume and in the copy of that
//! log that a cluster replicates.
//!
//! ```text
//! CRC-32 u32 of the rest | kind u32: 1 write, 2 zero | sequence u64 | first block u32 | blocks u32 | data of a write
//! ```
//! Integers are little-endian. The sequence numbers of a volume have no gaps, even when another node takes over the
//! writing.

use bytes::Bytes;

use crate::api::IO_BYTES_MAX;
use crate::chunk::BLOCK;

pub(crate) const HEADER_BYTES: usize = 24;

const WRITE: u32 = 1;
const ZERO: u32 = 2;

/// The header of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    pub(crate) sequence: u64,
    /// The first block that is written.
    pub(crate) block: u32,
    /// The number of blocks.
    pub(crate) blocks: u32,
    pub(crate) is_zero: bool,
}

impl RecordHeader {
    /// The length of the whole record.
    pub(crate) const fn bytes(&self) -> usize {
        HEADER_BYTES + if self.is_zero { 0 } else { self.blocks as usize * BLOCK }
    }

    pub(crate) fn encode(&self, data: &[u8]) -> [u8; HEADER_BYTES] {
        let mut header = [0; HEADER_BYTES];
        header[4..8].copy_from_slice(&(if self.is_zero { ZERO } else { WRITE }).to_le_bytes());
        header[8..16].copy_from_slice(&self.sequence.to_le_bytes());
        header[16..20].copy_from_slice(&self.block.to_le_bytes());
        header[20..].copy_from_slice(&self.blocks.to_le_bytes());
        let mut checksum = crc32fast::Hasher::new();
        checksum.update(&header[4..]);
        checksum.update(data);
        header[..4].copy_from_slice(&checksum.finalize().to_le_bytes());
        header
    }

    /// Decodes the header at the beginning of `bytes`, without verifying the checksum.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (words, _) = bytes.first_chunk::<HEADER_BYTES>()?.as_chunks();
        let word = |index: usize| u32::from_le_bytes(words[index]);
        let kind = word(1);
        let sequence = u64::from(word(2)) | u64::from(word(3)) << 32;
        let record = Self { sequence, block: word(4), blocks: word(5), is_zero: kind == ZERO };
        let is_valid_write = kind == WRITE && record.blocks as usize <= IO_BYTES_MAX / BLOCK;
        let has_valid_kind = record.is_zero || is_valid_write;
        let has_valid_range = record.blocks > 0 && record.block.checked_add(record.blocks).is_some();
        (has_valid_kind && has_valid_range).then_some(record)
    }
}

/// Whether a whole record matches its checksum.
pub(crate) fn is_intact(record: &[u8]) -> bool {
    record.split_first_chunk().is_some_and(|(sum, rest)| u32::from_le_bytes(*sum) == crc32fast::hash(rest))
}

/// Splits consecutive records; `None` if one is incomplete.
pub(crate) fn split(mut bytes: Bytes) -> Option<Vec<(RecordHeader, Bytes)>> {
    let mut records = Vec::new();
    while !bytes.is_empty() {
        let record = RecordHeader::decode(&bytes).filter(|record| record.bytes() <= bytes.len())?;
        records.push((record, bytes.split_to(record.bytes())));
    }
    Some(records)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_does_not_change() {
        let record = RecordHeader { sequence: 1 << 32 | 5, block: 6, blocks: 7, is_zero: true };
        let bytes = record.encode(&[]);
        assert_eq!(bytes[4..], [2, 0, 0, 0, 5, 0, 0, 0, 1, 0, 0, 0, 6, 0, 0, 0, 7, 0, 0, 0]);
        assert!(is_intact(&bytes) && !is_intact(&bytes[..23]));
        assert_eq!(RecordHeader::decode(&bytes), Some(record));
    }
}
