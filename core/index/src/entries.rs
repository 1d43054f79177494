//! The table of a layer's entries: collected from the tar archive, validated and compressed.
//!
//! Each entry is: kind (1 byte), mode (2), uid, gid (4 each), time (8), nanoseconds, major, minor (4 each), size and
//! offset of the content in the archive (8 each), path, link target, the number of extended attributes (2), and their
//! names and values. Each string is preceded by its length (2 bytes). Numbers are little-endian.

use std::io::{Read as _, Write as _};

use bytes::{Buf as _, BufMut as _};
use dockless_tar::{Entry, Event, Extensions, Kind, Limits, Reader};

use crate::{IndexError, quoted, refused};

/// The maximum number of entries in a layer. The largest public images have about 300,000 in all their layers.
pub(crate) const ENTRIES_MAX: u64 = 500_000;
/// The maximum size of the table before compression.
const TABLE_BYTES_MAX: usize = 128 << 20;
/// Linux's `PATH_MAX`, without the NUL.
const PATH_BYTES_MAX: usize = 4095;
/// Linux's `NAME_MAX`.
const NAME_BYTES_MAX: usize = 255;
/// The maximum total size of an entry's extended attributes, so that the EROFS file system can hold them.
pub(crate) const ATTRIBUTE_BYTES_MAX: usize = 60 << 10;
/// The prefix of the names of extended attributes in a tar archive.
pub(crate) const ATTRIBUTE_PREFIX: &str = "SCHILY.xattr.";

const LIMITS: Limits =
    Limits { extension_bytes_max: 1 << 20, headers_max: 4 * ENTRIES_MAX, verify_checksums: true };
/// The table stores the kind of an entry as its position in this array.
const KINDS: [Kind; 7] =
    [Kind::File, Kind::Directory, Kind::Symlink, Kind::HardLink, Kind::Character, Kind::Block, Kind::Fifo];

/// Collects the entries of an archive.
pub(crate) struct Collector {
    reader: Reader,
    extensions: Extensions,
    table: zstd::Encoder<'static, Vec<u8>>,
    table_bytes: usize,
    count: u64,
    /// The number of archive bytes read so far.
    pub(crate) position: u64,
}

impl Collector {
    pub(crate) fn new() -> Result<Self, IndexError> {
        let table = zstd::Encoder::new(Vec::new(), 3).map_err(|error| refused(error.to_string()))?;
        let reader = Reader::new(LIMITS);
        let extensions = Extensions::default();
        Ok(Self { reader, extensions, table, table_bytes: 0, count: 0, position: 0 })
    }

    pub(crate) fn push(&mut self, mut bytes: &[u8]) -> Result<(), IndexError> {
        let unreadable =
            |error: &dyn std::error::Error| refused(format!("is not usable as a file system: {error}"));
        self.position += bytes.len() as u64;
        while let Some(event) = self.reader.next(&mut bytes).map_err(|error| unreadable(&error))? {
            match event {
                Event::Extension { kind, body } => {
                    self.extensions.read(kind, body).map_err(|error| unreadable(&error))?;
                }
                Event::Begin { header, size } => {
                    let entry = self.extensions.entry(&header, size).map_err(|error| unreadable(&error))?;
                    self.add(&entry, self.position - bytes.len() as u64)?;
                }
                Event::Data(_) | Event::End => {}
            }
        }
        Ok(())
    }

    fn add(&mut self, entry: &Entry, offset: u64) -> Result<(), IndexError> {
        validate(entry)?;
        let mut bytes = Vec::new();
        let kind_position = KINDS.iter().take_while(|kind| **kind != entry.kind).count();
        bytes.put_u8(kind_position as u8);
        bytes.put_u16_le(entry.mode as u16);
        bytes.put_u32_le(entry.uid as u32);
        bytes.put_u32_le(entry.gid as u32);
        bytes.put_u64_le(entry.mtime);
        for number in [entry.mtime_nanos, entry.device.0, entry.device.1] {
            bytes.put_u32_le(number);
        }
        bytes.put_u64_le(entry.size);
        bytes.put_u64_le(offset);
        put_string(&mut bytes, &entry.path);
        put_string(&mut bytes, &entry.link);
        bytes.put_u16_le(entry.attributes.len() as u16);
        for (name, value) in &entry.attributes {
            put_string(&mut bytes, name.as_bytes());
            put_string(&mut bytes, value);
        }
        self.count += 1;
        self.table_bytes += bytes.len();
        if self.count > ENTRIES_MAX {
            return Err(refused(format!("has more than {ENTRIES_MAX} entries")));
        }
        if self.table_bytes > TABLE_BYTES_MAX {
            return Err(refused(format!(
                "has more than {} MiB of names and attributes",
                TABLE_BYTES_MAX >> 20
            )));
        }
        self.table.write_all(&bytes).map_err(|error| refused(error.to_string()))
    }

