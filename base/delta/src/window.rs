//! The format of a window, and how it is applied. Numbers are little-endian.
//!
//! | bytes | field |
//! | --- | --- |
//! | 4 | [`MAGIC`] |
//! | 4 | the length of the window |
//! | 8, 4 | the offset and length of its range of the target |
//! | 4 | the CRC-32 of that range |
//! | 1, … | the length of the base's name, and the name |
//! | 1, … | the number of excerpts of the base. Each has a bit offset (8), a length (4), what begins there (1), and within a block its header |
//! | … | a zstd frame with the tokens of the range, whose prefix is the tokens of the excerpts. Without excerpts, the range itself |
//! | 4 | the CRC-32 of all bytes before |

use std::ops::Range;

use zstd::zstd_safe::DCtx;

use crate::assembler::{assemble, take};
use crate::huffman::BlockHeader;
use crate::tokenizer::{Cursor, Next};
use crate::{DeltaError, window_buffer};

const MAGIC: [u8; 4] = *b"DLD1";

/// The bytes from which [`WindowHead::parse`] reads.
pub const HEAD_BYTES: usize = 20;

/// A window covers up to this many bytes of the target, and about as many of its tokens. A client gets its bytes in
/// such steps.
pub(crate) const TARGET_BYTES_MAX: usize = 4 << 20;

/// The most bytes of the base that a window uses, and the most tokens: room for content from many places.
pub(crate) const BASE_BYTES_MAX: usize = 3 * TARGET_BYTES_MAX;

/// The length of the longest window.
pub const WINDOW_BYTES_MAX: usize = TARGET_BYTES_MAX + 1024;

/// The beginning of a window: enough to skip it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WindowHead {
    /// The length of the window, at most [`WINDOW_BYTES_MAX`].
    pub bytes: usize,
    /// The bytes of the target that it rebuilds; not empty.
    pub target: Range<u64>,
}

/// A part of a delta, which rebuilds a range of the target without the other parts.
#[derive(Clone, Debug)]
pub struct Window {
    /// The name of the base, as given to the [`Encoder`](crate::Encoder).
    pub base: String,
    /// The bytes of the target that it rebuilds.
    pub target: Range<u64>,
    pub(crate) checksum: u32,
    pub(crate) excerpts: Vec<Excerpt>,
    pub(crate) patch: Vec<u8>,
}

/// Consecutive bytes of the base.
#[derive(Clone, Debug)]
pub(crate) struct Excerpt {
    pub(crate) start: Cursor,
    pub(crate) bytes: usize,
}

impl WindowHead {
    /// Reads the first [`HEAD_BYTES`] of a window for a target of `target_size` bytes.
    pub fn parse(mut bytes: &[u8], target_size: u64) -> Result<Self, DeltaError> {
        if take(&mut bytes).ok_or(DeltaError::Damaged)? != MAGIC {
            return Err(DeltaError::UnknownFormat);
        }
        let mut read = || {
            let length = u32::from_le_bytes(take(&mut bytes)?) as usize;
            let (start, covered) =
                (u64::from_le_bytes(take(&mut bytes)?), u32::from_le_bytes(take(&mut bytes)?));
            let is_valid = (HEAD_BYTES + 4..=WINDOW_BYTES_MAX).contains(&length)
                && (1..=TARGET_BYTES_MAX).contains(&(covered as usize));
            is_valid.then_some(Self { bytes: length, target: start..start.checked_add(covered.into())? })
        };
        let head = read().ok_or(DeltaError::Damaged)?;
        if head.target.end > target_size { Err(DeltaError::TooLong) } else { Ok(head) }
    }
}

impl Window {
    /// Reads the window with which `bytes` begin, and advances them past it. The target has `target_size` bytes.
    pub fn take(bytes: &mut &[u8], target_size: u64) -> Result<Self, DeltaError> {
        let head = WindowHead::parse(bytes, target_size)?;
        let whole = bytes.split_off(..head.bytes).and_then(<[u8]>::split_last_chunk);
        let intact = whole.filter(|(fields, checksum)| crc32fast::hash(fields).to_le_bytes() == **checksum);
        intact
            .and_then(|(fields, _)| Self::parse(head.target, &fields[HEAD_BYTES..]))
            .ok_or(DeltaError::Damaged)
    }

