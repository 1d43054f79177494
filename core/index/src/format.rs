//! The file format of a layer's index, which nodes store and exchange. The index lists the tar entries of the layer,
//! and divides the layer into spans. This is version 1; numbers are little-endian.
//!
//! ```text
//! prefix   "dki1", the length of the head (4), its CRC-32 (4)
//! head     compression (1), layout (1), whether there are several gzip members (1),
//!          the layer's digest and its diff ID, each as text with a length of 2 bytes, the layer's size (8),
//!          the part of the entries, and for each span:
//!            its stored and its decompressed length (4 each), its SHA-256 (32),
//!            the bits and the byte of its checkpoint (1 each), the part of its window
//! parts    the entries, then the windows, each compressed with zstd. The head has their length and CRC-32 (4 each).
//! ```
//!
//! A span is a range of the layer that can be decompressed alone. Its "stored" bytes are the bytes before
//! decompression. To decompress a gzip span, a reader needs its checkpoint (the bit at which it starts) and its window
//! (the 32 KiB of output before it).
//!
//! A part is a section of the file after the head. In the head, "the part of" something means the length and CRC-32 of
//! that section. Only the head stays in memory.

use std::ops::Range;

use bytes::{Buf as _, BufMut as _, Bytes};
use dockless_oci::Digest;

use crate::IndexError;
use crate::compression::Compression;
use crate::entries::{Entries, put_string, take_string};
use crate::gzip::{Checkpoint, Inflater, WINDOW_BYTES};

/// The length of the prefix, which contains the length of the head.
pub const PREFIX_BYTES: usize = 12;
/// The maximum size of an index. A typical index is 1 % of the size of its layer.
pub const INDEX_BYTES_MAX: usize = 256 << 20;
/// The maximum length of a span, both stored and decompressed.
pub(crate) const SPAN_BYTES_MAX: usize = 16 << 20;
/// The maximum size of a tar archive.
pub(crate) const TAR_BYTES_MAX: u64 = 256 << 30;

/// The offset of the CRC-32 in the prefix.
const CRC_START: usize = 8;
const MAGIC: &[u8] = b"dki1";
const COMPRESSIONS: [Compression; 3] = [Compression::None, Compression::Gzip, Compression::Zstd];

/// Which bytes an index divides into spans.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// The spans divide the layer itself. Each span can be downloaded alone.
    Seekable,
    /// The spans divide the tar archive, which a reader gets by decompressing the layer from its beginning.
    Unpacked,
}

/// The head of an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LayerIndex {
    /// The digest of the layer.
    pub digest: Digest,
    /// The size of the layer in bytes.
    pub size: u64,
    /// The digest of its tar archive.
    pub diff_id: Digest,
    /// Its compression.
    pub compression: Compression,
    /// Which bytes are divided into spans.
    pub layout: Layout,
    /// Whether the layer consists of several concatenated gzip streams (members).
    pub(crate) has_several_members: bool,
    pub(crate) entries: Part,
    pub(crate) spans: Vec<Span>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) stored: Range<u64>,
    pub(crate) tar: Range<u64>,
    pub(crate) sha256: [u8; 32],
    pub(crate) checkpoint: Checkpoint,
    pub(crate) window: Part,
}

/// A byte range of the index file after the head, with its CRC-32.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) range: Range<u64>,
    crc: u32,
}

impl Part {
    /// Describes `bytes`. The position is set when the file is decoded.
    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self { range: 0..bytes.len() as u64, crc: crc32fast::hash(bytes) }
    }

    fn check<'a>(&self, bytes: &'a [u8]) -> Result<&'a [u8], IndexError> {
        if crc32fast::hash(bytes) == self.crc { Ok(bytes) } else { Err(IndexError::Damaged) }
    }

    fn put(&self, to: &mut Vec<u8>) {
        to.put_u32_le(length(&self.range) as u32);
        to.put_u32_le(self.crc);
    }

    fn take(rest: &mut &[u8], start: u64) -> Result<Self, IndexError> {
        Ok(Self { range: start..start + u64::from(rest.try_get_u32_le()?), crc: rest.try_get_u32_le()? })
    }
}

impl LayerIndex {
    /// Reads the combined length of the prefix and the head from the first [`PREFIX_BYTES`].
    ///
    /// # Errors
    /// [`IndexError::Damaged`].
    pub fn head_bytes(prefix: &[u8]) -> Result<usize, IndexError> {
        let mut after_magic = prefix.strip_prefix(MAGIC).ok_or(IndexError::Damaged)?;
        let length = PREFIX_BYTES + after_magic.try_get_u32_le()? as usize;
        if length <= INDEX_BYTES_MAX { Ok(length) } else { Err(IndexError::Damaged) }
    }

