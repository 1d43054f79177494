//! A reader of tar archives that arrive in pieces of any size. It does no I/O, and its memory does not grow with the archive.
//!
//! Sizes follow the rules of Go's `archive/tar`, with which container engines read layers. [`Extensions`] gives the
//! names and attributes of an entry, and [`write_head`] writes them. Files on disk are read with the crate `tar`.

mod entry;
mod head;
mod plain_file;
mod whiteout;

use std::ops::Range;

pub use entry::{Entry, EntryError, Extensions, Kind};
pub use head::write_head;
pub use plain_file::{END, file_header, file_padding};
pub use whiteout::Whiteout;

/// The size of a header; content is padded to it.
pub const BLOCK_BYTES: usize = 512;

/// The zeros at the end of an archive.
pub const END_BYTES: usize = 2 * BLOCK_BYTES;

/// The size field of a header (POSIX.1-2017, pax, "ustar Interchange Format").
pub const SIZE: Range<usize> = 124..136;
/// The checksum field of a header.
pub const CHECKSUM: Range<usize> = 148..156;
/// The type flag of a header.
pub const TYPE: usize = 156;

/// What a reader accepts.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The longest body of an extended header.
    pub extension_bytes_max: u64,
    /// The most headers, including extended ones.
    pub headers_max: u64,
    /// Whether a header with a wrong checksum is refused.
    pub verify_checksums: bool,
}

/// Why an archive cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TarError {
    /// The checksum of a header is wrong.
    #[error("a header of the archive is damaged: its checksum is wrong")]
    Checksum,
    /// The size field of a header is not a number.
    #[error("a header of the archive is damaged: its size is invalid")]
    Size,
    /// A pax record is malformed.
    #[error("an extended header of the archive is damaged")]
    Record,
    /// The pax record `size` is not a number.
    #[error("an extended header of the archive has an invalid size")]
    RecordSize,
    /// The archive exceeds its [`Limits`].
    #[error("the archive has too many or too large headers")]
    TooLarge,
}

/// The parts of an archive, in order.
#[derive(Debug)]
pub enum Event<'a> {
    /// An extended header: pax records for the next entry (`x`) or for all (`g`), or GNU tar's long name (`L`) or link
    /// target (`K`).
    Extension {
        /// The type flag.
        kind: u8,
        /// Without padding.
        body: Vec<u8>,
    },
    /// An entry begins.
    Begin {
        /// One block.
        header: Vec<u8>,
        /// The size that the header or a pax record states. No content follows if [`is_header_only`].
        size: u64,
    },
    /// The next bytes of the entry; never empty.
    Data(&'a [u8]),
    /// The entry is complete.
    End,
}

/// Splits an archive into [`Event`]s.
#[derive(Debug)]
pub struct Reader {
    limits: Limits,
    state: State,
    headers: u64,
    /// The size of the next entry, from a pax record.
    next_size: Option<u64>,
}

#[derive(Debug)]
enum State {
    /// In a header: the bytes so far.
    Header(Vec<u8>),
    Extension {
        kind: u8,
        body: Vec<u8>,
        left: u64,
    },
    Content {
        size: u64,
        left: u64,
    },
    Padding(u64),
    /// After the first block of zeros. Everything that follows is ignored.
    Ended,
}

impl Reader {
    /// Before the first byte.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self { limits, state: State::Header(Vec::new()), headers: 0, next_size: None }
    }

    /// Consumes `input` up to the next event; `None` when it is used up.
    ///
    /// # Errors
    /// [`TarError`]; the reader must not be used again.
    pub fn next<'a>(&mut self, input: &mut &'a [u8]) -> Result<Option<Event<'a>>, TarError> {
        loop {
            match &mut self.state {
                State::Content { size, left: 0 } => {
                    self.state = State::Padding(padding(*size));
                    return Ok(Some(Event::End));
                }
                State::Extension { kind, body, left: 0 } => {
                    let (kind, body) = (*kind, std::mem::take(body));
                    if kind == b'x' {
                        self.next_size = pax_size(&body)?;
                    }
                    self.state = State::Padding(padding(body.len() as u64));
                    return Ok(Some(Event::Extension { kind, body }));
                }
                State::Padding(0) => self.state = State::Header(Vec::with_capacity(BLOCK_BYTES)),
                State::Header(header) if header.len() == BLOCK_BYTES => {
                    let header = std::mem::take(header);
                    if let Some(size) = self.on_header(&header)? {
                        return Ok(Some(Event::Begin { header, size }));
                    }
                }
                _ if input.is_empty() => return Ok(None),
                State::Content { left, .. } => return Ok(Some(Event::Data(take(input, left)))),
                State::Extension { body, left, .. } => body.extend_from_slice(take(input, left)),
                State::Padding(left) => _ = take(input, left),
                State::Header(header) => {
                    header.extend_from_slice(take(input, &mut ((BLOCK_BYTES - header.len()) as u64)))
                }
                State::Ended => *input = &[],
            }
        }
    }

    /// After [`Event::Begin`]: the entry has `size` bytes, which are not in the input. Their padding is. No
    /// [`Event::End`] follows.
    pub fn omit_content(&mut self, size: u64) {
        self.state = State::Padding(padding(size));
    }

    /// Whether the end mark was read.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        matches!(self.state, State::Ended)
    }

    /// Whether the next byte would begin a header.
    #[must_use]
    pub fn is_between_entries(&self) -> bool {
        matches!(&self.state, State::Header(header) if header.is_empty())
    }

    /// Whether a part of a header or of an entry's content is missing if the archive ends here.
    #[must_use]
    pub fn is_within_entry(&self) -> bool {
        !(self.has_ended() || self.is_between_entries() || matches!(self.state, State::Padding(_)))
    }

    /// Returns the size if an entry begins.
    fn on_header(&mut self, header: &[u8]) -> Result<Option<u64>, TarError> {
        if header.iter().all(|byte| *byte == 0) {
            self.state = State::Ended;
            return Ok(None);
        }
        self.headers += 1;
        if self.headers > self.limits.headers_max {
            return Err(TarError::TooLarge);
        }
        // The checksum field itself counts as spaces.
        let sum = |bytes: &[u8]| bytes.iter().map(|byte| u64::from(*byte)).sum::<u64>();
        let checksum = sum(header) - sum(&header[CHECKSUM]) + sum(&[b' '; 8]);
        if self.limits.verify_checksums && number(&header[CHECKSUM]) != Some(checksum) {
            return Err(TarError::Checksum);
        }
        let (kind, stated) = (header[TYPE], number(&header[SIZE]).ok_or(TarError::Size)?);
        if matches!(kind, b'x' | b'g' | b'L' | b'K') {
            if stated > self.limits.extension_bytes_max {
                return Err(TarError::TooLarge);
            }
            self.state = State::Extension { kind, body: Vec::new(), left: stated };
            return Ok(None);
        }
        let size = self.next_size.take().unwrap_or(stated);
        let left = if is_header_only(kind) { 0 } else { size };
        self.state = State::Content { size: left, left };
        Ok(Some(size))
    }
}

