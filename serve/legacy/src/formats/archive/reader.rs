//! Reads a tar archive of which one piece arrives after the other.

use std::io;

use dockless_tar::{Event, Extensions, Limits, Reader};

use super::{ArchiveError, Entry, Kind};

/// The longest extended header: names have at most 4 KiB, and extended attributes 64 KiB together on Linux.
const LIMITS: Limits = Limits { extension_bytes_max: 1 << 20, headers_max: u64::MAX, verify_checksums: true };

/// Receives an archive.
pub trait Visitor {
    /// An entry begins. Its content follows.
    fn entry(&mut self, entry: Entry) -> Result<(), ArchiveError>;

    /// The next bytes of its content.
    fn data(&mut self, bytes: &[u8]) -> Result<(), ArchiveError>;

    /// The content is complete.
    fn end_of_entry(&mut self) -> Result<(), ArchiveError>;
}

/// Reads an archive and tells a visitor. Memory does not grow with the archive.
pub struct ArchiveReader<V> {
    visitor: V,
    reader: Reader,
    extensions: Extensions,
    error: Option<ArchiveError>,
}

impl<V: Visitor> ArchiveReader<V> {
    /// Begins an archive.
    pub fn new(visitor: V) -> Self {
        Self { visitor, reader: Reader::new(LIMITS), extensions: Extensions::default(), error: None }
    }

    pub fn visitor(&mut self) -> &mut V {
        &mut self.visitor
    }

    /// Why a write failed.
    pub fn take_error(&mut self) -> Option<ArchiveError> {
        self.error.take()
    }

    /// The visitor, after the last byte. An archive may lack its end marks, but not a part of an entry.
    pub fn finish(self) -> Result<V, ArchiveError> {
        let is_complete = self.reader.has_ended() || self.reader.is_between_entries();
        is_complete
            .then_some(self.visitor)
            .ok_or_else(|| ArchiveError::Damaged("it ends within an entry".to_owned()))
    }

    fn take(&mut self, mut bytes: &[u8]) -> Result<(), ArchiveError> {
        while let Some(event) = self.reader.next(&mut bytes).map_err(damaged)? {
            match event {
                Event::Extension { kind, body } => self.extensions.read(kind, body)?,
                Event::Begin { header, size } => {
                    // Converted images must keep their bytes, which have whole seconds.
                    let entry = Entry { mtime_nanos: 0, ..self.extensions.entry(&header, size)? };
                    let has_content = entry.kind == Kind::File;
                    self.visitor.entry(entry)?;
                    if !has_content {
                        self.reader.omit_content(0);
                        self.visitor.end_of_entry()?;
                    }
                }
                Event::Data(data) => self.visitor.data(data)?,
                Event::End => self.visitor.end_of_entry()?,
            }
        }
        Ok(())
    }
}

impl<V: Visitor> io::Write for ArchiveReader<V> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.take(bytes) {
            Ok(()) => Ok(bytes.len()),
            Err(error) => {
                let told = io::Error::other(error.to_string());
                self.error = Some(error);
                Err(told)
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn damaged(error: impl std::fmt::Display) -> ArchiveError {
    ArchiveError::Damaged(error.to_string())
}