    /// Decodes a whole file, and checks all its parts.
    ///
    /// # Errors
    /// [`IndexError::Damaged`].
    pub fn decode(file: &[u8]) -> Result<Self, IndexError> {
        let index = Self::decode_head(file)?;
        for part in index.spans.iter().map(|span| &span.window).chain([&index.entries]) {
            part.check(
                file.get(part.range.start as usize..part.range.end as usize).ok_or(IndexError::Damaged)?,
            )?;
        }
        Ok(index)
    }

    /// Decodes the head. `file` only needs to contain the prefix and the head.
    ///
    /// # Errors
    /// [`IndexError::Damaged`].
    pub fn decode_head(file: &[u8]) -> Result<Self, IndexError> {
        let mut head = file.get(CRC_START..Self::head_bytes(file)?).ok_or(IndexError::Damaged)?;
        let parts_start = (CRC_START + head.len()) as u64;
        if head.try_get_u32_le()? != crc32fast::hash(head) {
            return Err(IndexError::Damaged);
        }
        let rest = &mut head;
        let compression = *COMPRESSIONS.get(usize::from(rest.try_get_u8()?)).ok_or(IndexError::Damaged)?;
        let layout = *[Layout::Seekable, Layout::Unpacked]
            .get(usize::from(rest.try_get_u8()?))
            .ok_or(IndexError::Damaged)?;
        let has_several_members = rest.try_get_u8()? != 0;
        let digest = take_digest(rest)?;
        let diff_id = take_digest(rest)?;
        let size = rest.try_get_u64_le()?;
        let entries = Part::take(rest, parts_start)?;
        let mut spans = Vec::<Span>::new();
        while !rest.is_empty() {
            // Each range begins where that of the previous span ends.
            let (stored_start, tar_start, window_start) = match spans.last() {
                Some(last) => (last.stored.end, last.tar.end, last.window.range.end),
                None => (0, 0, entries.range.end),
            };
            let stored = stored_start..stored_start + u64::from(rest.try_get_u32_le()?);
            let tar = tar_start..tar_start + u64::from(rest.try_get_u32_le()?);
            let mut sha256 = [0; 32];
            rest.try_copy_to_slice(&mut sha256)?;
            let checkpoint = Checkpoint { bits: rest.try_get_u8()?, byte: rest.try_get_u8()? };
            let window = Part::take(rest, window_start)?;
            let is_bounded = length(&stored).max(length(&tar)) <= SPAN_BYTES_MAX
                && length(&window.range) <= 2 * WINDOW_BYTES
                && tar.end <= TAR_BYTES_MAX;
            if stored.is_empty() || checkpoint.bits > 7 || !is_bounded {
                return Err(IndexError::Damaged);
            }
            spans.push(Span { stored, tar, sha256, checkpoint, window });
        }
        let index = Self { digest, size, diff_id, compression, layout, has_several_members, entries, spans };
        let is_complete = layout == Layout::Unpacked || index.stored_size() == size;
        if !is_complete || length(&index.entries.range) > INDEX_BYTES_MAX {
            return Err(IndexError::Damaged);
        }
        Ok(index)
    }

    /// Encodes the whole index file.
    pub(crate) fn encode(&self, entries: &[u8], windows: &[u8]) -> Vec<u8> {
        let compression = COMPRESSIONS.iter().take_while(|known| **known != self.compression).count() as u8;
        let mut head =
            vec![compression, (self.layout == Layout::Unpacked).into(), self.has_several_members.into()];
        put_string(&mut head, self.digest.as_str().as_bytes());
        put_string(&mut head, self.diff_id.as_str().as_bytes());
        head.put_u64_le(self.size);
        self.entries.put(&mut head);
        for span in &self.spans {
            head.put_u32_le(length(&span.stored) as u32);
            head.put_u32_le(length(&span.tar) as u32);
            head.put_slice(&span.sha256);
            head.put_slice(&[span.checkpoint.bits, span.checkpoint.byte]);
            span.window.put(&mut head);
        }
        let length = (head.len() as u32).to_le_bytes();
        let crc = crc32fast::hash(&head).to_le_bytes();
        [MAGIC, &length, &crc, &head, entries, windows].concat()
    }