    fn parse(target: Range<u64>, mut fields: &[u8]) -> Option<Self> {
        let checksum = u32::from_le_bytes(take(&mut fields)?);
        let [length] = take(&mut fields)?;
        let base = str::from_utf8(fields.split_off(..usize::from(length))?).ok()?.to_owned();
        let [count] = take(&mut fields)?;
        let excerpts = (0..count).map(|_| Excerpt::take(&mut fields)).collect::<Option<Vec<_>>>()?;
        let base_bytes: u64 = excerpts.iter().map(|excerpt| excerpt.bytes as u64).sum();
        (base_bytes <= BASE_BYTES_MAX as u64).then(|| Self {
            base,
            target,
            checksum,
            excerpts,
            patch: fields.to_vec(),
        })
    }

    /// The window as a delta has it.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = [MAGIC, [0; 4]].concat();
        bytes.extend(self.target.start.to_le_bytes());
        bytes.extend(((self.target.end - self.target.start) as u32).to_le_bytes());
        bytes.extend(self.checksum.to_le_bytes());
        bytes.push(self.base.len() as u8);
        bytes.extend_from_slice(self.base.as_bytes());
        bytes.push(self.excerpts.len() as u8);
        self.excerpts.iter().for_each(|excerpt| excerpt.write(&mut bytes));
        bytes.extend_from_slice(&self.patch);
        let length = bytes.len() as u32 + 4;
        bytes[4..8].copy_from_slice(&length.to_le_bytes());
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        bytes
    }

    /// The ranges of the base that [`Window::rebuild`] needs, some MiB in all. They may be beyond its end.
    #[must_use]
    pub fn base_ranges(&self) -> Vec<Range<u64>> {
        self.excerpts.iter().map(Excerpt::range).collect()
    }

    /// The bytes of [`Window::target`], from those of [`Window::base_ranges`] in a row. Their checksum protects against
    /// accidents only: the caller must verify the digest of the layer.
    pub fn rebuild(&self, base: &[u8]) -> Result<Vec<u8>, DeltaError> {
        let length = (self.target.end - self.target.start) as usize;
        let bytes =
            if self.excerpts.is_empty() { Some(self.patch.clone()) } else { self.patched(base, length)? };
        bytes
            .filter(|bytes| bytes.len() == length && crc32fast::hash(bytes) == self.checksum)
            .ok_or(DeltaError::WrongBase)
    }

    fn patched(&self, base: &[u8], length: usize) -> Result<Option<Vec<u8>>, DeltaError> {
        let prefix = self.base_tokens(base)?;
        let mut tokens = window_buffer();
        let mut context = DCtx::create();
        let patched = context.ref_prefix(&prefix).and_then(|_| context.decompress(&mut tokens, &self.patch));
        Ok(patched.ok().and_then(|_| assemble(&tokens, length)))
    }

    /// The tokens of the excerpts, whose bytes are in a row.
    pub(crate) fn base_tokens(&self, mut base: &[u8]) -> Result<Vec<u8>, DeltaError> {
        let mut tokens = window_buffer();
        for excerpt in &self.excerpts {
            let bytes = base.split_off(..excerpt.bytes).ok_or(DeltaError::WrongSize)?;
            excerpt.start.clone().tokenize(bytes, &mut tokens, BASE_BYTES_MAX);
        }
        Ok(tokens)
    }
}

impl Excerpt {
    fn range(&self) -> Range<u64> {
        self.start.byte()..self.start.byte() + self.bytes as u64
    }

    fn take(fields: &mut &[u8]) -> Option<Self> {
        // No layer is that long, and sums of offsets cannot overflow.
        let bit = Some(u64::from_le_bytes(take(fields)?)).filter(|bit| *bit < 1 << 60)?;
        let bytes = u32::from_le_bytes(take(fields)?) as usize;
        let next = match take(fields)? {
            [0] => Next::Member,
            [1] => Next::Block,
            [2] => Next::Symbols(BlockHeader::take(fields)?.0),
            [3] => Next::Trailer,
            [4] => Next::Other,
            _ => return None,
        };
        Some(Self { start: Cursor { bit, next }, bytes })
    }

    fn write(&self, fields: &mut Vec<u8>) {
        fields.extend(self.start.bit.to_le_bytes());
        fields.extend((self.bytes as u32).to_le_bytes());
        match &self.start.next {
            Next::Member => fields.push(0),
            Next::Block => fields.push(1),
            Next::Symbols(header) => fields.extend([2].iter().chain(&*header.bytes)),
            Next::Trailer => fields.push(3),
            Next::Other => fields.push(4),
        }
    }
}
