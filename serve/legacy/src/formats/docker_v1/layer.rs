//! Reads a pushed layer once and computes its three digests.

use std::io::{self, Write};

use dockless_oci::digest::{Algorithm, Hasher};
use dockless_oci::{Descriptor, Digest};
use flate2::write::MultiGzDecoder;
use serde::{Deserialize, Serialize};

use crate::formats::image::layer_type;

/// The first bytes of a gzip stream.
const GZIP: [u8; 2] = [0x1f, 0x8b];
/// The first bytes of other compressions, which Docker sent before version 0.10.
const OTHERS: [(&[u8], &str); 3] = [(b"BZ", "bzip2"), (b"\xfd7", "xz"), (b"\x28\xb5", "zstd")];

/// Reads a layer in pieces. Memory does not grow with the layer.
pub struct LayerReader {
    stored: Hasher,
    checksum: Hasher,
    size: u64,
    content: Content,
}

/// The digest of the uncompressed layer, as far as it was read.
enum Content {
    /// Fewer than two bytes were read.
    Unknown(Vec<u8>),
    Plain(Hasher),
    Gzip(Box<MultiGzDecoder<HashWriter>>),
}

struct HashWriter(Hasher);

impl Write for HashWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// What a layer is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayerFacts {
    /// The layer as it was sent.
    pub layer: Descriptor,
    /// The digest of the uncompressed layer.
    pub content: Digest,
    /// The digest of the description, a line feed and the layer as it was sent.
    pub checksum: Digest,
}

/// A layer that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LayerError {
    /// Another compression than gzip.
    #[error("the layer is compressed with {0}: send it with gzip, or uncompressed")]
    Compression(&'static str),
    /// The gzip stream is damaged or incomplete.
    #[error("the layer is not a valid gzip stream: {0}")]
    Damaged(String),
    /// No bytes at all.
    #[error("the layer is empty: an empty tar archive has 1,024 bytes")]
    Empty,
}

impl LayerReader {
    /// Begins the layer of the image with this description.
    #[must_use]
    pub fn new(json: &str) -> Self {
        let mut checksum = Hasher::new(Algorithm::Sha256);
        checksum.update(json.as_bytes());
        checksum.update(b"\n");
        let stored = Hasher::new(Algorithm::Sha256);
        Self { stored, checksum, size: 0, content: Content::Unknown(Vec::new()) }
    }

    /// Takes the next bytes.
    pub fn update(&mut self, bytes: &[u8]) -> Result<(), LayerError> {
        self.stored.update(bytes);
        self.checksum.update(bytes);
        self.size += bytes.len() as u64;
        if let Content::Unknown(begin) = &mut self.content {
            begin.extend_from_slice(bytes);
            if begin.len() < GZIP.len() {
                return Ok(());
            }
            let begin = std::mem::take(begin);
            self.content = Content::begin(&begin)?;
            return self.content.update(&begin);
        }
        self.content.update(bytes)
    }

    /// The digests, after the last byte.
    pub fn finish(self) -> Result<LayerFacts, LayerError> {
        let (content, gzip) = match self.content {
            Content::Unknown(_) => return Err(LayerError::Empty),
            Content::Plain(hasher) => (hasher.finish(), false),
            Content::Gzip(decoder) => (decoder.finish().map_err(damaged)?.0.finish(), true),
        };
        let layer = Descriptor::new(layer_type(gzip), self.stored.finish(), self.size);
        Ok(LayerFacts { layer, content, checksum: self.checksum.finish() })
    }
}

impl Content {
    fn begin(bytes: &[u8]) -> Result<Self, LayerError> {
        if let Some((_, name)) = OTHERS.iter().find(|(magic, _)| bytes.starts_with(magic)) {
            return Err(LayerError::Compression(name));
        }
        let hasher = Hasher::new(Algorithm::Sha256);
        Ok(match bytes.starts_with(&GZIP) {
            true => Self::Gzip(Box::new(MultiGzDecoder::new(HashWriter(hasher)))),
            false => Self::Plain(hasher),
        })
    }

    fn update(&mut self, bytes: &[u8]) -> Result<(), LayerError> {
        match self {
            Self::Unknown(_) => {}
            Self::Plain(hasher) => hasher.update(bytes),
            Self::Gzip(decoder) => decoder.write_all(bytes).map_err(damaged)?,
        }
        Ok(())
    }
}

fn damaged(error: io::Error) -> LayerError {
    LayerError::Damaged(error.to_string())
}
