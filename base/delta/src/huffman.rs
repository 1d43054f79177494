//! The Huffman codes of a deflate block, read from its header (RFC 1951, section 3.2).

use std::sync::Arc;

/// The longest code, in bits.
const CODE_BITS_MAX: usize = 15;

/// Codes up to this length are decoded with one lookup. Longer ones are rare.
const TABLE_BITS: usize = 11;

/// The symbol that ends a block. Those of lengths follow it.
pub(crate) const END_OF_BLOCK: usize = 256;

/// The first length or distance of each symbol, and the number of its extra bits.
#[rustfmt::skip]
pub(crate) const LENGTHS: [(u16, u8); 29] = [
    (3, 0), (4, 0), (5, 0), (6, 0), (7, 0), (8, 0), (9, 0), (10, 0), (11, 1), (13, 1), (15, 1), (17, 1), (19, 2), (23, 2),
    (27, 2), (31, 2), (35, 3), (43, 3), (51, 3), (59, 3), (67, 4), (83, 4), (99, 4), (115, 4), (131, 5), (163, 5), (195, 5),
    (227, 5), (258, 0),
];
#[rustfmt::skip]
pub(crate) const DISTANCES: [(u16, u8); 30] = [
    (1, 0), (2, 0), (3, 0), (4, 0), (5, 1), (7, 1), (9, 2), (13, 2), (17, 3), (25, 3), (33, 4), (49, 4), (65, 5), (97, 5),
    (129, 6), (193, 6), (257, 7), (385, 7), (513, 8), (769, 8), (1025, 9), (1537, 9), (2049, 10), (3073, 10), (4097, 11),
    (6145, 11), (8193, 12), (12289, 12), (16385, 13), (24577, 13),
];

/// The order in which a header lists the code for code lengths.
const LENGTH_ORDER: [usize; 19] = [16, 17, 18, 0, 8, 7, 9, 6, 10, 5, 11, 4, 12, 3, 13, 2, 14, 1, 15];

/// Reads bits, the lowest of each byte first. Zeros follow the end.
#[derive(Clone, Copy)]
pub(crate) struct BitReader<'a> {
    pub(crate) bytes: &'a [u8],
    /// The offset of the next bit.
    pub(crate) bit: usize,
}

impl BitReader<'_> {
    /// At least the next 57 bits.
    #[inline]
    pub(crate) fn peek(&self) -> u64 {
        let rest = self.bytes.get(self.bit / 8..).unwrap_or_default();
        let word = rest.first_chunk().copied().unwrap_or_else(|| {
            let mut word = [0; 8];
            word[..rest.len()].copy_from_slice(rest);
            word
        });
        u64::from_le_bytes(word) >> (self.bit % 8)
    }

    pub(crate) fn take(&mut self, bits: usize) -> usize {
        let value = self.peek() & ((1 << bits) - 1);
        self.bit += bits;
        value as usize
    }

    pub(crate) fn is_past_end(&self) -> bool {
        self.bit > self.bytes.len() * 8
    }
}

/// The header of a compressed block, bit for bit: encoders describe the same codes in different ways.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BlockHeader {
    /// Its bits from the first byte on, followed by zeros.
    pub(crate) bytes: Arc<[u8]>,
    pub(crate) bits: usize,
}

/// The code length of each symbol of a block; 0 for those without a code.
pub(crate) struct CodeLengths {
    pub(crate) literals: [u8; 288],
    pub(crate) distances: [u8; 32],
}

impl BlockHeader {
    /// Reads the header of a block with fixed or dynamic codes.
    pub(crate) fn read(reader: &mut BitReader<'_>) -> Option<(Self, CodeLengths)> {
        let mut start = *reader;
        let lengths = match reader.take(3) >> 1 {
            1 => CodeLengths::fixed(),
            2 => CodeLengths::read(reader)?,
            _ => return None,
        };
        let bits = reader.bit - start.bit;
        let bytes = (0..bits).step_by(8).map(|done| start.take((bits - done).min(8)) as u8).collect();
        (!reader.is_past_end()).then_some((Self { bytes, bits }, lengths))
    }

    /// Reads a header that [`BlockHeader::bytes`] has, and advances `bytes` past it.
    pub(crate) fn take(bytes: &mut &[u8]) -> Option<(Self, CodeLengths)> {
        let (header, lengths) = Self::read(&mut BitReader { bytes, bit: 0 })?;
        bytes.split_off(..header.bytes.len())?;
        Some((header, lengths))
    }

