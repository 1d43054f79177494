//! Undoes the Huffman coding of a gzip stream (RFC 1951 and 1952). Matches stay matches, so it can begin anywhere.
//!
//! Tokens are a sequence of records. Numbers are little-endian.
//!
//! | record | meaning |
//! | --- | --- |
//! | [`BYTES`], length (4), bytes | bytes that are not coded: gzip headers and trailers, stored blocks, other formats |
//! | [`BITS`], count (1), value (1) | up to eight bits, such as padding |
//! | [`BLOCK`], header, runs | a compressed block |
//! | [`RESUMED_BLOCK`], header, runs | the rest of a block whose header is before these tokens |
//!
//! A run is a number of literals (1, or [`LONG_RUN`] and 4), the literals, and a match: its length less 3 (1) and its
//! distance less 1 (2). The last run has the distance [`BLOCK_ENDS`] or [`BLOCK_GOES_ON`] instead.
//!
//! The tokens of the base are part of the format of deltas: both sides must derive the same.

use crate::huffman::{BitReader, BlockHeader, CodeLengths, DISTANCES, DecodingTable, END_OF_BLOCK, LENGTHS};

pub(crate) const BYTES: u8 = 0;
pub(crate) const BITS: u8 = 1;
pub(crate) const BLOCK: u8 = 2;
pub(crate) const RESUMED_BLOCK: u8 = 3;
pub(crate) const LONG_RUN: u8 = 255;
pub(crate) const BLOCK_ENDS: u16 = 0x8000;
pub(crate) const BLOCK_GOES_ON: u16 = 0x8001;

/// More than the longest record that cannot be cut: a stored block, or a gzip header.
pub(crate) const RECORD_BYTES_MAX: usize = 128 << 10;

/// The most bytes of a gzip header. Its extra field can have 64 KiB.
const MEMBER_HEADER_BYTES_MAX: usize = 96 << 10;

/// A place in a layer at which tokens can begin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// Its offset in bits.
    pub(crate) bit: u64,
    pub(crate) next: Next,
}

/// What follows a cursor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Next {
    #[default]
    Member,
    Block,
    Symbols(BlockHeader),
    Trailer,
    /// The rest of the layer is no valid gzip.
    Other,
}

impl Cursor {
    /// The offset of the byte with its bit.
    pub(crate) fn byte(&self) -> u64 {
        self.bit / 8
    }

    /// Appends the tokens of `input`, which begins at [`Cursor::byte`], until there are `limit` or a record is invalid or
    /// incomplete. The last record may exceed the limit.
    pub(crate) fn tokenize(&mut self, input: &[u8], tokens: &mut Vec<u8>, limit: usize) {
        let mut reader = BitReader { bytes: input, bit: (self.bit % 8) as usize };
        let first = self.byte() * 8;
        while tokens.len() < limit && reader.bit < input.len() * 8 {
            let length = tokens.len();
            let Some(next) = record(&self.next, &mut reader, tokens, limit) else {
                return tokens.truncate(length);
            };
            *self = Self { bit: first + reader.bit as u64, next };
        }
    }

    /// Like [`Cursor::tokenize`], but always advances: what is no gzip becomes plain bytes. `input` must have
    /// [`RECORD_BYTES_MAX`] bytes or reach the end of the layer. Returns the cursor at which the tokens begin.
    pub(crate) fn advance(&mut self, input: &[u8], tokens: &mut Vec<u8>, limit: usize) -> Self {
        let mut start = self.clone();
        self.tokenize(input, tokens, limit);
        if self.bit == start.bit {
            start.next = Next::Other;
            *self = start.clone();
            self.tokenize(input, tokens, limit);
        }
        start
    }
}

/// Appends the records for what comes next, which is at least one bit. Returns what follows.
fn record(next: &Next, reader: &mut BitReader<'_>, tokens: &mut Vec<u8>, limit: usize) -> Option<Next> {
    let after_block = |is_final| if is_final { Next::Trailer } else { Next::Block };
    let (kind, (header, lengths)) = match next {
        Next::Member => {
            let length = member_header_bytes(reader.bytes.get(reader.bit.div_ceil(8)..)?)?;
            return copy_bytes(reader, length, tokens).map(|()| Next::Block);
        }
        Next::Trailer => return copy_bytes(reader, 8, tokens).map(|()| Next::Member),
        Next::Other => {
            let length = (reader.bytes.len() - reader.bit.div_ceil(8)).min(limit - tokens.len());
            return copy_bytes(reader, length, tokens).map(|()| Next::Other);
        }
        Next::Block if reader.peek() & 0b110 == 0 => {
            let is_final = reader.take(3) as u8;
            tokens.extend([BITS, 3, is_final]);
            let length = u16::from_le_bytes(*reader.bytes.get(reader.bit.div_ceil(8)..)?.first_chunk()?);
            return copy_bytes(reader, 4 + usize::from(length), tokens).map(|()| after_block(is_final == 1));
        }
        Next::Block => (BLOCK, BlockHeader::read(reader)?),
        Next::Symbols(header) => (RESUMED_BLOCK, BlockHeader::take(&mut &*header.bytes)?),
    };
    tokens.push(kind);
    tokens.extend_from_slice(&header.bytes);
    let start = reader.bit;
    if runs(&lengths, reader, tokens, limit + header.bytes.len() + 2)? {
        return Some(after_block(header.is_final()));
    }
    (kind == BLOCK || reader.bit > start).then_some(Next::Symbols(header))
}