    /// Returns the compressed table. Like Go's tar reader, this accepts an archive that lacks the end marker and the
    /// padding after the last file.
    pub(crate) fn finish(self) -> Result<Vec<u8>, IndexError> {
        if self.reader.is_within_entry() {
            return Err(refused("is not usable as a file system: its tar archive ends within an entry"));
        }
        self.table.finish().map_err(|error| refused(error.to_string()))
    }
}

/// The entries of a layer, in the order of its archive.
#[derive(Debug, PartialEq, Eq)]
pub struct Entries {
    pub(crate) table: Vec<u8>,
    pub(crate) tar_size: u64,
}

impl Entries {
    pub(crate) fn decompress(compressed: &[u8], tar_size: u64) -> Result<Self, IndexError> {
        let mut table = Vec::new();
        zstd::Decoder::with_buffer(compressed)
            .and_then(|decoder| decoder.take(TABLE_BYTES_MAX as u64).read_to_end(&mut table))
            .map_err(|_| IndexError::Damaged)?;
        Ok(Self { table, tar_size })
    }

    /// Each entry with the offset of its content in the archive. The entries are validated again, because the index may
    /// come from another node.
    pub fn iter(&self) -> impl Iterator<Item = Result<(Entry, u64), IndexError>> {
        let mut rest = &self.table[..];
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let next = self.decode(&mut rest);
            if next.is_err() {
                rest = &[];
            }
            Some(next)
        })
    }

    fn decode(&self, rest: &mut &[u8]) -> Result<(Entry, u64), IndexError> {
        let kind = *KINDS.get(usize::from(rest.try_get_u8()?)).ok_or(IndexError::Damaged)?;
        let mut entry = Entry::new([], kind, u32::from(rest.try_get_u16_le()?) & 0o7777, 0);
        entry.uid = rest.try_get_u32_le()?.into();
        entry.gid = rest.try_get_u32_le()?.into();
        entry.mtime = rest.try_get_u64_le()?;
        entry.mtime_nanos = rest.try_get_u32_le()?;
        entry.device = (rest.try_get_u32_le()?, rest.try_get_u32_le()?);
        entry.size = rest.try_get_u64_le()?;
        let offset = rest.try_get_u64_le()?;
        entry.path = take_string(rest)?.to_vec();
        entry.link = take_string(rest)?.to_vec();
        for _ in 0..rest.try_get_u16_le()? {
            let name = String::from_utf8(take_string(rest)?.to_vec()).map_err(|_| IndexError::Damaged)?;
            entry.attributes.push((name, take_string(rest)?.to_vec()));
        }
        let is_within = offset.checked_add(entry.size).is_some_and(|end| end <= self.tar_size);
        if !is_within || !offset.is_multiple_of(512) || validate(&entry).is_err() {
            return Err(IndexError::Damaged);
        }
        Ok((entry, offset))
    }
}

/// Refuses an entry that Linux cannot represent.
fn validate(entry: &Entry) -> Result<(), IndexError> {
    let is_name = |name: &[u8]| (1..=NAME_BYTES_MAX).contains(&name.len()) && name != b"." && name != b"..";
    let is_text = |text: &[u8]| text.len() <= PATH_BYTES_MAX && !text.contains(&0);
    let is_path = |path: &[u8]| is_text(path) && path.split(|byte| *byte == b'/').all(is_name);
    let attribute_bytes: usize = entry.attributes.iter().map(|(name, value)| name.len() + value.len()).sum();
    let is_attribute = |name: &str| {
        name.strip_prefix(ATTRIBUTE_PREFIX)
            .is_some_and(|name| name.len() <= NAME_BYTES_MAX && !name.contains('\0'))
    };
    let is_root = entry.path.is_empty() && entry.kind == Kind::Directory;
    // Linux has 12 bits for the major number and 20 for the minor.
    let (major, minor) = entry.device;
    let is_device_number = major >> 12 == 0 && minor >> 20 == 0;
    let problem = match entry.kind {
        _ if !is_root && !is_path(&entry.path) => "an invalid name",
        Kind::HardLink if !is_path(&entry.link) => "an invalid target",
        Kind::Symlink if entry.link.is_empty() => "no target",
        _ if !is_text(&entry.link) => "an invalid target",
        _ if entry.uid.max(entry.gid) > u32::MAX.into() => "an invalid owner",
        _ if entry.mtime_nanos >= 1_000_000_000 => "an invalid time",
        Kind::Character | Kind::Block if !is_device_number => "an invalid device number",
        _ if attribute_bytes > ATTRIBUTE_BYTES_MAX => "more than 60 KiB of extended attributes",
        _ if !entry.attributes.iter().all(|(name, _)| is_attribute(name)) => "an invalid extended attribute",
        _ => return Ok(()),
    };
    Err(refused(format!("has the entry {} with {problem}", quoted(&entry.path))))
}

pub(crate) fn put_string(to: &mut Vec<u8>, string: &[u8]) {
    to.put_u16_le(string.len() as u16);
    to.put_slice(string);
}

pub(crate) fn take_string<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], IndexError> {
    let length = usize::from(rest.try_get_u16_le()?);
    rest.split_off(..length).ok_or(IndexError::Damaged)
}
