//! A frame: the records of one append to the journal, with a checksum. The journal is the write-ahead log of a node's
//! metadata database. Each record is one numbered command.
//!
//! ```text
//! magic "DKF1" | payload bytes u32 | first number u64 | records u32 | CRC-32 u32 | payload
//! payload: records times (record bytes u32 | record)
//! ```
//! Integers are little-endian. The CRC-32 (IEEE) is over the three fields before it and the payload. A frame is synced
//! before the next one is written, so a crash can damage only the last frame. In that case, none of that frame's
//! commands has been acknowledged.

use crate::record::ENTRY_BYTES_MAX;

/// Begins every frame. A manifest inside a record cannot be mistaken for a frame: the highest byte of a valid payload
/// length is a control character, which JSON does not allow.
pub(super) const MAGIC: [u8; 4] = *b"DKF1";

/// Bytes before the payload.
pub const FRAME_HEADER_BYTES: usize = 24;

// Offsets of the fields of the header.
const PAYLOAD_BYTES_AT: usize = 4;
const FIRST_AT: usize = 8;
const COUNT_AT: usize = 16;
const CHECKSUM_AT: usize = 20;

/// A batch (the records of one frame) takes no more records once it has this many bytes, so that an append is one short
/// sequential write.
pub const BATCH_BYTES: usize = 8 << 20;

/// The maximum number of records in a frame. All commands that can wait in the writer's queue fit into one frame.
pub const FRAME_RECORDS_MAX: usize = 4_096;

/// The maximum payload in bytes: a nearly full batch, one record of the maximum size, and the lengths of all records.
pub const FRAME_BYTES_MAX: usize = BATCH_BYTES + ENTRY_BYTES_MAX + 4 * FRAME_RECORDS_MAX;

/// A decoded frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The number of its first record.
    pub first: u64,
    /// Its records, with consecutive numbers.
    pub records: Vec<&'a [u8]>,
}

/// The header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) payload_bytes: usize,
    pub(super) first: u64,
    pub(super) count: usize,
    checksum: u32,
}

/// Errors of decoding a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The input ends before the frame does.
    #[error("the frame is cut short")]
    Truncated,
    /// A field is invalid.
    #[error("the frame has a bad {0}")]
    Invalid(&'static str),
}

/// Encodes a frame.
///
/// # Panics
/// If the records exceed the limits of a frame.
#[must_use]
pub fn encode(first: u64, records: &[Vec<u8>]) -> Vec<u8> {
    let payload_bytes = records.iter().map(|record| 4 + record.len()).sum::<usize>();
    assert!(
        payload_bytes <= FRAME_BYTES_MAX && records.len() <= FRAME_RECORDS_MAX,
        "a batch over its limits"
    );
    let mut frame = Vec::with_capacity(FRAME_HEADER_BYTES + payload_bytes);
    frame.extend_from_slice(&MAGIC);
    frame.extend_from_slice(&encode_length(payload_bytes));
    frame.extend_from_slice(&first.to_le_bytes());
    frame.extend_from_slice(&encode_length(records.len()));
    frame.extend_from_slice(&[0; 4]);
    for record in records {
        frame.extend_from_slice(&encode_length(record.len()));
        frame.extend_from_slice(record);
    }
    let checksum = checksum(&frame[..FRAME_HEADER_BYTES], &frame[FRAME_HEADER_BYTES..]);
    frame[CHECKSUM_AT..FRAME_HEADER_BYTES].copy_from_slice(&checksum.to_le_bytes());
    frame
}

/// Decodes the frame at the beginning of `bytes`; also returns its length.
///
/// # Errors
/// If there is no valid frame.
pub fn decode(bytes: &[u8]) -> Result<(Frame<'_>, usize), FrameError> {
    let header = decode_header(bytes)?;
    let length = FRAME_HEADER_BYTES + header.payload_bytes;
    let payload = bytes.get(FRAME_HEADER_BYTES..length).ok_or(FrameError::Truncated)?;
    if checksum(&bytes[..FRAME_HEADER_BYTES], payload) != header.checksum {
        return Err(FrameError::Invalid("checksum"));
    }
    Ok((Frame { first: header.first, records: split_records(payload, header.count)? }, length))
}

/// Decodes the header.
pub(super) fn decode_header(bytes: &[u8]) -> Result<Header, FrameError> {
    let (header, _) = bytes.split_first_chunk::<FRAME_HEADER_BYTES>().ok_or(FrameError::Truncated)?;
    if header[..MAGIC.len()] != MAGIC {
        return Err(FrameError::Invalid("beginning"));
    }
    let u32_at = |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
    let payload_bytes = usize::try_from(u32_at(PAYLOAD_BYTES_AT)).unwrap_or(usize::MAX);
    let count = usize::try_from(u32_at(COUNT_AT)).unwrap_or(usize::MAX);
    if payload_bytes > FRAME_BYTES_MAX {
        return Err(FrameError::Invalid("length"));
    }
    if count == 0 || count > FRAME_RECORDS_MAX {
        return Err(FrameError::Invalid("number of records"));
    }
    let first = u64::from(u32_at(FIRST_AT)) | u64::from(u32_at(FIRST_AT + 4)) << 32;
    // The first command has number 1, and the number after the last one must fit in 64 bits.
    if first == 0 || first.checked_add(count as u64).is_none() {
        return Err(FrameError::Invalid("first number"));
    }
    Ok(Header { payload_bytes, first, count, checksum: u32_at(CHECKSUM_AT) })
}

fn split_records(mut payload: &[u8], count: usize) -> Result<Vec<&[u8]>, FrameError> {
    let mut records = Vec::with_capacity(count);
    for _ in 0..count {
        let (length, rest) = payload.split_first_chunk::<4>().ok_or(FrameError::Invalid("record length"))?;
        let length = usize::try_from(u32::from_le_bytes(*length)).unwrap_or(usize::MAX);
        let (record, rest) = rest.split_at_checked(length).ok_or(FrameError::Invalid("record length"))?;
        records.push(record);
        payload = rest;
    }
    if payload.is_empty() { Ok(records) } else { Err(FrameError::Invalid("payload")) }
}

fn checksum(header: &[u8], payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&header[PAYLOAD_BYTES_AT..CHECKSUM_AT]);
    hasher.update(payload);
    hasher.finalize()
}

/// Encodes a length inside a frame, which is always far below 4 GiB.
fn encode_length(length: usize) -> [u8; 4] {
    u32::try_from(length).expect("lengths inside a frame are below FRAME_BYTES_MAX").to_le_bytes()
}
