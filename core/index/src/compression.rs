//! Detects the compression of a layer, and decompresses a layer sequentially from its first byte.

use std::io;

use flate2::write::MultiGzDecoder;
use zstd::stream::raw::{Decoder, Operation as _};

use crate::{IndexError, refused};

/// The maximum output of one step, for plain and zstd layers.
const STEP_BYTES: usize = 128 << 10;

/// The compression of a layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// A plain tar archive.
    None,
    /// One or more gzip members.
    Gzip,
    /// One or more zstd frames.
    Zstd,
}

impl Compression {
    /// Detects the compression from the first four bytes. The media type is ignored, as container engines do, because
    /// it is often wrong.
    #[must_use]
    pub fn of(start: &[u8]) -> Self {
        match start {
            [0x1f, 0x8b, 8, ..] => Self::Gzip,
            // The second pattern is a skippable zstd frame.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Self::Zstd,
            _ => Self::None,
        }
    }
}

/// Decompresses a layer in small steps.
pub struct Decompressor {
    codec: Codec,
    output: Vec<u8>,
}

enum Codec {
    None,
    Gzip(Box<MultiGzDecoder<Vec<u8>>>),
    Zstd { decoder: Decoder<'static>, is_between_frames: bool },
}

impl Decompressor {
    /// Creates a decompressor at the start of a layer.
    ///
    /// # Errors
    /// The zstd decoder cannot be allocated.
    pub fn new(compression: Compression) -> Result<Self, IndexError> {
        let codec = match compression {
            Compression::None => Codec::None,
            Compression::Gzip => Codec::Gzip(Box::new(MultiGzDecoder::new(Vec::new()))),
            Compression::Zstd => {
                Codec::Zstd { decoder: Decoder::new().map_err(damaged)?, is_between_frames: true }
            }
        };
        Ok(Self { codec, output: Vec::new() })
    }

    /// Consumes some of `input`, and returns the next output, which may be empty. Returns `None` once the input is used
    /// up and no output is left. A step never crosses the end of a zstd frame.
    ///
    /// # Errors
    /// The compressed data is damaged.
    pub fn step(&mut self, input: &mut &[u8]) -> Result<Option<&[u8]>, IndexError> {
        self.output.clear();
        let consumed = match &mut self.codec {
            Codec::None => {
                self.output.extend_from_slice(&input[..input.len().min(STEP_BYTES)]);
                self.output.len()
            }
            Codec::Gzip(decoder) => {
                let written = if input.is_empty() {
                    io::Write::flush(decoder).map(|()| 0)
                } else {
                    io::Write::write(decoder, input)
                };
                std::mem::swap(&mut self.output, decoder.get_mut());
                written.map_err(damaged)?
            }
            Codec::Zstd { is_between_frames: true, .. } if input.is_empty() => 0,
            Codec::Zstd { decoder, is_between_frames } => {
                self.output.resize(STEP_BYTES, 0);
                let status = decoder.run_on_buffers(input, &mut self.output).map_err(damaged)?;
                self.output.truncate(status.bytes_written);
                *is_between_frames = status.remaining == 0;
                status.bytes_read
            }
        };
        *input = &input[consumed..];
        Ok((consumed > 0 || !self.output.is_empty()).then_some(&self.output))
    }

    /// Whether the input may end here, once [`Decompressor::step`] has returned `None`.
    pub(crate) fn may_end(&mut self) -> bool {
        match &mut self.codec {
            Codec::None => true,
            Codec::Gzip(decoder) => decoder.try_finish().is_ok(),
            Codec::Zstd { is_between_frames, .. } => *is_between_frames,
        }
    }

    /// The output of the last step.
    pub(crate) fn output(&self) -> &[u8] {
        &self.output
    }
}

fn damaged(error: io::Error) -> IndexError {
    refused(format!("cannot be decompressed: {error}"))
}
