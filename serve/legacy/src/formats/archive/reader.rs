//! Reads a tar archive of which one piece arrives after the other.

use std::io;

use dockless_tar::{Event, Limits, Reader, records};
use tar::{EntryType, Header};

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

/// What extended headers say about the next entry.
#[derive(Default)]
struct Extensions {
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    numbers: [Option<u64>; 3],
    attributes: Vec<(String, Vec<u8>)>,
}

/// The PAX records with numbers.
const NUMBERS: [&str; 3] = ["uid", "gid", "mtime"];

impl<V: Visitor> ArchiveReader<V> {
    /// Begins an archive.
    pub fn new(visitor: V) -> Self {
        Self { visitor, reader: Reader::new(LIMITS), extensions: Extensions::default(), error: None }
    }

    /// The visitor.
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
                    let entry =
                        std::mem::take(&mut self.extensions).apply(Header::from_byte_slice(&header), size)?;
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

impl Extensions {
    fn read(&mut self, kind: u8, mut body: Vec<u8>) -> Result<(), ArchiveError> {
        match kind {
            b'x' => {
                for (name, value) in records(&body) {
                    self.record(
                        std::str::from_utf8(name).map_err(|_| damaged("an extended header is malformed"))?,
                        value,
                    );
                }
            }
            b'L' | b'K' => {
                while body.pop_if(|byte| *byte == 0).is_some() {}
                *(if kind == b'L' { &mut self.path } else { &mut self.link }) = Some(body);
            }
            _ => {}
        }
        Ok(())
    }

    fn record(&mut self, name: &str, value: &[u8]) {
        match name {
            "path" => self.path = Some(value.to_vec()),
            "linkpath" => self.link = Some(value.to_vec()),
            _ if name.starts_with("SCHILY.xattr.") => self.attributes.push((name.to_owned(), value.to_vec())),
            _ => {
                if let Some(position) = NUMBERS.iter().position(|number| *number == name) {
                    // Times have fractions.
                    let whole = value.split(|byte| *byte == b'.').next().unwrap_or_default();
                    self.numbers[position] =
                        std::str::from_utf8(whole).ok().and_then(|text| text.parse().ok());
                }
            }
        }
    }

    fn apply(self, header: &Header, size: u64) -> Result<Entry, ArchiveError> {
        let kind = match header.entry_type() {
            EntryType::Regular | EntryType::Continuous => Kind::File,
            EntryType::Directory => Kind::Directory,
            EntryType::Symlink => Kind::Symlink,
            EntryType::Link => Kind::HardLink,
            EntryType::Char => Kind::Character,
            EntryType::Block => Kind::Block,
            EntryType::Fifo => Kind::Fifo,
            other => return Err(ArchiveError::Unsupported(format!("an entry of type {other:?}"))),
        };
        let raw = self.path.unwrap_or_else(|| header.path_bytes().into_owned());
        // Old archives mark directories only by a slash.
        let kind = if kind == Kind::File && raw.ends_with(b"/") { Kind::Directory } else { kind };
        let link = self.link.or_else(|| header.link_name_bytes().map(std::borrow::Cow::into_owned));
        let mut link = link.unwrap_or_default();
        if kind == Kind::HardLink {
            link = normal(&link)?;
        }
        let [uid, gid, mtime] = self.numbers;
        Ok(Entry {
            path: normal(&raw)?,
            kind,
            link,
            mode: header.mode().map_err(damaged)? & 0o7777,
            uid: uid.map_or_else(|| header.uid().map_err(damaged), Ok)?,
            gid: gid.map_or_else(|| header.gid().map_err(damaged), Ok)?,
            mtime: mtime.unwrap_or_else(|| header.mtime().unwrap_or(0)),
            size: if kind == Kind::File { size } else { 0 },
            device: (
                header.device_major().ok().flatten().unwrap_or(0),
                header.device_minor().ok().flatten().unwrap_or(0),
            ),
            attributes: self.attributes,
        })
    }
}

/// A path without `.` and empty components. One that leaves the archive is refused.
fn normal(path: &[u8]) -> Result<Vec<u8>, ArchiveError> {
    let mut parts = Vec::new();
    for part in path.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => {
                let path = String::from_utf8_lossy(path).into_owned();
                return Err(ArchiveError::Unsupported(format!("the path {path:?}")));
            }
            part => parts.push(part),
        }
    }
    Ok(parts.join(&b'/'))
}
