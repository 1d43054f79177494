//! Builds the index of a layer in one pass, dividing the layer into spans that can be decompressed independently. The
//! same layer always gives the same spans.
//!
//! The "stored" bytes of a span are its bytes as a reader fetches them, which are usually compressed. To start in the
//! middle of a gzip stream, a span also needs a checkpoint (the bit at which it starts) and a window (the 32 KiB of
//! output before it).

use dockless_oci::digest::Hasher;
use dockless_oci::{Algorithm, Digest};

use crate::compression::{Compression, Decompressor};
use crate::entries::Collector;
use crate::format::{
    INDEX_BYTES_MAX, LayerIndex, Layout, Part, SPAN_BYTES_MAX, Span, TAR_BYTES_MAX, span_sha256,
};
use crate::gzip::{Checkpoint, Inflater, Pause, sparse_window};
use crate::{IndexError, refused};

/// The target length of a span in the tar archive. It is multiplied by the layer's size in GiB, up to 4. With smaller
/// spans a container start downloads less, but the index is larger.
const SPAN_BYTES: usize = 1 << 20;
/// A layer may decompress to this multiple of its size, plus [`TAR_BYTES_FREE`]. Real layers stay below ten times.
const RATIO_MAX: u64 = 100;
/// The decompressed size that every layer is allowed, however small it is.
const TAR_BYTES_FREE: u64 = 256 << 20;

/// Builds an index from the bytes of a layer, pushed in order. The caller must verify the layer's digest.
pub struct Builder {
    digest: Digest,
    size: u64,
    layout: Layout,
    compression: Compression,
    /// `None` until the first bytes have revealed the compression.
    codec: Option<Codec>,
    /// The stored bytes of the current span, and any input after them that is not processed yet.
    pending: Vec<u8>,
    spans: Spans,
    /// See [`Builder::with_digest_of_input`].
    is_digest_of_input: bool,
}

enum Codec {
    /// Spans of fixed length.
    FixedSpans(Decompressor),
    /// Spans of whole zstd frames.
    ZstdFrames(Decompressor),
    /// Spans of whole deflate blocks. The first span is the gzip header.
    DeflateBlocks(Inflater, Checkpoint),
}

/// The finished spans and the entries collected so far.
struct Spans {
    done: Vec<Span>,
    /// The compressed windows of the finished spans, concatenated.
    windows: Vec<u8>,
    entries: Collector,
    /// Computes the diff ID, the digest of the tar archive. `None` if the diff ID equals the digest of the layer.
    diff_id: Option<Hasher>,
    span_bytes: usize,
    tar_bytes_max: u64,
}

impl Builder {
    /// Begins the index of a layer.
    ///
    /// # Errors
    /// The zstd encoder cannot be allocated.
    pub fn new(digest: Digest, size: u64, layout: Layout) -> Result<Self, IndexError> {
        let spans = Spans {
            done: Vec::new(),
            windows: Vec::new(),
            entries: Collector::new()?,
            diff_id: Some(Hasher::new(Algorithm::Sha256)),
            span_bytes: SPAN_BYTES * size.div_ceil(1 << 30).clamp(1, 4) as usize,
            tar_bytes_max: size.saturating_mul(RATIO_MAX).saturating_add(TAR_BYTES_FREE).min(TAR_BYTES_MAX),
        };
        Ok(Self {
            digest,
            size,
            layout,
            compression: Compression::None,
            codec: None,
            pending: Vec::new(),
            spans,
            is_digest_of_input: false,
        })
    }

    /// States whether the layer's digest is the digest of the pushed bytes. For an encrypted layer it is not.
    ///
    /// If it is, and the layer is not compressed, the digest also serves as the diff ID, which saves hashing the
    /// archive again.
    #[must_use]
    pub fn with_digest_of_input(self, is_digest_of_input: bool) -> Self {
        Self { is_digest_of_input, ..self }
    }

    /// Takes the next bytes.
    ///
    /// # Errors
    /// [`IndexError::Refused`], [`IndexError::NotSeekable`].
    pub fn push(&mut self, mut bytes: &[u8]) -> Result<(), IndexError> {
        let Self { pending, spans, .. } = self;
        match &mut self.codec {
            None => {
                pending.extend_from_slice(bytes);
                if pending.len() >= 4 {
                    self.begin()?;
                }
            }
            Some(Codec::FixedSpans(decompressor)) => {
                while let Some(mut tar) = decompressor.step(&mut bytes)? {
                    while !tar.is_empty() {
                        let room = spans.span_bytes - pending.len();
                        let (part, rest) = tar.split_at(tar.len().min(room));
                        tar = rest;
                        spans.take_tar(part)?;
                        pending.extend_from_slice(part);
                        if pending.len() == spans.span_bytes {
                            spans.close(pending, Checkpoint::default(), &[])?;
                            pending.clear();
                        }
                    }
                }
            }
            Some(Codec::ZstdFrames(decompressor)) => loop {
                let before = bytes;
                if decompressor.step(&mut bytes)?.is_none() {
                    break;
                }
                pending.extend_from_slice(&before[..before.len() - bytes.len()]);
                spans.take_tar(decompressor.output())?;
                if spans.is_full(pending.len(), 0)? && decompressor.may_end() {
                    spans.close(pending, Checkpoint::default(), &[])?;
                    pending.clear();
                }
            },
            Some(Codec::DeflateBlocks(inflater, checkpoint)) => {
                pending.extend_from_slice(bytes);
                loop {
                    let pause = inflater.run(pending)?;
                    let used = if pause == Pause::InputUsedUp { pending.len() } else { inflater.consumed };
                    let is_full = spans.is_full(used, inflater.output().len())?;
                    match pause {
                        Pause::InputUsedUp => break,
                        Pause::OutputFull => inflater.grow(SPAN_BYTES / 2),
                        // End the span at this block boundary if the span is full, or if it is the gzip header.
                        Pause::Block(bits) if used > 0 && (is_full || spans.done.is_empty()) => {
                            spans.close_blocks(inflater, *checkpoint, &pending[..used])?;
                            *checkpoint = Checkpoint { bits, byte: pending[used - 1] };
                            pending.drain(..used);
                            inflater.next_span();
                        }
                        Pause::Block(_) => {}
                    }
                }
            }
        }
        Ok(())
    }

