//! The file of a packed layer. Numbers are little-endian.
//!
//! | bytes | field |
//! | --- | --- |
//! | 4 | [`MAGIC`] |
//! | 8 | the size of the layer |
//! | 8 | the offset of the table |
//! | 64, 64 | the SHA-256 digests of the layer and of its base, in hexadecimal |
//! | 4 | the CRC-32 of these fields |
//! | … | the [windows](dockless_delta::Window) of the delta |
//! | 32 each | the table: the states of the layer's chain list, |
//! | 8, 8 each | and where each window ends in the layer and in this file |
//! | 4 | the CRC-32 of the table |

use std::io::{self, ErrorKind};
use std::ops::Range;

use dockless_delta::WINDOW_BYTES_MAX;
use dockless_oci::Digest;
use dockless_runtime::DiskFile;
use dockless_runtime::disk::read_exact_at;

use crate::chain::{ChainList, STATE_BYTES, piece_bytes};

const MAGIC: &[u8; 4] = b"DLP1";

/// The length of the fields before the windows.
pub(super) const HEAD_BYTES: usize = 4 + 8 + 8 + 2 * HEX_BYTES + 4;

const HEX_BYTES: usize = 64;

/// Enough for a layer of a TiB.
const TABLE_BYTES_MAX: u64 = 32 << 20;

/// The beginning of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) size: u64,
    pub(super) table_offset: u64,
    pub(super) base: Digest,
}

/// The end of the file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Table {
    /// Has no states if the layer is one piece.
    pub(super) list: ChainList,
    pub(super) windows: Vec<Place>,
}

/// Where a window is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) in_layer: Range<u64>,
    pub(super) in_file: Range<u64>,
}

impl Head {
    pub(super) fn to_bytes(&self, layer: &Digest) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend(self.size.to_le_bytes());
        bytes.extend(self.table_offset.to_le_bytes());
        bytes.extend(layer.hex().as_bytes());
        bytes.extend(self.base.hex().as_bytes());
        with_checksum(bytes)
    }

    /// Reads the head of the file that must be that of `layer`.
    pub(super) fn read(file: &dyn DiskFile, layer: &Digest) -> io::Result<Self> {
        let mut bytes = [0; HEAD_BYTES];
        read_exact_at(file, &mut bytes, 0)?;
        Self::parse(&bytes, layer).ok_or_else(|| damage("the head of its delta is damaged"))
    }

    fn parse(bytes: &[u8], layer: &Digest) -> Option<Self> {
        let fields = without_checksum(bytes)?.strip_prefix(MAGIC)?;
        let (size, fields) = fields.split_first_chunk()?;
        let (table_offset, fields) = fields.split_first_chunk()?;
        let base = fields.strip_prefix(layer.hex().as_bytes())?;
        Some(Self {
            size: u64::from_le_bytes(*size),
            table_offset: u64::from_le_bytes(*table_offset),
            base: digest_of_hex(str::from_utf8(base).ok()?)?,
        })
    }
}

impl Table {
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = self.list.states().concat();
        for place in &self.windows {
            bytes.extend(place.in_layer.end.to_le_bytes());
            bytes.extend(place.in_file.end.to_le_bytes());
        }
        with_checksum(bytes)
    }

    pub(super) fn read(file: &dyn DiskFile, head: &Head) -> io::Result<Self> {
        let damaged = || damage("the table of its delta is damaged");
        let length = file.stat()?.size.saturating_sub(head.table_offset);
        if length > TABLE_BYTES_MAX {
            return Err(damaged());
        }
        let mut bytes = vec![0; length as usize];
        read_exact_at(file, &mut bytes, head.table_offset)?;
        Self::parse(&bytes, head).ok_or_else(damaged)
    }

    fn parse(bytes: &[u8], head: &Head) -> Option<Self> {
        let pieces = usize::try_from(head.size.div_ceil(piece_bytes(head.size))).ok()?;
        let state_bytes = pieces.checked_sub(1)?.checked_mul(STATE_BYTES)?;
        let (states, ends) = without_checksum(bytes)?.split_at_checked(state_bytes)?;
        let mut windows = Vec::new();
        let mut layer_offset = 0;
        let mut file_offset = HEAD_BYTES as u64;
        for [layer_end, file_end] in ends.as_chunks::<8>().0.as_chunks::<2>().0 {
            let in_layer = layer_offset..u64::from_le_bytes(*layer_end);
            let in_file = file_offset..u64::from_le_bytes(*file_end);
            if in_layer.is_empty() || in_file.end.checked_sub(in_file.start)? > WINDOW_BYTES_MAX as u64 {
                return None;
            }
            layer_offset = in_layer.end;
            file_offset = in_file.end;
            windows.push(Place { in_layer, in_file });
        }
        if layer_offset != head.size || file_offset != head.table_offset {
            return None;
        }
        Some(Self { list: ChainList::partial(head.size, states.as_chunks().0.to_vec()), windows })
    }
}

pub(super) fn digest_of_hex(hex: &str) -> Option<Digest> {
    Digest::parse(&format!("sha256:{hex}")).ok()
}

/// The error for bytes that are not those that were written.
pub(super) fn damage(why: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why.to_string())
}

fn with_checksum(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

fn without_checksum(bytes: &[u8]) -> Option<&[u8]> {
    let (fields, checksum) = bytes.split_last_chunk()?;
    (crc32fast::hash(fields) == u32::from_le_bytes(*checksum)).then_some(fields)
}
