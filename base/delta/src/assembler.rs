//! Codes [tokens](crate::tokenizer) again, into the bytes that they came from.

use crate::huffman::{BitReader, BlockHeader, Code, CodeLengths, DISTANCES, END_OF_BLOCK, LENGTHS, codes};
use crate::tokenizer::{BITS, BLOCK, BLOCK_ENDS, BLOCK_GOES_ON, BYTES, LONG_RUN, RESUMED_BLOCK};
use crate::window_buffer;

/// Writes bits, the lowest of each byte first.
struct BitWriter {
    bytes: Vec<u8>,
    /// Fewer than 32 bits that are not in `bytes` yet.
    pending: u64,
    pending_bits: u32,
}

impl BitWriter {
    /// `value` has no more than `bits` bits, and these are at most 32.
    #[inline]
    fn put(&mut self, value: u32, bits: u32) {
        self.pending |= u64::from(value) << self.pending_bits;
        self.pending_bits += bits;
        if self.pending_bits >= 32 {
            self.bytes.extend_from_slice(&(self.pending as u32).to_le_bytes());
            self.pending >>= 32;
            self.pending_bits -= 32;
        }
    }

    /// Writes a symbol and its extra bits.
    #[inline]
    fn put_code(&mut self, code: Code, extra: u16, extra_bits: u8) {
        self.put(u32::from(code.value) | u32::from(extra) << code.bits, u32::from(code.bits + extra_bits));
    }

    /// Moves the complete bytes out of `pending`.
    fn flush(&mut self) {
        while self.pending_bits >= 8 {
            self.bytes.push(self.pending as u8);
            self.pending >>= 8;
            self.pending_bits -= 8;
        }
    }
}

/// The complete bytes that tokens stand for; `None` if they are invalid or stand for more than `bytes_max`. Wrong tokens
/// can give wrong bytes, so the caller must compare a checksum.
pub(crate) fn assemble(mut tokens: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let mut writer = BitWriter { bytes: window_buffer(), pending: 0, pending_bits: 0 };
    while let Some(kind) = tokens.split_off_first() {
        match *kind {
            BYTES => {
                let length = u32::from_le_bytes(take(&mut tokens)?) as usize;
                writer.flush();
                writer.bytes.extend_from_slice(tokens.split_off(..length)?);
            }
            BITS => match take(&mut tokens)? {
                [bits @ ..=8, value] if u32::from(value) >> bits == 0 => {
                    writer.put(value.into(), bits.into())
                }
                _ => return None,
            },
            BLOCK | RESUMED_BLOCK => {
                let (header, lengths) = BlockHeader::take(&mut tokens)?;
                let mut reader = BitReader { bytes: &header.bytes, bit: 0 };
                while *kind == BLOCK && reader.bit < header.bits {
                    let bits = (header.bits - reader.bit).min(32);
                    writer.put(reader.take(bits) as u32, bits as u32);
                }
                write_runs(&lengths, &mut tokens, &mut writer, bytes_max)?;
            }
            _ => return None,
        }
        if writer.bytes.len() > bytes_max {
            return None;
        }
    }
    writer.flush();
    (writer.bytes.len() <= bytes_max).then_some(writer.bytes)
}

fn write_runs(
    lengths: &CodeLengths,
    tokens: &mut &[u8],
    writer: &mut BitWriter,
    bytes_max: usize,
) -> Option<()> {
    let (literals, distances) = (codes(&lengths.literals)?, codes(&lengths.distances)?);
    while writer.bytes.len() <= bytes_max {
        let count = match take(tokens)? {
            [LONG_RUN] => u32::from_le_bytes(take(tokens)?) as usize,
            [count] => count.into(),
        };
        for literal in tokens.split_off(..count)? {
            writer.put_code(literals[usize::from(*literal)], 0, 0);
        }
        let [length, low, high] = take(tokens)?;
        match u16::from_le_bytes([low, high]) {
            distance @ ..BLOCK_ENDS => {
                let symbol = if length == u8::MAX { LENGTHS.len() - 1 } else { symbol_of(length.into(), 2) };
                let (first, bits) = LENGTHS[symbol];
                writer.put_code(literals[END_OF_BLOCK + 1 + symbol], u16::from(length) + 3 - first, bits);
                let symbol = symbol_of(distance, 1);
                let (first, bits) = DISTANCES[symbol];
                writer.put_code(distances[symbol], distance + 1 - first, bits);
            }
            BLOCK_ENDS => {
                writer.put_code(literals[END_OF_BLOCK], 0, 0);
                return Some(());
            }
            BLOCK_GOES_ON => return Some(()),
            _ => return None,
        }
    }
    None
}

/// The symbol of a length or distance that is counted from 0. It is made of the position of the highest bit, and of
/// the `kept` bits after it.
#[inline]
fn symbol_of(value: u16, kept: u32) -> usize {
    let extra_bits = (value | 1).ilog2().saturating_sub(kept);
    ((extra_bits as usize) << kept) + usize::from(value >> extra_bits)
}

/// Removes the first bytes.
#[inline]
pub(crate) fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}