/// Appends the bits up to the next byte, and `length` bytes.
fn copy_bytes(reader: &mut BitReader<'_>, length: usize, tokens: &mut Vec<u8>) -> Option<()> {
    let padding = reader.bit.next_multiple_of(8) - reader.bit;
    if padding > 0 {
        tokens.extend([BITS, padding as u8, reader.take(padding) as u8]);
    }
    tokens.push(BYTES);
    tokens.extend((length as u32).to_le_bytes());
    tokens.extend_from_slice(reader.bytes.get(reader.bit / 8..)?.get(..length)?);
    reader.bit += length * 8;
    Some(())
}

/// The length of the gzip header with which `bytes` begin.
fn member_header_bytes(bytes: &[u8]) -> Option<usize> {
    let bytes = &bytes[..bytes.len().min(MEMBER_HEADER_BYTES_MAX)];
    let [0x1f, 0x8b, 8, flags, ..] = *bytes else { return None };
    let [has_checksum, has_extra, has_name, has_comment] = [2, 4, 8, 16].map(|flag| flags & flag != 0);
    let mut length = 10;
    if has_extra {
        length += 2 + usize::from(u16::from_le_bytes(*bytes.get(length..)?.first_chunk()?));
    }
    for _ in 0..u8::from(has_name) + u8::from(has_comment) {
        length += 1 + bytes.get(length..)?.iter().position(|byte| *byte == 0)?;
    }
    Some(length + 2 * usize::from(has_checksum))
}

/// Appends the runs of a block, up to the limit or a symbol that is invalid or incomplete. Returns whether the block
/// has ended.
fn runs(
    lengths: &CodeLengths,
    reader: &mut BitReader<'_>,
    tokens: &mut Vec<u8>,
    limit: usize,
) -> Option<bool> {
    let (literals, distances) =
        (DecodingTable::new(&lengths.literals)?, DecodingTable::new(&lengths.distances)?);
    let (end, mut run) = (reader.bytes.len() * 8, tokens.len());
    tokens.push(0);
    let mut has_ended = false;
    while tokens.len() < limit {
        let bits = reader.peek();
        let Some((symbol, used)) = literals.decode(bits).filter(|(_, used)| reader.bit + used <= end) else {
            break;
        };
        if symbol < END_OF_BLOCK {
            tokens.push(symbol as u8);
            reader.bit += used;
        } else if symbol == END_OF_BLOCK {
            has_ended = true;
            reader.bit += used;
            break;
        } else {
            let found = read_match(symbol, bits >> used, &distances);
            let Some((length, distance, more)) = found.filter(|(.., more)| reader.bit + used + more <= end)
            else {
                break;
            };
            reader.bit += used + more;
            end_run(tokens, run, length, distance);
            run = tokens.len();
            tokens.push(0);
        }
    }
    end_run(tokens, run, 0, if has_ended { BLOCK_ENDS } else { BLOCK_GOES_ON });
    Some(has_ended)
}

/// The length and distance of a match as a run has them, and the number of `bits` after its first symbol.
#[inline]
fn read_match(symbol: usize, bits: u64, distances: &DecodingTable) -> Option<(u8, u16, usize)> {
    let (first, length_bits) = *LENGTHS.get(symbol - END_OF_BLOCK - 1)?;
    let length = first + (bits & ((1 << length_bits) - 1)) as u16;
    // The longest match has a symbol of its own, which the assembler would write.
    if length == 258 && length_bits > 0 {
        return None;
    }
    let bits = bits >> length_bits;
    let (symbol, symbol_bits) = distances.decode(bits)?;
    let (first, distance_bits) = *DISTANCES.get(symbol)?;
    let distance = first - 1 + (bits >> symbol_bits & ((1 << distance_bits) - 1)) as u16;
    Some(((length - 3) as u8, distance, usize::from(length_bits + distance_bits) + symbol_bits))
}

/// Completes the run that begins at the offset `run`.
#[inline]
fn end_run(tokens: &mut Vec<u8>, run: usize, length: u8, distance: u16) {
    let literals = tokens.len() - run - 1;
    if literals < usize::from(LONG_RUN) {
        tokens[run] = literals as u8;
    } else {
        tokens[run] = LONG_RUN;
        tokens.splice(run + 1..run + 1, (literals as u32).to_le_bytes());
    }
    let [low, high] = distance.to_le_bytes();
    tokens.extend_from_slice(&[length, low, high]);
}