    /// Whether it begins the last block of a gzip member.
    pub(crate) fn is_final(&self) -> bool {
        self.bytes[0] & 1 == 1
    }
}

impl CodeLengths {
    fn fixed() -> Self {
        let mut literals = [8; 288];
        literals[144..256].fill(9);
        literals[256..280].fill(7);
        Self { literals, distances: [5; 32] }
    }

    fn read(reader: &mut BitReader<'_>) -> Option<Self> {
        let (literals, distances, listed) = (reader.take(5) + 257, reader.take(5) + 1, reader.take(4) + 4);
        let mut of_lengths = [0; 19];
        for symbol in &LENGTH_ORDER[..listed] {
            of_lengths[*symbol] = reader.take(3) as u8;
        }
        let (table, mut all, mut filled) = (DecodingTable::new(&of_lengths)?, [0; 320], 0);
        let all = &mut all[..literals + distances];
        while filled < all.len() {
            let (symbol, bits) = table.decode(reader.peek())?;
            reader.bit += bits;
            let (length, count) = match symbol {
                16 => (all[filled.checked_sub(1)?], 3 + reader.take(2)),
                17 => (0, 3 + reader.take(3)),
                18 => (0, 11 + reader.take(7)),
                length => (length as u8, 1),
            };
            all.get_mut(filled..filled + count)?.fill(length);
            filled += count;
        }
        let mut lengths = Self { literals: [0; 288], distances: [0; 32] };
        lengths.literals[..literals].copy_from_slice(&all[..literals]);
        lengths.distances[..distances].copy_from_slice(&all[literals..]);
        Some(lengths)
    }
}

/// The code of a symbol, with its first bit lowest.
#[derive(Clone, Copy, Default)]
pub(crate) struct Code {
    pub(crate) value: u16,
    pub(crate) bits: u8,
}

/// The canonical codes for some lengths; `None` if there are too many. Too few are legal: Go writes a single one.
pub(crate) fn codes<const N: usize>(lengths: &[u8; N]) -> Option<[Code; N]> {
    let mut counts = [0_u32; CODE_BITS_MAX + 1];
    lengths.iter().filter(|bits| **bits > 0).for_each(|bits| counts[usize::from(*bits)] += 1);
    let mut next = [0; CODE_BITS_MAX + 1];
    for bits in 1..=CODE_BITS_MAX {
        next[bits] = (next[bits - 1] + counts[bits - 1]) << 1;
        if next[bits] + counts[bits] > 1 << bits {
            return None;
        }
    }
    Some(lengths.map(|bits| {
        if bits == 0 {
            return Code::default();
        }
        let value = next[usize::from(bits)] as u16;
        next[usize::from(bits)] += 1;
        Code { value: value.reverse_bits() >> (16 - bits), bits }
    }))
}

/// Finds the symbol with which some bits begin.
pub(crate) struct DecodingTable {
    /// The symbol, and in the lowest four bits the length of its code; 0 if it has no short code.
    short: [u16; 1 << TABLE_BITS],
    long: Vec<(Code, usize)>,
}

impl DecodingTable {
    pub(crate) fn new<const N: usize>(lengths: &[u8; N]) -> Option<Self> {
        let mut table = Self { short: [0; 1 << TABLE_BITS], long: Vec::new() };
        for (symbol, code) in codes(lengths)?.into_iter().enumerate().filter(|(_, code)| code.bits > 0) {
            if usize::from(code.bits) > TABLE_BITS {
                table.long.push((code, symbol));
                continue;
            }
            for entry in table.short[usize::from(code.value)..].iter_mut().step_by(1 << code.bits) {
                *entry = (symbol as u16) << 4 | u16::from(code.bits);
            }
        }
        table.long.sort_by_key(|(code, _)| code.bits);
        Some(table)
    }

    /// The symbol and the length of its code.
    #[inline]
    pub(crate) fn decode(&self, bits: u64) -> Option<(usize, usize)> {
        match usize::from(self.short[bits as usize % (1 << TABLE_BITS)]) {
            0 => {
                let matches = |code: &Code| bits & ((1 << code.bits) - 1) == u64::from(code.value);
                let (code, symbol) = self.long.iter().find(|(code, _)| matches(code))?;
                Some((*symbol, code.bits.into()))
            }
            entry => Some((entry >> 4, entry & 15)),
        }
    }
}
