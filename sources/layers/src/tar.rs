//! Tar headers, parsed to find out how many bytes of the tar the content of each file takes.
//!
//! tar-split records what a tar reader returns for a file, not what the tar contains. For a hard link that is nothing,
//! whatever its header says; for a sparse file it includes the holes. So the headers between the contents are parsed
//! here, too, by the rules of the reader that tar-split uses (Go's `archive/tar`).

mod pax;
mod sparse;

pub(crate) use sparse::Extent;

use dockless_tar::{Event, Limits, Reader, TYPE, TarError, is_header_only};
use pax::Records;

/// The longest special header is that of tar-split. The digest of the layer covers the checksums.
const LIMITS: Limits =
    Limits { extension_bytes_max: 1 << 20, headers_max: u64::MAX, verify_checksums: false };

/// What the tar contains for a file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum EntryContent {
    /// No content.
    Nothing,
    /// This many bytes of plain content.
    Plain(u64),
    /// The data of a sparse file.
    Sparse {
        /// The size of the file, including holes.
        size: u64,
        /// Its non-empty parts, in order.
        extents: Vec<Extent>,
    },
}

/// Parses the bytes of a tar between the contents of its files.
pub(crate) struct HeaderParser {
    reader: Reader,
    /// The extended headers for the next file.
    records: Records,
    /// The header whose entry comes next in the metadata.
    pending: Option<Pending>,
}

enum Pending {
    /// Some versions of tar-split have no entry for a global header.
    Global,
    File {
        kind: u8,
        stored: u64,
        content: EntryContent,
    },
}

/// Why the headers cannot be followed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HeaderError(pub(crate) &'static str);

impl From<TarError> for HeaderError {
    fn from(error: TarError) -> Self {
        Self(match error {
            TarError::Checksum | TarError::Size => "a header without a size",
            TarError::Record => "an extended header that cannot be read",
            TarError::RecordSize => "an extended header with an invalid number",
            TarError::TooLarge => "a special header of more than 1 MiB",
        })
    }
}

impl HeaderParser {
    pub(crate) fn new() -> Self {
        Self { reader: Reader::new(LIMITS), records: Records::default(), pending: None }
    }

    /// Parses the next bytes between contents.
    pub(crate) fn bytes(&mut self, mut bytes: &[u8]) -> Result<(), HeaderError> {
        while !bytes.is_empty() {
            if let Some(Pending::File { .. }) = self.pending.take() {
                return Err(HeaderError("a header without an entry for its file"));
            }
            match self.reader.next(&mut bytes)? {
                Some(Event::Extension { kind: b'x', body }) => self.records = Records::read(&body)?,
                Some(Event::Extension { kind: b'g', .. }) => self.pending = Some(Pending::Global),
                // No engine unpacks the format that GNU tar writes by default.
                Some(Event::Begin { header, .. }) if header[TYPE] == b'S' => {
                    return Err(HeaderError("an old sparse header"));
                }
                Some(Event::Begin { header, size: stored }) => {
                    let content = match std::mem::take(&mut self.records).sparse_map(stored)? {
                        Some((size, extents)) => {
                            EntryContent::Sparse { size, extents: sparse::checked(extents, size, stored)? }
                        }
                        None => EntryContent::Plain(stored),
                    };
                    self.pending = Some(Pending::File { kind: header[TYPE], stored, content });
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The content of the file that comes next in the metadata.
    pub(crate) fn file(&mut self, name: &[u8]) -> Result<EntryContent, HeaderError> {
        let pending = self.pending.take().ok_or(HeaderError("a file without its header"))?;
        let Pending::File { kind, stored, content } = pending else { return Ok(EntryContent::Nothing) };
        let is_empty = is_header_only(kind) || (kind == 0 && name.ends_with(b"/"));
        self.reader.omit_content(if is_empty { 0 } else { stored });
        Ok(if is_empty { EntryContent::Nothing } else { content })
    }
}

#[cfg(test)]
mod tests;
