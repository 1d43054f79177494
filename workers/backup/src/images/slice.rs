//! A file, or a file within an archive.

use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dockless_oci::digest::Hasher;
use dockless_oci::{Algorithm, Digest};
use dockless_runtime::Disk;
use dockless_runtime::disk::{DiskFile, OpenMode};

/// The number of bytes that are read and sent at once.
const PIECE_BYTES: u64 = 1 << 20;

/// A range of bytes in a file: all of it, or one file in an archive.
#[derive(Clone)]
pub struct FileSlice {
    pub(super) file: Arc<dyn DiskFile>,
    offset: u64,
    /// Its size in bytes.
    pub size: u64,
}

impl FileSlice {
    pub(super) fn new(file: Arc<dyn DiskFile>, offset: u64, size: u64) -> Self {
        Self { file, offset, size }
    }

    pub(super) fn reader(&self) -> impl Read + Seek + use<> {
        Cursor { slice: self.clone(), position: 0 }
    }

    /// A whole file.
    pub(super) fn open(disk: &Arc<dyn Disk>, path: &Path) -> io::Result<Self> {
        let file = disk.open(path, OpenMode::Read)?;
        let size = file.stat()?.size;
        Ok(Self { file, offset: 0, size })
    }

    pub(super) fn read(&self, from: u64, length: u64) -> io::Result<Bytes> {
        let length = length.min(self.size.saturating_sub(from));
        let mut buffer = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        dockless_runtime::disk::read_exact_at(&*self.file, &mut buffer, self.offset + from)?;
        Ok(buffer.into())
    }

    /// The complete content, if it has at most `bytes_max` bytes.
    pub(crate) fn whole(&self, bytes_max: usize) -> io::Result<Bytes> {
        if self.size > bytes_max as u64 {
            return Err(io::Error::new(
                ErrorKind::FileTooLarge,
                format!("{} bytes, more than {bytes_max}", self.size),
            ));
        }
        self.read(0, self.size)
    }

    /// The bytes of several ranges in a row.
    pub fn ranges(&self, ranges: &[std::ops::Range<u64>]) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        for range in ranges {
            bytes.extend_from_slice(&self.read(range.start, range.end - range.start)?);
        }
        Ok(bytes)
    }

    /// The content from `at` on, in pieces.
    pub fn pieces(&self, mut at: u64) -> impl Iterator<Item = io::Result<Bytes>> + Send + use<> {
        let slice = self.clone();
        std::iter::from_fn(move || {
            (at < slice.size).then(|| {
                let piece = slice.read(at, PIECE_BYTES)?;
                at += piece.len() as u64;
                Ok(piece)
            })
        })
    }
}

/// Implements `Read` and `Seek` for a part of a file.
struct Cursor {
    slice: FileSlice,
    position: u64,
}

impl Read for Cursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.slice.size.saturating_sub(self.position))
            .unwrap_or(usize::MAX)
            .min(buffer.len());
        let read = self.slice.file.read_at(&mut buffer[..left], self.slice.offset + self.position)?;
        self.position += read as u64;
        Ok(read)
    }
}

impl Seek for Cursor {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(by) => self.position.checked_add_signed(by),
            SeekFrom::End(by) => self.slice.size.checked_add_signed(by),
        };
        self.position = position.ok_or(ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}

/// The digest of all that a reader gives.
pub(super) fn digest_of(mut reader: impl Read, algorithm: Algorithm) -> io::Result<Digest> {
    let (mut hasher, mut buffer) = (Hasher::new(algorithm), vec![0; 1 << 20]);
    loop {
        match reader.read(&mut buffer)? {
            0 => return Ok(hasher.finish()),
            read => hasher.update(&buffer[..read]),
        }
    }
}
