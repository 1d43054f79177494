//! Parses the tar archive of an exported image while it arrives.
//!
//! Engines export an image in one of two formats: directories with `layer.tar` and a `manifest.json` at the end, or an
//! OCI layout with a `manifest.json`. Both contain the config and each layer as a plain file, and repeated layers as
//! links. Files are identified by their digest alone, as the image's config lists the wanted ones. So names, links and
//! both kinds of `manifest.json` are skipped, and only sizes matter: those of ustar, GNU tar (base 256) and pax
//! headers.

#[cfg(test)]
mod tests;

use bytes::Bytes;
use dockless_layers::tar::{BLOCK_BYTES, number, record};

/// The most headers. An image has at most a few hundred layers, each with three files and a directory.
const HEADERS_MAX: u32 = 65_536;
/// The longest pax or GNU header, which hold names and times.
const EXTENSION_BYTES_MAX: u64 = 64 << 10;

/// Offsets in a tar header (POSIX.1-2017, pax, "ustar Interchange Format").
const SIZE: std::ops::Range<usize> = 124..136;
const CHECKSUM: std::ops::Range<usize> = 148..156;
const TYPE: usize = 156;

/// Why an archive cannot be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ArchiveError {
    /// The checksum of a header, or a number in it, is wrong.
    #[error("a header of the archive is damaged")]
    Header,
    /// A pax header is malformed.
    #[error("an extended header of the archive is damaged")]
    Extension,
    /// A file type that no engine writes.
    #[error("the archive holds a sparse file")]
    Sparse,
    /// More than [`HEADERS_MAX`] headers, or a header of more than [`EXTENSION_BYTES_MAX`] bytes.
    #[error("the archive has too many or too large headers")]
    TooLarge,
    /// It ends before its end mark.
    #[error("the archive was cut short")]
    Cut,
}

/// The files of an archive, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// A file of this size begins.
    Begin(u64),
    /// The next bytes of the file; never empty.
    Data(Bytes),
    /// The file is complete.
    End,
}

/// A parser that accepts the archive in pieces of any size.
#[derive(Debug)]
pub(crate) struct Archive {
    state: State,
    headers: u32,
    /// The size of the next file, from a pax header.
    size_ahead: Option<u64>,
}

#[derive(Debug)]
enum State {
    /// In a header: the bytes so far.
    Header(Vec<u8>),
    /// In a file: remaining bytes, and the padding after them.
    File { left: u64, filling: u64 },
    /// In a pax header: the bytes so far, remaining bytes, and padding.
    Pax { held: Vec<u8>, left: u64, filling: u64 },
    /// In skipped content.
    Skip(u64),
    /// After the end mark. Everything that follows is padding.
    Done,
}

impl Archive {
    /// Before the first byte.
    pub(crate) fn new() -> Self {
        Self { state: State::Header(Vec::new()), headers: 0, size_ahead: None }
    }

    /// Parses `input` up to the next event; `None` when it is used up.
    ///
    /// # Errors
    /// [`ArchiveError`]; the parser must not be used again.
    pub(crate) fn next(&mut self, input: &mut Bytes) -> Result<Option<Event>, ArchiveError> {
        loop {
            match &mut self.state {
                State::File { left: 0, filling } => {
                    self.state = State::Skip(*filling);
                    return Ok(Some(Event::End));
                }
                State::Pax { held, left: 0, filling } => {
                    self.size_ahead = pax_size(held)?;
                    self.state = State::Skip(*filling);
                }
                State::Skip(0) => self.state = State::Header(Vec::with_capacity(BLOCK_BYTES)),
                State::Header(held) if held.len() == BLOCK_BYTES => {
                    let header = std::mem::take(held);
                    if let Some(size) = self.header(&header)? {
                        return Ok(Some(Event::Begin(size)));
                    }
                }
                _ if input.is_empty() => return Ok(None),
                State::File { left, .. } => return Ok(Some(Event::Data(take(input, left)))),
                State::Pax { held, left, .. } => held.extend_from_slice(&take(input, left)),
                State::Skip(left) => drop(take(input, left)),
                State::Header(held) => {
                    let mut missing = (BLOCK_BYTES - held.len()) as u64;
                    held.extend_from_slice(&take(input, &mut missing));
                }
                State::Done => input.clear(),
            }
        }
    }

    /// Checks that the archive is complete.
    ///
    /// # Errors
    /// [`ArchiveError::Cut`] before the end mark.
    pub(crate) fn finish(&self) -> Result<(), ArchiveError> {
        if matches!(self.state, State::Done) { Ok(()) } else { Err(ArchiveError::Cut) }
    }

    /// Parses a header. Returns the size if a file begins.
    fn header(&mut self, header: &[u8]) -> Result<Option<u64>, ArchiveError> {
        if header.iter().all(|byte| *byte == 0) {
            self.state = State::Done;
            return Ok(None);
        }
        self.headers += 1;
        if self.headers > HEADERS_MAX {
            return Err(ArchiveError::TooLarge);
        }
        check(header)?;
        let stated = number(&header[SIZE]).ok_or(ArchiveError::Header)?;
        let filling = |size: u64| size.wrapping_neg() % BLOCK_BYTES as u64;
        match header[TYPE] {
            b'0' | b'7' | 0 => {
                let size = self.size_ahead.take().unwrap_or(stated);
                self.state = State::File { left: size, filling: filling(size) };
                return Ok(Some(size));
            }
            b'S' => return Err(ArchiveError::Sparse),
            // Links, devices, directories and pipes have no content, whatever their size field says.
            b'1'..=b'6' => {
                self.size_ahead = None;
                self.state = State::Skip(0);
            }
            _ if stated > EXTENSION_BYTES_MAX => return Err(ArchiveError::TooLarge),
            b'x' => self.state = State::Pax { held: Vec::new(), left: stated, filling: filling(stated) },
            // Names of GNU tar, global headers, and unknown types.
            _ => self.state = State::Skip(stated + filling(stated)),
        }
        Ok(None)
    }
}

/// Takes up to `left` bytes from the input.
fn take(input: &mut Bytes, left: &mut u64) -> Bytes {
    let length = usize::try_from(*left).unwrap_or(usize::MAX).min(input.len());
    *left -= length as u64;
    input.split_to(length)
}

/// Verifies the checksum of a header: the sum of its bytes, with the checksum field counted as spaces.
fn check(header: &[u8]) -> Result<(), ArchiveError> {
    let sum = |bytes: &[u8]| bytes.iter().map(|byte| u64::from(*byte)).sum::<u64>();
    let spaces = u64::from(b' ') * CHECKSUM.len() as u64;
    if number(&header[CHECKSUM]) == Some(sum(header) - sum(&header[CHECKSUM]) + spaces) {
        Ok(())
    } else {
        Err(ArchiveError::Header)
    }
}

/// The size in the records `LENGTH KEY=VALUE\n` of a pax header.
fn pax_size(mut records: &[u8]) -> Result<Option<u64>, ArchiveError> {
    let mut size = None;
    while !records.is_empty() {
        let (key, value, rest) = record(records).ok_or(ArchiveError::Extension)?;
        if key.starts_with(b"GNU.sparse.") {
            return Err(ArchiveError::Sparse);
        }
        if key == b"size" {
            let digits = std::str::from_utf8(value)
                .ok()
                .filter(|value| value.bytes().all(|byte| byte.is_ascii_digit()));
            size = Some(digits.and_then(|digits| digits.parse().ok()).ok_or(ArchiveError::Extension)?);
        }
        records = rest;
    }
    Ok(size)
}
