//! The names and attributes of entries, from their headers.

use tar::{EntryType, Header};

use crate::{number, records};

/// The kind of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A file with content.
    File,
    Directory,
    /// A symbolic link.
    Symlink,
    /// Another name of a file.
    HardLink,
    /// A character device.
    Character,
    /// A block device.
    Block,
    /// A named pipe.
    Fifo,
}

/// An entry of an archive, without its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The path, without slashes at its ends; empty for the root.
    pub path: Vec<u8>,
    /// What it is.
    pub kind: Kind,
    /// The target of a link.
    pub link: Vec<u8>,
    /// The permissions.
    pub mode: u32,
    /// The user id.
    pub uid: u64,
    /// The group id.
    pub gid: u64,
    /// The modification time in seconds since 1970.
    pub mtime: u64,
    /// The fraction of its second.
    pub mtime_nanos: u32,
    /// The bytes of content that follow.
    pub size: u64,
    /// The numbers of a device.
    pub device: (u32, u32),
    /// Extended attributes: names as in PAX records, such as `SCHILY.xattr.security.capability`.
    pub attributes: Vec<(String, Vec<u8>)>,
}

impl Entry {
    /// A file or directory of root.
    #[must_use]
    pub fn new(path: impl Into<Vec<u8>>, kind: Kind, mode: u32, size: u64) -> Self {
        Self {
            path: path.into(),
            kind,
            link: Vec::new(),
            mode,
            uid: 0,
            gid: 0,
            mtime: 0,
            mtime_nanos: 0,
            size,
            device: (0, 0),
            attributes: Vec::new(),
        }
    }
}

/// A header that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// It is malformed.
    #[error("the archive is damaged: {0}")]
    Damaged(String),
    /// It uses something that is not supported.
    #[error("the archive has {0}, which is not supported")]
    Unsupported(String),
}

fn damaged(why: &str) -> EntryError {
    EntryError::Damaged(why.to_owned())
}

/// What extended headers say about the next entry.
#[derive(Debug, Default)]
pub struct Extensions {
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    numbers: [Option<u64>; 3],
    mtime_nanos: u32,
    is_sparse: bool,
    attributes: Vec<(String, Vec<u8>)>,
}

/// The PAX records with numbers.
const NUMBERS: [&str; 3] = ["uid", "gid", "mtime"];

impl Extensions {
    /// Takes an [`Event::Extension`](crate::Event::Extension).
    ///
    /// # Errors
    /// The name of a record is not UTF-8.
    pub fn read(&mut self, kind: u8, mut body: Vec<u8>) -> Result<(), EntryError> {
        match kind {
            b'x' => {
                // Only the last header before an entry counts, which also bounds the memory.
                self.attributes.clear();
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
            _ if name.starts_with("GNU.sparse.") => self.is_sparse = true,
            _ if name.starts_with("SCHILY.xattr.") => self.attributes.push((name.to_owned(), value.to_vec())),
            _ => {
                if let Some(position) = NUMBERS.iter().position(|number| *number == name) {
                    let text = std::str::from_utf8(value).unwrap_or_default();
                    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
                    self.numbers[position] = whole.parse().ok();
                    if name == "mtime" {
                        self.mtime_nanos = format!("{fraction:0<9.9}").parse().unwrap_or(0);
                    }
                }
            }
        }
    }

    /// The entry of an [`Event::Begin`](crate::Event::Begin). The extensions are used up.
    ///
    /// # Errors
    /// [`EntryError`], also for a path with `..`.
    ///
    /// # Panics
    /// If `header` is not one block.
    pub fn entry(&mut self, header: &[u8], size: u64) -> Result<Entry, EntryError> {
        std::mem::take(self).apply(Header::from_byte_slice(header), size)
    }

    fn apply(self, header: &Header, size: u64) -> Result<Entry, EntryError> {
        if self.is_sparse || header.entry_type() == EntryType::GNUSparse {
            return Err(EntryError::Unsupported("a sparse file".to_owned()));
        }
        let field = |field: &[u8]| number(field).ok_or_else(|| damaged("a header has an invalid number"));
        let fields = header.as_old();
        let kind = match header.entry_type() {
            EntryType::Regular | EntryType::Continuous => Kind::File,
            EntryType::Directory => Kind::Directory,
            EntryType::Symlink => Kind::Symlink,
            EntryType::Link => Kind::HardLink,
            EntryType::Char => Kind::Character,
            EntryType::Block => Kind::Block,
            EntryType::Fifo => Kind::Fifo,
            other => return Err(EntryError::Unsupported(format!("an entry of type {other:?}"))),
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
            mode: (field(&fields.mode)? & 0o7777) as u32,
            uid: uid.map_or_else(|| field(&fields.uid), Ok)?,
            gid: gid.map_or_else(|| field(&fields.gid), Ok)?,
            mtime: mtime.unwrap_or_else(|| header.mtime().unwrap_or(0)),
            mtime_nanos: self.mtime_nanos,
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
fn normal(path: &[u8]) -> Result<Vec<u8>, EntryError> {
    let mut parts = Vec::new();
    for part in path.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => {
                let path = String::from_utf8_lossy(path).into_owned();
                return Err(EntryError::Unsupported(format!("the path {path:?}")));
            }
            part => parts.push(part),
        }
    }
    Ok(parts.join(&b'/'))
}
