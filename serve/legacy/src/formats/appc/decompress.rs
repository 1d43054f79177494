//! Decompresses xz and bzip2, which only ACIs may have, in steps of bounded size.

use bytes::{Buf as _, Bytes};
use lzma_rust2::{Action, XzStream};

use crate::formats::archive::ArchiveError;

/// The first bytes of the two formats.
const XZ: &[u8] = b"\xfd7z";
const BZIP2: &[u8] = b"BZh";

/// The output of one step.
const STEP_BYTES: usize = 256 << 10;

/// The memory of the xz decoder. `xz -9` needs 65 MiB.
const XZ_MEMORY_KIB_MAX: u32 = 128 << 10;

/// Beyond its first GiB, an archive may grow by this factor. xz reaches 7,000 with zeros, and bzip2 millions.
const FREE_BYTES: u64 = 1 << 30;
const RATIO_MAX: u64 = 10_000;

enum Decoder {
    /// Nothing, or a compression that the reader of the archive knows.
    None,
    Xz(Box<XzStream>),
    Bzip2(bzip2::Decompress),
}

/// Passes other content on unchanged.
#[derive(Default)]
pub struct Decompressor {
    /// `None` until the first bytes have arrived.
    decoder: Option<Decoder>,
    input: Bytes,
    read: u64,
    written: u64,
    is_at_end_of_stream: bool,
}

impl Decompressor {
    /// Takes the next bytes.
    pub fn feed(&mut self, bytes: Bytes) {
        self.read += bytes.len() as u64;
        self.input =
            if self.input.is_empty() { bytes } else { [&self.input[..], &bytes[..]].concat().into() };
    }

    /// The next part of the result; `None` if more input is needed, or at the end. `is_complete` tells that all input
    /// was fed.
    pub fn step(&mut self, is_complete: bool) -> Result<Option<Bytes>, ArchiveError> {
        if self.decoder.is_none() && self.input.len() < XZ.len() && !is_complete {
            return Ok(None);
        }
        let decoder = self.decoder.get_or_insert_with(|| match self.input.get(..XZ.len()) {
            Some(XZ) => Decoder::Xz(Box::new(XzStream::new_mem_limit(true, XZ_MEMORY_KIB_MAX))),
            Some(BZIP2) => Decoder::Bzip2(bzip2::Decompress::new(false)),
            _ => Decoder::None,
        });
        if matches!(decoder, Decoder::None) || (self.is_at_end_of_stream && self.input.is_empty()) {
            return Ok(Some(std::mem::take(&mut self.input)).filter(|input| !input.is_empty()));
        }
        let mut output = vec![0; STEP_BYTES];
        let (consumed, produced, has_ended) = match decoder {
            Decoder::None => (0, 0, true),
            Decoder::Xz(stream) => {
                let action = if is_complete { Action::Finish } else { Action::Run };
                let done = stream.process(&self.input, &mut output, action).map_err(damaged)?;
                (done.bytes_consumed, done.bytes_produced, done.status == lzma_rust2::Status::StreamEnd)
            }
            Decoder::Bzip2(stream) => {
                // pbzip2 writes several streams.
                if self.is_at_end_of_stream {
                    *stream = bzip2::Decompress::new(false);
                }
                let (read, written) = (stream.total_in(), stream.total_out());
                let status = stream.decompress(&self.input, &mut output).map_err(damaged)?;
                let (read, written) = (stream.total_in() - read, stream.total_out() - written);
                (read as usize, written as usize, status == bzip2::Status::StreamEnd)
            }
        };
        self.input.advance(consumed);
        self.is_at_end_of_stream = has_ended;
        self.written += produced as u64;
        if self.written > FREE_BYTES + self.read.saturating_mul(RATIO_MAX) {
            return Err(ArchiveError::Unsupported(format!("compression by more than {RATIO_MAX} to 1")));
        }
        if consumed + produced == 0 {
            let is_cut = is_complete && !has_ended;
            return if is_cut { Err(damaged("its compressed stream is incomplete")) } else { Ok(None) };
        }
        output.truncate(produced);
        Ok(Some(output.into()))
    }
}

fn damaged(error: impl std::fmt::Display) -> ArchiveError {
    ArchiveError::Damaged(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A million zeros, by `xz` and `bzip2`.
    const PACKED: [&str; 2] = [
        "fd377a585a000004e6d6b4460200210116000000742fe5a3ef423f00d15d00006ffdffffa3b7ff473e481572396151b8\
         9228e6a38607f9eee41e82d32fc53a3c014bb17ec98a8a4d2fa30dd97fa6e38c231153e05918c5758ae277f8b6947f0c\
         6ac0de744964e2e95c53b204d8f7440cab5f0d6d46e9e5c37688b79657acb64de1691d6ffb4b88106c42cb883f5c008f\
         d04eaf262894711f3d8f24e1709ea7235fec28cb85d195988a7e2a91f22775f719c006984d98fdd8afd5900fc42553f8\
         f591363105a5b0ee6fc1704d470cd19111aaad601dbaceb127185c5986e9665258bee976ac59e4e55b0508f993c33f36\
         0000000032b35597eed2e1e30001ed01c0843d00d5e076aeb1c467fb020000000004595a",
        "425a683931415926535979d39e480007a8c040c00000020008200030cc09aa69952436a9490f17724538509079d39e48",
    ];

    fn decompress(packed: &[u8], piece: usize) -> Result<Vec<u8>, ArchiveError> {
        let (mut decompressor, mut output) = (Decompressor::default(), Vec::new());
        for bytes in packed.chunks(piece).chain([&[][..]]) {
            decompressor.feed(Bytes::copy_from_slice(bytes));
            while let Some(part) = decompressor.step(bytes.is_empty())? {
                assert!(part.len() <= STEP_BYTES);
                output.extend_from_slice(&part);
            }
        }
        Ok(output)
    }

    #[test]
    fn streams_are_decompressed_in_any_pieces_unless_they_are_cut() {
        for packed in PACKED.map(|text| hex::decode(text).unwrap()) {
            for piece in [1, 1000] {
                assert!(decompress(&packed.repeat(2), piece).unwrap() == vec![0; 2_000_000]);
                assert!(decompress(&packed[..packed.len() - 3], piece).is_err());
            }
        }
        assert_eq!(decompress(b"plain", 2).unwrap(), b"plain");
    }
}
