//! A delta against content that only the receiver has, as in rsync. Both sides cut tar archives into chunks by their
//! content. The receiver sends a hash of each chunk of its *base*, and the sender the chunks that are not among them.
//!
//! A delta is a sequence of records, whose numbers are little-endian:
//!
//! | bytes | field |
//! | --- | --- |
//! | 4, … | the number of literal bytes, and these |
//! | 4 | the first chunk to copy, as the distance from the end of the last copy, modulo 2³² |
//! | 4 | the number of chunks to copy |
//!
//! A record of zeros ends it. Any change of this format or of the cuts needs a new `RECEIVER_PROTOCOL`.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::ops::Range;

use dockless_oci::digest::Sha256State;

pub(crate) const BLOCK_BYTES: usize = 512;

/// The most chunks of a base. The sender needs about 20 bytes for each.
pub(crate) const CHUNKS_MAX: usize = 8 << 20;

/// Chunks have about 2¹⁰ bytes, unless the base would then have too many.
const CHUNK_BITS_MIN: u32 = 10;

/// The bytes of a file that stay with its header. Compiled Python and gzip files have their time there.
const FILE_START_BYTES: usize = 16;

/// The most literal bytes that wait for the end of their record.
const LITERAL_BYTES_MAX: usize = 64 << 10;

/// How both sides cut and hash.
#[derive(Clone)]
pub(crate) struct Chunking {
    /// New for each transfer, so that a collision of the short hashes does not repeat.
    pub(crate) salt: String,
    /// The most bytes of the base.
    pub(crate) base_bytes_max: u64,
}

impl Chunking {
    pub(crate) fn hash(&self, chunk: &[u8]) -> u64 {
        let mut state = Sha256State::new();
        state.update(self.salt.as_bytes());
        state.update(chunk);
        state.finish().bytes().take(8).fold(0, |hash, byte| hash << 8 | u64::from(byte))
    }

    /// A writer that passes each chunk to `take`.
    pub(crate) fn chunker<F: FnMut(&[u8]) -> io::Result<()>>(&self, take: F) -> Chunker<F> {
        let bits = (self.base_bytes_max / CHUNKS_MAX as u64).max(1).ilog2() + 1;
        let (block, chunk) = Default::default();
        Chunker { bits: bits.clamp(CHUNK_BITS_MIN, 20), take, block, chunk, hash: 0, follows_header: false }
    }
}

/// Cuts before each tar header, and within files where a rolling hash of the last 32 bytes is small.
pub(crate) struct Chunker<F> {
    bits: u32,
    take: F,
    /// An incomplete block.
    block: Vec<u8>,
    chunk: Vec<u8>,
    hash: u32,
    follows_header: bool,
}

impl<F: FnMut(&[u8]) -> io::Result<()>> Chunker<F> {
    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.chunk.append(&mut self.block);
        self.cut()
    }

    fn add_block(&mut self, mut block: &[u8]) -> io::Result<()> {
        let is_header = block[257..].starts_with(b"ustar");
        let follows_header = std::mem::replace(&mut self.follows_header, is_header);
        if is_header {
            self.cut()?;
            self.chunk.extend_from_slice(block);
            return Ok(());
        }
        if follows_header {
            self.chunk.extend_from_slice(&block[..FILE_START_BYTES]);
            block = &block[FILE_START_BYTES..];
            self.cut()?;
        }
        let (lengths, threshold) = (1 << (self.bits - 3)..1 << (self.bits + 3), 1 << (32 - self.bits));
        let mut start = 0;
        for (at, byte) in block.iter().enumerate() {
            // The factor is even, so each byte moves out of the hash after 32 steps.
            self.hash = self.hash.wrapping_add(u32::from(*byte) + 1).wrapping_mul(0x9e37_79b6);
            let length = self.chunk.len() + at + 1 - start;
            if self.hash < threshold && length >= lengths.start || length >= lengths.end {
                self.chunk.extend_from_slice(&block[start..=at]);
                start = at + 1;
                self.cut()?;
            }
        }
        self.chunk.extend_from_slice(&block[start..]);
        Ok(())
    }

    fn cut(&mut self) -> io::Result<()> {
        let taken = if self.chunk.is_empty() { Ok(()) } else { (self.take)(&self.chunk) };
        self.chunk.clear();
        taken
    }
}

impl<F: FnMut(&[u8]) -> io::Result<()>> Write for Chunker<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(BLOCK_BYTES - self.block.len());
        self.block.extend_from_slice(&bytes[..length]);
        if self.block.len() == BLOCK_BYTES {
            let mut block = std::mem::take(&mut self.block);
            self.add_block(&block)?;
            block.clear();
            self.block = block;
        }
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes the delta of what `write` writes, against a base whose chunks have these hashes.
pub(crate) fn encode(
    chunking: &Chunking,
    hashes: &[u64],
    output: &mut dyn Write,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let places: HashMap<u64, u32> = hashes.iter().copied().zip(0..).collect();
    let mut record = DeltaRecord { output, literal: Vec::new(), copy: 0..0, last_end: 0 };
    let mut chunker = chunking.chunker(|chunk| {
        let hash = (!hashes.is_empty()).then(|| chunking.hash(chunk));
        // The next chunk of the base is the cheapest to name.
        let next = record.copy.end;
        let is_next = hash.is_some() && hashes.get(next as usize) == hash.as_ref();
        let place = if is_next { Some(next) } else { hash.and_then(|hash| places.get(&hash).copied()) };
        if !is_next && !record.copy.is_empty() || record.literal.len() >= LITERAL_BYTES_MAX {
            record.write()?;
        }
        match place {
            Some(place) if record.copy.is_empty() => record.copy = place..place + 1,
            Some(_) => record.copy.end += 1,
            None => record.literal.extend_from_slice(chunk),
        }
        Ok(())
    });
    write(&mut chunker)?;
    chunker.finish()?;
    if !record.literal.is_empty() || !record.copy.is_empty() {
        record.write()?;
    }
    // An empty one.
    record.write()
}

struct DeltaRecord<'a> {
    output: &'a mut dyn Write,
    literal: Vec<u8>,
    copy: Range<u32>,
    last_end: u32,
}

impl DeltaRecord<'_> {
    fn write(&mut self) -> io::Result<()> {
        self.output.write_all(&(self.literal.len() as u32).to_le_bytes())?;
        self.output.write_all(&self.literal)?;
        self.output.write_all(&self.copy.start.wrapping_sub(self.last_end).to_le_bytes())?;
        self.output.write_all(&(self.copy.len() as u32).to_le_bytes())?;
        self.literal.clear();
        (self.last_end, self.copy.start) = (self.copy.end, self.copy.end);
        Ok(())
    }
}

/// Applies a delta. `copy` writes a range of the base's chunks.
pub(crate) fn decode(
    delta: &mut dyn Read,
    output: &mut dyn Write,
    copy: impl Fn(Range<usize>, &mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let number = |delta: &mut dyn Read| {
        let mut bytes = [0; 4];
        delta.read_exact(&mut bytes).map(|()| u32::from_le_bytes(bytes))
    };
    let mut last_end = 0_u32;
    loop {
        let literal = number(delta)?;
        io::copy(&mut (&mut *delta).take(literal.into()), output)?;
        let (first, count) = (last_end.wrapping_add(number(delta)?), number(delta)?);
        if literal == 0 && count == 0 {
            return Ok(());
        }
        if count > 0 {
            copy(first as usize..first as usize + count as usize, output)?;
        }
        last_end = first.wrapping_add(count);
    }
}