    /// Chooses the codec from the first bytes, and then processes those bytes.
    fn begin(&mut self) -> Result<(), IndexError> {
        self.compression = Compression::of(&self.pending);
        let is_plain = self.is_digest_of_input && self.compression == Compression::None;
        if is_plain && self.digest.algorithm() == Algorithm::Sha256 {
            self.spans.diff_id = None;
        }
        self.codec = Some(match (self.layout, self.compression) {
            (Layout::Seekable, Compression::Gzip) => {
                Codec::DeflateBlocks(Inflater::new(), Checkpoint::default())
            }
            (Layout::Seekable, Compression::Zstd) => Codec::ZstdFrames(Decompressor::new(self.compression)?),
            _ => Codec::FixedSpans(Decompressor::new(self.compression)?),
        });
        let start = std::mem::take(&mut self.pending);
        self.push(&start)
    }

    /// Finishes the index, and returns the bytes of its file.
    ///
    /// # Errors
    /// The layer is incomplete, or exceeds a limit.
    pub fn finish(mut self) -> Result<Vec<u8>, IndexError> {
        if self.codec.is_none() {
            self.begin()?;
        }
        let mut spans = self.spans;
        let mut has_several_members = false;
        let is_complete = match self.codec {
            Some(Codec::DeflateBlocks(inflater, checkpoint)) => {
                spans.close_blocks(&inflater, checkpoint, &self.pending)?;
                has_several_members = inflater.members > 1;
                inflater.is_between_members() && inflater.consumed == self.pending.len()
            }
            Some(Codec::FixedSpans(mut decompressor) | Codec::ZstdFrames(mut decompressor)) => {
                spans.close(&self.pending, Checkpoint::default(), &[])?;
                decompressor.may_end()
            }
            None => true,
        };
        if !is_complete {
            return Err(refused("cannot be decompressed: it ends too early"));
        }
        let entries = spans.entries.finish()?;
        let index = LayerIndex {
            diff_id: spans.diff_id.map_or_else(|| self.digest.clone(), Hasher::finish),
            digest: self.digest,
            size: self.size,
            compression: self.compression,
            layout: self.layout,
            has_several_members,
            entries: Part::of(&entries),
            spans: spans.done,
        };
        let file = index.encode(&entries, &spans.windows);
        if file.len() > INDEX_BYTES_MAX { Err(too_large()) } else { Ok(file) }
    }
}

impl Spans {
    /// Passes decompressed bytes to the hasher of the diff ID and to the collector of the entries.
    fn take_tar(&mut self, tar: &[u8]) -> Result<(), IndexError> {
        if self.entries.position + tar.len() as u64 > self.tar_bytes_max {
            let limit = self.tar_bytes_max >> 20;
            return Err(refused(format!("decompresses to more than {limit} MiB, the limit for its size")));
        }
        if let Some(diff_id) = &mut self.diff_id {
            diff_id.update(tar);
        }
        self.entries.push(tar)
    }

    /// The start of the current span: its offset in the stored bytes, and in the tar archive.
    fn start(&self) -> (u64, u64) {
        self.done.last().map_or((0, 0), |last| (last.stored.end, last.tar.end))
    }

    /// Whether the current span is long enough to end. `stored` is its stored length, and `tar` is the number of its
    /// decompressed bytes that have not been passed to `take_tar` yet.
    fn is_full(&self, stored: usize, tar: usize) -> Result<bool, IndexError> {
        let (_, tar_start) = self.start();
        let tar_length = tar + (self.entries.position - tar_start) as usize;
        let length = stored.max(tar_length);
        if length > SPAN_BYTES_MAX {
            return Err(IndexError::NotSeekable);
        }
        Ok(length >= self.span_bytes)
    }

    /// Finishes a span of a gzip layer. The first span is the gzip header, which needs no window.
    fn close_blocks(
        &mut self,
        inflater: &Inflater,
        checkpoint: Checkpoint,
        stored: &[u8],
    ) -> Result<(), IndexError> {
        self.take_tar(inflater.output())?;
        if self.done.is_empty() {
            return self.close(stored, checkpoint, &[]);
        }
        let window = sparse_window(checkpoint, inflater.window(), stored)?;
        self.close(
            stored,
            checkpoint,
            &zstd::bulk::compress(&window, 3).map_err(|error| refused(error.to_string()))?,
        )
    }

    /// Finishes the current span, unless it is empty.
    fn close(&mut self, stored: &[u8], checkpoint: Checkpoint, window: &[u8]) -> Result<(), IndexError> {
        if stored.is_empty() {
            return Ok(());
        }
        let (stored_start, tar_start) = self.start();
        self.done.push(Span {
            stored: stored_start..stored_start + stored.len() as u64,
            tar: tar_start..self.entries.position,
            sha256: span_sha256(stored),
            checkpoint,
            window: Part::of(window),
        });
        self.windows.extend_from_slice(window);
        if self.windows.len() > INDEX_BYTES_MAX { Err(too_large()) } else { Ok(()) }
    }
}

fn too_large() -> IndexError {
    refused(format!("needs an index of more than {} MiB", INDEX_BYTES_MAX >> 20))
}
