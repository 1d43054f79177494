//! Reads a tar archive of which one piece arrives after the other.

use std::io;

use tar::{EntryType, Header};

use super::head::{BLOCK_BYTES, padding};
use super::{ArchiveError, Entry, Kind};

/// The longest extended header: names have at most 4 KiB, and extended attributes 64 KiB together on Linux.
const EXTENSION_BYTES_MAX: u64 = 1 << 20;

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
    block: Vec<u8>,
    state: State,
    extensions: Extensions,
    error: Option<ArchiveError>,
}

enum State {
    Head,
    /// Content of an entry, then padding.
    Content {
        left: u64,
        padding: u64,
    },
    /// An extended header, then padding.
    Extension {
        kind: EntryType,
        bytes: Vec<u8>,
        left: u64,
        padding: u64,
    },
    End,
}

/// What extended headers say about the next entry.
#[derive(Default)]
struct Extensions {
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    numbers: [Option<u64>; 4],
    attributes: Vec<(String, Vec<u8>)>,
}

/// The PAX records with numbers.
const NUMBERS: [&str; 4] = ["size", "uid", "gid", "mtime"];

impl<V: Visitor> ArchiveReader<V> {
    /// Begins an archive.
    pub fn new(visitor: V) -> Self {
        Self {
            visitor,
            block: Vec::new(),
            state: State::Head,
            extensions: Extensions::default(),
            error: None,
        }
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
        match self.state {
            State::End => Ok(self.visitor),
            State::Head if self.block.is_empty() => Ok(self.visitor),
            _ => Err(ArchiveError::Damaged("it ends within an entry".to_owned())),
        }
    }

    fn take(&mut self, mut bytes: &[u8]) -> Result<(), ArchiveError> {
        while !bytes.is_empty() {
            let used = match &mut self.state {
                State::End => return Ok(()),
                State::Head => {
                    let used = bytes.len().min(BLOCK_BYTES - self.block.len());
                    self.block.extend_from_slice(&bytes[..used]);
                    if self.block.len() == BLOCK_BYTES {
                        let block = std::mem::take(&mut self.block);
                        self.state = self.head(&block)?;
                    }
                    used
                }
                State::Content { left, padding } if *left > 0 => {
                    let used = within(bytes, *left);
                    self.visitor.data(&bytes[..used])?;
                    *left -= used as u64;
                    if *left == 0 {
                        self.visitor.end_of_entry()?;
                        if *padding == 0 {
                            self.state = State::Head;
                        }
                    }
                    used
                }
                State::Extension { bytes: read, left, .. } if *left > 0 => {
                    let used = within(bytes, *left);
                    read.extend_from_slice(&bytes[..used]);
                    *left -= used as u64;
                    used
                }
                State::Content { padding, .. } | State::Extension { padding, .. } => {
                    let used = within(bytes, *padding);
                    *padding -= used as u64;
                    used
                }
            };
            bytes = &bytes[used..];
            self.go_on()?;
        }
        Ok(())
    }

    /// Leaves a state whose bytes are used up.
    fn go_on(&mut self) -> Result<(), ArchiveError> {
        match &mut self.state {
            State::Content { left: 0, padding: 0 } => self.state = State::Head,
            State::Extension { kind, bytes, left: 0, padding: 0 } => {
                let (kind, bytes) = (*kind, std::mem::take(bytes));
                self.state = State::Head;
                self.extensions.read(kind, bytes)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn head(&mut self, block: &[u8]) -> Result<State, ArchiveError> {
        if block.iter().all(|byte| *byte == 0) {
            return Ok(State::End);
        }
        let header = Header::from_byte_slice(block);
        check_sum(header, block)?;
        let kind = header.entry_type();
        let size = self.extensions.numbers[0].filter(|_| !is_extension(kind));
        let size = size.map_or_else(|| header.entry_size().map_err(damaged), Ok)?;
        let padding = padding(size);
        if is_extension(kind) {
            if size > EXTENSION_BYTES_MAX {
                return Err(ArchiveError::Damaged("an extended header is too long".to_owned()));
            }
            return Ok(State::Extension { kind, bytes: Vec::new(), left: size, padding });
        }
        let extensions = std::mem::take(&mut self.extensions);
        let entry = extensions.apply(header, size)?;
        let has_content = entry.kind == Kind::File;
        self.visitor.entry(entry)?;
        if !has_content || size == 0 {
            self.visitor.end_of_entry()?;
            return Ok(State::Head);
        }
        Ok(State::Content { left: size, padding })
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

/// How many of the bytes belong to a part with `left` bytes.
fn within(bytes: &[u8], left: u64) -> usize {
    usize::try_from(left).unwrap_or(usize::MAX).min(bytes.len())
}

fn is_extension(kind: EntryType) -> bool {
    kind.is_gnu_longname()
        || kind.is_gnu_longlink()
        || kind.is_pax_local_extensions()
        || kind.is_pax_global_extensions()
}

fn damaged(error: io::Error) -> ArchiveError {
    ArchiveError::Damaged(error.to_string())
}

fn check_sum(header: &Header, block: &[u8]) -> Result<(), ArchiveError> {
    let sum = |bytes: &[u8]| bytes.iter().map(|byte| u32::from(*byte)).sum::<u32>();
    let computed = sum(&block[..148]) + 8 * u32::from(b' ') + sum(&block[156..]);
    if header.cksum().is_ok_and(|own| own == computed) {
        return Ok(());
    }
    Err(ArchiveError::Damaged("the checksum of an entry is wrong: it is no tar archive".to_owned()))
}

impl Extensions {
    fn read(&mut self, kind: EntryType, mut bytes: Vec<u8>) -> Result<(), ArchiveError> {
        if kind.is_pax_global_extensions() {
            return Ok(());
        }
        if kind.is_pax_local_extensions() {
            return self.read_records(&bytes);
        }
        while bytes.last() == Some(&0) {
            bytes.pop();
        }
        let name = if kind.is_gnu_longname() { &mut self.path } else { &mut self.link };
        *name = Some(bytes);
        Ok(())
    }

    /// Reads PAX records: `LENGTH NAME=VALUE` and a line feed.
    fn read_records(&mut self, mut bytes: &[u8]) -> Result<(), ArchiveError> {
        let malformed = || ArchiveError::Damaged("an extended header is malformed".to_owned());
        while !bytes.is_empty() {
            let space = bytes.iter().position(|byte| *byte == b' ').ok_or_else(malformed)?;
            let length =
                std::str::from_utf8(&bytes[..space]).ok().and_then(|text| text.parse::<usize>().ok());
            let length =
                length.filter(|length| (space + 2..=bytes.len()).contains(length)).ok_or_else(malformed)?;
            let record = &bytes[space + 1..length - 1];
            let equals = record.iter().position(|byte| *byte == b'=').ok_or_else(malformed)?;
            let (name, value) = (std::str::from_utf8(&record[..equals]), &record[equals + 1..]);
            self.record(name.map_err(|_| malformed())?, value);
            bytes = &bytes[length..];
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
        let [_, uid, gid, mtime] = self.numbers;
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
