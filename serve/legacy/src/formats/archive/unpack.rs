//! Decompresses an archive while it arrives.

use std::io::{self, Write};

use flate2::write::MultiGzDecoder;
use zstd::stream::write::Decoder as ZstdDecoder;

use super::ArchiveError;
use super::reader::{ArchiveReader, Visitor};

/// The first bytes of compressed streams.
const MAGIC: [(&[u8], Compression); 4] = [
    (b"\x1f\x8b", Compression::Gzip),
    (b"\x28\xb5\x2f\xfd", Compression::Zstd),
    (b"BZh", Compression::Other("bzip2")),
    (b"\xfd7zX", Compression::Other("xz")),
];

/// The most bytes that are needed to tell the compression.
const MAGIC_BYTES: usize = 4;

#[derive(Clone, Copy)]
enum Compression {
    Gzip,
    Zstd,
    Other(&'static str),
}

/// Reads an archive that is not compressed, or with gzip or zstd.
pub struct Unpacker<V: Visitor>(Stream<V>);

enum Stream<V: Visitor> {
    Unknown { begin: Vec<u8>, reader: ArchiveReader<V> },
    Plain(ArchiveReader<V>),
    Gzip(Box<MultiGzDecoder<ArchiveReader<V>>>),
    Zstd(Box<ZstdDecoder<'static, ArchiveReader<V>>>),
    Failed,
}

impl<V: Visitor> Unpacker<V> {
    /// Begins an archive.
    pub fn new(visitor: V) -> Self {
        Self(Stream::Unknown { begin: Vec::new(), reader: ArchiveReader::new(visitor) })
    }

    /// Takes the next bytes of the compressed archive.
    pub fn update(&mut self, bytes: &[u8]) -> Result<(), ArchiveError> {
        if let Stream::Unknown { begin, .. } = &mut self.0 {
            begin.extend_from_slice(bytes);
            if begin.len() < MAGIC_BYTES {
                return Ok(());
            }
            return self.begin();
        }
        self.write(bytes)
    }

    /// The visitor, for what it has collected. `None` before the first bytes.
    pub fn visitor(&mut self) -> Option<&mut V> {
        let reader = match &mut self.0 {
            Stream::Unknown { reader, .. } | Stream::Plain(reader) => reader,
            Stream::Gzip(decoder) => decoder.get_mut(),
            Stream::Zstd(decoder) => decoder.get_mut(),
            Stream::Failed => return None,
        };
        Some(reader.visitor())
    }

    /// The visitor, after the last byte.
    pub fn finish(mut self) -> Result<V, ArchiveError> {
        if matches!(self.0, Stream::Unknown { .. }) {
            self.begin()?;
        }
        match self.0 {
            Stream::Unknown { reader, .. } | Stream::Plain(reader) => reader.finish(),
            Stream::Gzip(mut decoder) => {
                if let Err(error) = decoder.try_finish() {
                    return Err(decoder.get_mut().take_error().unwrap_or_else(|| damaged(&error)));
                }
                decoder.finish().map_err(|error| damaged(&error))?.finish()
            }
            Stream::Zstd(mut decoder) => {
                if let Err(error) = decoder.flush() {
                    return Err(decoder.get_mut().take_error().unwrap_or_else(|| damaged(&error)));
                }
                decoder.into_inner().finish()
            }
            Stream::Failed => Err(ArchiveError::Damaged("an earlier part".to_owned())),
        }
    }

    /// Chooses the decoder by the first bytes.
    fn begin(&mut self) -> Result<(), ArchiveError> {
        let Stream::Unknown { begin, reader } = std::mem::replace(&mut self.0, Stream::Failed) else {
            return Ok(());
        };
        let known = MAGIC.iter().find(|(magic, _)| begin.starts_with(magic));
        self.0 = match known.map(|(_, compression)| *compression) {
            None => Stream::Plain(reader),
            Some(Compression::Gzip) => Stream::Gzip(Box::new(MultiGzDecoder::new(reader))),
            Some(Compression::Zstd) => {
                Stream::Zstd(Box::new(ZstdDecoder::new(reader).map_err(|error| damaged(&error))?))
            }
            Some(Compression::Other(name)) => {
                return Err(ArchiveError::Unsupported(format!("{name} compression")));
            }
        };
        self.write(&begin)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), ArchiveError> {
        let (written, reader): (io::Result<()>, _) = match &mut self.0 {
            Stream::Plain(reader) => (reader.write_all(bytes), reader),
            Stream::Gzip(decoder) => (decoder.write_all(bytes), decoder.get_mut()),
            Stream::Zstd(decoder) => (decoder.write_all(bytes), decoder.get_mut()),
            Stream::Unknown { .. } | Stream::Failed => return Ok(()),
        };
        written.map_err(|error| reader.take_error().unwrap_or_else(|| damaged(&error)))
    }
}

fn damaged(error: &io::Error) -> ArchiveError {
    ArchiveError::Damaged(error.to_string())
}
