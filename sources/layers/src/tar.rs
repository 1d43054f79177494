//! Tar headers, parsed to find out how many bytes of the tar the content of each file takes.
//!
//! tar-split records what a tar reader returns for a file, not what the tar contains. For a hard link that is nothing,
//! whatever its header says; for a sparse file it includes the holes. So the headers between the contents are parsed
//! here, too, by the rules of the reader that tar-split uses (Go's `archive/tar`).

mod pax;
mod sparse;

pub use pax::record;
pub(crate) use sparse::Extent;

use pax::Records;

/// The block size of tar.
pub const BLOCK_BYTES: usize = 512;

/// The longest special header that tar-split accepts.
const SPECIAL_BYTES_MAX: u64 = 1 << 20;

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
    state: State,
    /// The incomplete block.
    block: Vec<u8>,
    /// The extended headers for the next file.
    records: Records,
}

enum State {
    /// Bytes until the next header.
    Padding(u64),
    Header,
    /// The body of a special header, without padding.
    Body {
        kind: u8,
        left: u64,
        padding: u64,
        kept: Vec<u8>,
    },
    /// All headers of a file were read; its content follows.
    Complete {
        kind: u8,
        stored: u64,
        map: Option<(u64, Vec<Extent>)>,
    },
    /// After the block of zeros that ends a tar.
    End,
}

/// Why the headers cannot be followed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TarError(pub(crate) &'static str);

impl HeaderParser {
    pub(crate) fn new() -> Self {
        Self { state: State::Header, block: Vec::with_capacity(BLOCK_BYTES), records: Records::default() }
    }

    /// Parses the next bytes between contents.
    pub(crate) fn bytes(&mut self, mut bytes: &[u8]) -> Result<(), TarError> {
        while !bytes.is_empty() {
            let taken = match &mut self.state {
                State::End => return Ok(()),
                State::Padding(left) => {
                    let taken = (*left).min(bytes.len() as u64);
                    *left -= taken;
                    if *left == 0 {
                        self.state = State::Header;
                    }
                    taken as usize
                }
                State::Body { kind, left, kept, .. } => {
                    let taken = (*left).min(bytes.len() as u64) as usize;
                    if *kind == b'x' {
                        kept.extend_from_slice(&bytes[..taken]);
                    }
                    *left -= taken as u64;
                    if *left == 0 {
                        self.end_of_body()?;
                    }
                    taken
                }
                // Some versions of tar-split have no entry for a global header.
                State::Complete { kind: b'g', stored, .. } => {
                    self.state = padding_after(*stored);
                    0
                }
                State::Complete { .. } => return Err(TarError("a header without an entry for its file")),
                State::Header => {
                    let taken = bytes.len().min(BLOCK_BYTES - self.block.len());
                    self.block.extend_from_slice(&bytes[..taken]);
                    if self.block.len() == BLOCK_BYTES {
                        self.state = self.end_of_block()?;
                        self.block.clear();
                    }
                    taken
                }
            };
            bytes = &bytes[taken..];
        }
        Ok(())
    }

    /// The content of the file that comes next in the metadata.
    pub(crate) fn file(&mut self, name: &[u8]) -> Result<EntryContent, TarError> {
        let State::Complete { kind, stored, map } = &mut self.state else {
            return Err(TarError("a file without its header"));
        };
        let directory = *kind == 0 && name.ends_with(b"/");
        let content = match map.take() {
            _ if *kind == b'g' || directory || header_only(*kind) => EntryContent::Nothing,
            Some((size, extents)) => EntryContent::Sparse { size, extents },
            None => EntryContent::Plain(*stored),
        };
        let in_tar = if content == EntryContent::Nothing && *kind != b'g' { 0 } else { *stored };
        self.state = padding_after(in_tar);
        Ok(content)
    }

    fn end_of_block(&mut self) -> Result<State, TarError> {
        let block: &[u8; BLOCK_BYTES] = self.block.as_slice().try_into().expect("a whole block");
        if block.iter().all(|byte| *byte == 0) {
            return Ok(State::End);
        }
        let kind = block[156];
        let size = number(&block[124..136]).ok_or(TarError("a header without a size"))?;
        if matches!(kind, b'x' | b'g' | b'L' | b'K') {
            if size > SPECIAL_BYTES_MAX {
                return Err(TarError("a special header of more than 1 MiB"));
            }
            if size == 0 && kind == b'g' {
                return Ok(State::Complete { kind, stored: 0, map: None });
            }
            return Ok(if size == 0 {
                State::Header
            } else {
                State::Body { kind, left: size, padding: padding(size), kept: Vec::new() }
            });
        }
        let stored = self.records.size()?.unwrap_or(size);
        if kind == b'S' {
            // No engine unpacks the format that GNU tar writes by default.
            return Err(TarError("an old sparse header"));
        }
        let map = self.records.sparse_map(size)?;
        self.complete(kind, stored, map)
    }

    fn complete(
        &mut self,
        kind: u8,
        stored: u64,
        map: Option<(u64, Vec<Extent>)>,
    ) -> Result<State, TarError> {
        self.records = Records::default();
        let map = match map {
            None => None,
            Some((size, extents)) => Some((size, sparse::checked(extents, size, stored)?)),
        };
        Ok(State::Complete { kind, stored, map })
    }

    fn end_of_body(&mut self) -> Result<(), TarError> {
        let State::Body { kind, padding, kept, .. } = &mut self.state else { return Ok(()) };
        self.state = match kind {
            b'g' => State::Complete { kind: b'g', stored: (BLOCK_BYTES as u64 - *padding) % 512, map: None },
            b'x' => {
                self.records = Records::read(&std::mem::take(kept))?;
                after(*padding)
            }
            _ => after(*padding),
        };
        Ok(())
    }
}

/// Links, devices, directories and pipes have no content, whatever size their header states.
fn header_only(kind: u8) -> bool {
    (b'1'..=b'6').contains(&kind)
}

fn padding(size: u64) -> u64 {
    size.wrapping_neg() % BLOCK_BYTES as u64
}

fn padding_after(size: u64) -> State {
    after(padding(size))
}

fn after(padding: u64) -> State {
    if padding == 0 { State::Header } else { State::Padding(padding) }
}

/// Parses a numeric field: octal digits between spaces and NULs, or binary if the first bit is set. `field` is not
/// empty.
pub fn number(field: &[u8]) -> Option<u64> {
    if field[0] & 0x80 != 0 {
        // The second bit is the sign.
        let first = u64::from(field[0] & 0x7f);
        return field[1..].iter().try_fold(first, |value, byte| {
            if value >> 55 != 0 { None } else { Some(value << 8 | u64::from(*byte)) }
        });
    }
    let blank = |byte: &u8| matches!(byte, b' ' | 0);
    let start = field.iter().position(|byte| !blank(byte)).unwrap_or(field.len());
    let digits = field[start..].split(|byte| *byte == 0).next().unwrap_or_default();
    digits.trim_ascii_end().iter().try_fold(0_u64, |value, byte| match byte {
        b'0'..=b'7' if value >> 60 == 0 => Some(value << 3 | u64::from(byte - b'0')),
        _ => None,
    })
}

#[cfg(test)]
mod tests;
