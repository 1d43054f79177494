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
use dockless_tar::{Limits, Reader, TYPE, TarError, is_header_only, records};

/// The most headers. An image has at most a few hundred layers, each with three files and a directory.
const HEADERS_MAX: u64 = 65_536;
/// The longest pax or GNU header, which hold names and times.
const EXTENSION_BYTES_MAX: u64 = 64 << 10;

/// Why an archive cannot be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ArchiveError {
    /// It is malformed or too large.
    #[error(transparent)]
    Tar(#[from] TarError),
    /// A file type that no engine writes.
    #[error("the archive holds a sparse file")]
    Sparse,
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
    reader: Reader,
    /// Whether the current entry is a regular file.
    is_file: bool,
}

impl Archive {
    /// Before the first byte.
    pub(crate) fn new() -> Self {
        let limits = Limits {
            extension_bytes_max: EXTENSION_BYTES_MAX,
            headers_max: HEADERS_MAX,
            verify_checksums: true,
        };
        Self { reader: Reader::new(limits), is_file: false }
    }

    /// Parses `input` up to the next event; `None` when it is used up.
    ///
    /// # Errors
    /// [`ArchiveError`]; the parser must not be used again.
    pub(crate) fn next(&mut self, input: &mut Bytes) -> Result<Option<Event>, ArchiveError> {
        use dockless_tar::Event::{Begin, Data, End, Extension};
        let mut rest = &input[..];
        let event = loop {
            match self.reader.next(&mut rest)? {
                Some(Extension { kind: b'x', body })
                    if records(&body).any(|(key, _)| key.starts_with(b"GNU.sparse.")) =>
                {
                    return Err(ArchiveError::Sparse);
                }
                Some(Begin { header, size }) => {
                    self.is_file = matches!(header[TYPE], b'0' | b'7' | 0);
                    match header[TYPE] {
                        _ if self.is_file => break Some(Event::Begin(size)),
                        b'S' => return Err(ArchiveError::Sparse),
                        kind if !is_header_only(kind) && size > EXTENSION_BYTES_MAX => {
                            return Err(TarError::TooLarge.into());
                        }
                        _ => {}
                    }
                }
                Some(Data(data)) if self.is_file => break Some(Event::Data(input.slice_ref(data))),
                Some(End) if self.is_file => break Some(Event::End),
                Some(_) => {}
                None => break None,
            }
        };
        *input = input.slice_ref(rest);
        Ok(event)
    }

    /// Checks that the archive is complete.
    ///
    /// # Errors
    /// [`ArchiveError::Cut`] before the end mark.
    pub(crate) fn finish(&self) -> Result<(), ArchiveError> {
        if self.reader.has_ended() { Ok(()) } else { Err(ArchiveError::Cut) }
    }
}