    /// The size of the tar archive.
    #[must_use]
    pub fn tar_size(&self) -> u64 {
        self.spans.last().map_or(0, |span| span.tar.end)
    }

    /// The total stored size of the spans. This is the size of the layer, or of its tar archive for
    /// [`Layout::Unpacked`].
    #[must_use]
    pub fn stored_size(&self) -> u64 {
        self.spans.last().map_or(0, |span| span.stored.end)
    }

    /// The number of spans. The methods below panic for a span that does not exist.
    #[must_use]
    pub fn span_count(&self) -> usize {
        self.spans.len()
    }

    /// The span that contains this offset of the tar archive. For an offset past the end, returns
    /// [`LayerIndex::span_count`].
    #[must_use]
    pub fn span_at_tar(&self, offset: u64) -> usize {
        self.spans.partition_point(|span| span.tar.end <= offset)
    }

    /// The span that contains this offset of the stored bytes. For an offset past the end, returns
    /// [`LayerIndex::span_count`].
    #[must_use]
    pub fn span_at_stored(&self, offset: u64) -> usize {
        self.spans.partition_point(|span| span.stored.end <= offset)
    }

    /// The range of a span in the stored bytes.
    #[must_use]
    pub fn stored_range(&self, span: usize) -> Range<u64> {
        self.spans[span].stored.clone()
    }

    /// The range of a span in the tar archive.
    #[must_use]
    pub fn tar_range(&self, span: usize) -> Range<u64> {
        self.spans[span].tar.clone()
    }

    /// The range of a span's window in the index file.
    #[must_use]
    pub fn window_range(&self, span: usize) -> Range<u64> {
        self.spans[span].window.range.clone()
    }

    /// The range of the entries in the index file.
    #[must_use]
    pub fn entries_range(&self) -> Range<u64> {
        self.entries.range.clone()
    }

    /// The entries, from the bytes of [`LayerIndex::entries_range`].
    ///
    /// # Errors
    /// [`IndexError::Damaged`].
    pub fn entries(&self, bytes: &[u8]) -> Result<Entries, IndexError> {
        Entries::decompress(self.entries.check(bytes)?, self.tar_size())
    }

    /// Whether these are the stored bytes of a span.
    #[must_use]
    pub fn verify(&self, span: usize, stored: &[u8]) -> bool {
        let span = &self.spans[span];
        stored.len() == length(&span.stored) && span_sha256(stored) == span.sha256
    }

    /// Decompresses a verified span into its range of the tar archive. `window` has the bytes of
    /// [`LayerIndex::window_range`].
    ///
    /// # Errors
    /// [`IndexError::Damaged`].
    pub fn decompress(&self, span: usize, stored: Bytes, window: &[u8]) -> Result<Bytes, IndexError> {
        let length = length(&self.spans[span].tar);
        let tar = match (self.layout, self.compression) {
            _ if length == 0 => Some(Bytes::new()),
            (Layout::Unpacked, _) | (_, Compression::None) => Some(stored),
            (_, Compression::Zstd) => zstd::bulk::decompress(&stored, length).ok().map(Bytes::from),
            (_, Compression::Gzip) => {
                let window = self.window(span, window)?;
                Inflater::resume(self.spans[span].checkpoint, &window, &stored, length)
                    .ok()
                    .map(Inflater::into_output)
            }
        };
        tar.filter(|tar| tar.len() == length).ok_or(IndexError::Damaged)
    }

    pub(crate) fn window(&self, span: usize, bytes: &[u8]) -> Result<Vec<u8>, IndexError> {
        let window = zstd::bulk::decompress(self.spans[span].window.check(bytes)?, WINDOW_BYTES);
        window.ok().filter(|window| window.len() == WINDOW_BYTES).ok_or(IndexError::Damaged)
    }
}

pub(crate) fn span_sha256(stored: &[u8]) -> [u8; 32] {
    let mut sha256 = [0; 32];
    for (to, byte) in sha256.iter_mut().zip(Digest::sha256(stored).bytes()) {
        *to = byte;
    }
    sha256
}

fn length(range: &Range<u64>) -> usize {
    (range.end - range.start) as usize
}

fn take_digest(rest: &mut &[u8]) -> Result<Digest, IndexError> {
    let text = std::str::from_utf8(take_string(rest)?).map_err(|_| IndexError::Damaged)?;
    Digest::parse(text).map_err(|_| IndexError::Damaged)
}
