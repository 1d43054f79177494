//! The metadata that tar-split keeps of a tar: gzipped JSON, one entry per line, in the order of the tar.
//!
//! ```text
//! {"type":2,"payload":"<base64>","position":0}             bytes of the tar: headers, padding, the end
//! {"type":1,"name":"etc/hosts","size":158,"payload":"<base64 of 8 bytes>","position":1}
//! ```
//! An entry of type 1 stands for the content of a file, even an empty one. Its payload is the CRC-64 of the file
//! (polynomial of ISO 3309 as in Go, big-endian). Names that are not UTF-8 are in `name_raw`, as base64.

use std::borrow::Cow;
use std::io::{BufRead, BufReader, Read};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use flate2::bufread::MultiGzDecoder;
use serde::Deserialize;

/// The most JSON that is read: two million files at one KiB each.
const JSON_BYTES_MAX: u64 = 2 << 30;
/// The longest line. A segment has at most three special headers of 1 MiB each (long name, long link, extended
/// attributes), as accepted by tar-split, or 1 MiB of padding. Base64 turns the three into 4 MiB.
const LINE_BYTES_MAX: usize = 8 << 20;
/// The longest name: `PATH_MAX` of Linux without the NUL.
const NAME_BYTES_MAX: usize = 4095;
/// The size of the decompression buffer.
const BUFFER_BYTES: usize = 64 * 1024;

/// One entry of the metadata.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SplitEntry<'a> {
    /// Literal bytes of the tar.
    Segment(&'a [u8]),
    /// The content of a file follows here.
    File {
        /// The file's path in the tar.
        name: &'a [u8],
        /// The file's size, including holes.
        size: u64,
        /// Its CRC-64.
        crc: u64,
    },
}

/// Why the metadata cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SplitError {
    /// It is damaged, or describes an invalid tar.
    #[error("{0}")]
    Damaged(String),
    /// It is valid but not supported: a file's content cannot be located, or it is too large.
    #[error("{0}")]
    Unsupported(String),
    /// The file cannot be read.
    #[error("{0}")]
    Io(String),
    /// There is not enough memory for the layout.
    #[error("no memory left for the metadata of this layer: try again later")]
    NoMemory,
}

#[derive(Deserialize)]
struct Line<'a> {
    #[serde(rename = "type")]
    kind: u8,
    #[serde(borrow, default)]
    name: Cow<'a, str>,
    #[serde(borrow, default)]
    name_raw: Cow<'a, str>,
    #[serde(default)]
    size: u64,
    #[serde(borrow, default, deserialize_with = "null_or_text")]
    payload: Cow<'a, str>,
    position: u64,
}

/// Passes each entry of `source` to `take`, until the end or the first error.
///
/// # Errors
/// [`SplitError`], including errors of `take`.
pub(crate) fn read_split(
    source: impl Read,
    mut take: impl FnMut(SplitEntry<'_>) -> Result<(), SplitError>,
) -> Result<(), SplitError> {
    let unpacked = MultiGzDecoder::new(BufReader::with_capacity(BUFFER_BYTES, source));
    let mut lines = BufReader::with_capacity(BUFFER_BYTES, unpacked.take(JSON_BYTES_MAX + 1));
    let mut line = Vec::new();
    let mut payload = Vec::new();
    let mut read = 0;
    for position in 0.. {
        line.clear();
        let length = (&mut lines)
            .take(LINE_BYTES_MAX as u64 + 1)
            .read_until(b'\n', &mut line)
            .map_err(|error| unpack_error(&error))?;
        read += length as u64;
        if length == 0 {
            break;
        }
        if length > LINE_BYTES_MAX || read > JSON_BYTES_MAX {
            return Err(SplitError::Unsupported(format!("entry {position} exceeds the memory limit")));
        }
        take(parse_line(&line, position, &mut payload)?)?;
    }
    Ok(())
}

fn unpack_error(error: &std::io::Error) -> SplitError {
    use std::io::ErrorKind::{InvalidData, InvalidInput, UnexpectedEof};
    match error.kind() {
        InvalidData | InvalidInput | UnexpectedEof => SplitError::Damaged(format!("gzip: {error}")),
        _ => SplitError::Io(error.to_string()),
    }
}

/// `payload` is a buffer that the entry borrows from.
fn parse_line<'a>(
    line: &'a [u8],
    position: u64,
    payload: &'a mut Vec<u8>,
) -> Result<SplitEntry<'a>, SplitError> {
    let damaged = |what: &str| SplitError::Damaged(format!("entry {position}: {what}"));
    let read: Line<'_> = serde_json::from_slice(line).map_err(|error| damaged(&error.to_string()))?;
    if read.position != position {
        return Err(damaged(&format!("says that it is entry {}", read.position)));
    }
    payload.clear();
    BASE64.decode_vec(&*read.payload, payload).map_err(|error| damaged(&format!("payload: {error}")))?;
    match read.kind {
        2 => Ok(SplitEntry::Segment(payload)),
        1 => {
            let crc = match <[u8; 8]>::try_from(payload.as_slice()) {
                Ok(crc) => u64::from_be_bytes(crc),
                Err(_) if payload.is_empty() && read.size == 0 => 0,
                Err(_) => return Err(damaged("its checksum is not eight bytes long")),
            };
            payload.clear();
            if read.name_raw.is_empty() {
                payload.extend_from_slice(read.name.as_bytes());
            } else {
                BASE64
                    .decode_vec(&*read.name_raw, payload)
                    .map_err(|error| damaged(&format!("name_raw: {error}")))?;
            }
            if payload.len() > NAME_BYTES_MAX {
                return Err(SplitError::Unsupported(format!("entry {position} has a name too long to open")));
            }
            Ok(SplitEntry::File { name: payload, size: read.size, crc })
        }
        other => Err(damaged(&format!("has the unknown type {other}"))),
    }
}

/// Reads a text that may be `null`, which is how Go writes an unset payload.
fn null_or_text<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Cow<'de, str>, D::Error> {
    #[derive(Deserialize)]
    struct Text<'a>(#[serde(borrow)] Cow<'a, str>);
    Ok(Option::<Text<'de>>::deserialize(deserializer)?.map(|text| text.0).unwrap_or_default())
}