/// Links, devices, directories and pipes have no content, whatever size their header states.
#[must_use]
pub fn is_header_only(kind: u8) -> bool {
    (b'1'..=b'6').contains(&kind)
}

/// The bytes between content of `size` and the next header.
#[must_use]
pub fn padding(size: u64) -> u64 {
    size.wrapping_neg() % BLOCK_BYTES as u64
}

/// The keys and values of the pax records `LENGTH KEY=VALUE\n`. [`Reader`] refuses an extension `x` with a malformed
/// one.
pub fn records(mut body: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || {
        let (key, value, rest) = record(body)?;
        body = rest;
        Some((key, value))
    })
}

/// The key and value of the first record, and the remaining bytes.
fn record(body: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let space = body.iter().position(|byte| *byte == b' ')?;
    let length: usize = std::str::from_utf8(&body[..space]).ok()?.parse().ok()?;
    let (line, rest) = body.split_at_checked(length)?;
    let pair = line.get(space + 1..)?.strip_suffix(b"\n")?;
    let equals = pair.iter().position(|byte| *byte == b'=')?;
    Some((&pair[..equals], &pair[equals + 1..], rest))
}

/// Validates pax records, and returns the size that they state.
fn pax_size(mut body: &[u8]) -> Result<Option<u64>, TarError> {
    let mut size: &[u8] = &[];
    while !body.is_empty() {
        let (key, value, rest) = record(body).ok_or(TarError::Record)?;
        (size, body) = (if key == b"size" { value } else { size }, rest);
    }
    // An empty value deletes an earlier record.
    let parse =
        || std::str::from_utf8(size).ok().and_then(|size| size.parse().ok()).ok_or(TarError::RecordSize);
    (!size.is_empty()).then(parse).transpose()
}

/// Takes up to `left` bytes from the input.
fn take<'a>(input: &mut &'a [u8], left: &mut u64) -> &'a [u8] {
    let (taken, rest) = input.split_at(usize::try_from(*left).unwrap_or(usize::MAX).min(input.len()));
    *left -= taken.len() as u64;
    *input = rest;
    taken
}

/// Parses a numeric field: octal digits between spaces and NULs, or binary if the first bit is set. `field` is not
/// empty.
fn number(field: &[u8]) -> Option<u64> {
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
mod tests {
    use super::*;

    #[test]
    fn numeric_fields_are_read_as_common_tar_tools_do() {
        let number = |field: &[u8; 12]| number(field);
        assert_eq!(number(b"00000000017\0"), Some(15));
        assert_eq!(number(b"         17 "), Some(15));
        assert_eq!(number(b"17\0\0\0\0\0\0\0\0\0\0"), Some(15));
        assert_eq!(number(&[0; 12]), Some(0));
        assert_eq!(number(b"777777777777"), Some(0o777_777_777_777));
        assert_eq!(number(b"00000000018\0"), None);
        assert_eq!(number(b"-0000000001\0"), None);
        assert_eq!(number(b"1 1\0\0\0\0\0\0\0\0\0"), None);
        assert_eq!(number(&[0x80, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 1]), Some((2 << 32) + 1));
        assert_eq!(number(&[0x80, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0]), Some(1 << 48));
        assert_eq!(number(&[0xff; 12]), None);
        assert_eq!(number(&[0x80, 0xff, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]), None);
    }
}
