//! A segment: one file of the journal, with a header and frames. The journal is the write-ahead log of a node's
//! metadata database. A frame is a batch of numbered records with a checksum. The header is:
//!
//! ```text
//! magic "DOCKJRNL" | version u32 = 1 | first number u64 | CRC-32 u32 of all before it
//! ```
//! The first number is the number of the segment's first record. The file name is that number in 20 digits, so that
//! names sort like numbers.

use std::sync::Arc;

use dockless_runtime::disk::{DiskFile, read_exact_at};

use super::error::{JournalError, io_error};
use super::frame::{self, FRAME_BYTES_MAX, FRAME_HEADER_BYTES, Frame, FrameError};

const MAGIC: [u8; 8] = *b"DOCKJRNL";
const VERSION: u32 = 1;

/// Bytes before the first frame.
pub const SEGMENT_HEADER_BYTES: usize = 24;

// Offsets of the fields of the header.
const VERSION_AT: usize = 8;
const FIRST_AT: usize = 12;
const CHECKSUM_AT: usize = 20;

/// Bytes that are read at once.
const CHUNK_BYTES: usize = 1 << 20;

/// Encodes the header of a segment.
#[must_use]
pub fn encode_header(first: u64) -> [u8; SEGMENT_HEADER_BYTES] {
    let mut header = [0; SEGMENT_HEADER_BYTES];
    header[..VERSION_AT].copy_from_slice(&MAGIC);
    header[VERSION_AT..FIRST_AT].copy_from_slice(&VERSION.to_le_bytes());
    header[FIRST_AT..CHECKSUM_AT].copy_from_slice(&first.to_le_bytes());
    let checksum = crc32fast::hash(&header[..CHECKSUM_AT]);
    header[CHECKSUM_AT..].copy_from_slice(&checksum.to_le_bytes());
    header
}

/// Decodes the header of a segment; returns its first number.
///
/// # Errors
/// If it is incomplete, damaged or of an unknown version.
pub fn decode_header(bytes: &[u8]) -> Result<u64, FrameError> {
    let (header, _) = bytes.split_first_chunk::<SEGMENT_HEADER_BYTES>().ok_or(FrameError::Truncated)?;
    let u32_at = |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
    if header[..VERSION_AT] != MAGIC || crc32fast::hash(&header[..CHECKSUM_AT]) != u32_at(CHECKSUM_AT) {
        return Err(FrameError::Invalid("segment header"));
    }
    if u32_at(VERSION_AT) != VERSION {
        return Err(FrameError::Invalid("segment version: a later release wrote it"));
    }
    Ok(u64::from(u32_at(FIRST_AT)) | u64::from(u32_at(FIRST_AT + 4)) << 32)
}

/// The file name of the segment that begins with this number.
pub(super) fn file_name(first: u64) -> String {
    format!("{first:020}.log")
}

/// The first number of a segment, from its file name.
pub(super) fn parse_file_name(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".log")?;
    if digits.len() != 20 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok()
}

/// Reads the frames of a segment in order.
pub(super) struct SegmentReader {
    file: Arc<dyn DiskFile>,
    size: u64,
    /// Where the next frame begins.
    offset: u64,
    /// A part of the file that begins at `offset - consumed`.
    buffer: Vec<u8>,
    /// The number of bytes at the start of `buffer` that have already been decoded.
    consumed: usize,
}

/// The next part of a segment.
pub(super) enum Next<'a> {
    Frame(Frame<'a>),
    End,
    /// There are more bytes, but not a valid frame.
    Bad(FrameError),
}

impl SegmentReader {
    /// Starts after the header.
    pub(super) fn new(file: Arc<dyn DiskFile>) -> Result<Self, JournalError> {
        let size = file.stat().map_err(io_error("read"))?.size;
        Ok(Self { file, size, offset: SEGMENT_HEADER_BYTES as u64, buffer: Vec::new(), consumed: 0 })
    }

    /// Where the next frame begins.
    pub(super) const fn offset(&self) -> u64 {
        self.offset
    }

    /// The size of the file when it was opened.
    pub(super) const fn size(&self) -> u64 {
        self.size
    }

    /// Reads the next frame. After [`Next::Bad`] the position does not change.
    pub(super) fn next(&mut self) -> Result<Next<'_>, JournalError> {
        if self.offset >= self.size {
            return Ok(Next::End);
        }
        self.fill(FRAME_HEADER_BYTES)?;
        let wanted = match frame::decode_header(&self.buffer[self.consumed..]) {
            Ok(header) => FRAME_HEADER_BYTES + header.payload_bytes,
            Err(error) => return Ok(Next::Bad(error)),
        };
        self.fill(wanted)?;
        match frame::decode(&self.buffer[self.consumed..]) {
            Ok((frame, length)) => {
                self.consumed += length;
                self.offset += length as u64;
                Ok(Next::Frame(frame))
            }
            Err(error) => Ok(Next::Bad(error)),
        }
    }

    /// Whether a later append follows the invalid frame that [`Next::Bad`] has reported.
    pub(super) fn holds_a_later_frame(&mut self) -> Result<bool, JournalError> {
        let remaining = usize::try_from(self.size - self.offset).unwrap_or(usize::MAX);
        // If more bytes remain than one frame can have, the invalid frame cannot be the last append.
        if remaining > FRAME_HEADER_BYTES + FRAME_BYTES_MAX {
            return Ok(true);
        }
        self.fill(remaining)?;
        let bytes = &self.buffer[self.consumed..];
        let is_frame_at =
            |at: usize| bytes[at..].starts_with(&frame::MAGIC) && frame::decode(&bytes[at..]).is_ok();
        Ok((1..bytes.len()).any(is_frame_at))
    }

    /// Fills the buffer with at least `wanted` bytes after `offset`, or with the rest of the file.
    fn fill(&mut self, wanted: usize) -> Result<(), JournalError> {
        let buffered = self.buffer.len() - self.consumed;
        let remaining = usize::try_from(self.size - self.offset).unwrap_or(usize::MAX);
        if buffered >= wanted.min(remaining) {
            return Ok(());
        }
        self.buffer.drain(..self.consumed);
        self.consumed = 0;
        let target = wanted.max(CHUNK_BYTES).min(remaining);
        self.buffer.resize(target, 0);
        let from = self.offset + buffered as u64;
        read_exact_at(&*self.file, &mut self.buffer[buffered..], from).map_err(io_error("read"))
    }
}
