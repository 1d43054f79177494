//! Decompresses gzip from a checkpoint: the boundary of a deflate block, with the 32 KiB of output before it.
//!
//! Those 32 KiB are called the window. The input from one checkpoint to the next is called a span. A gzip file consists
//! of one or more members, each with a header, deflate blocks and a trailer.

pub(crate) use dockless_inflate::WINDOW_BYTES;
use dockless_inflate::{Inflate, Status};

use crate::{IndexError, refused};

/// The length of a member's trailer (CRC-32 and size). The trailer is skipped; the digest of the decompressed layer
/// (its diff ID) is checked instead.
const TRAILER_BYTES: usize = 8;

/// Where a block begins within a byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    /// How many of the highest bits of `byte` belong to the block, 0 to 7.
    pub(crate) bits: u8,
    /// The byte before the span.
    pub(crate) byte: u8,
}

/// Why [`Inflater::run`] returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pause {
    InputUsedUp,
    OutputFull,
    /// A block begins. Holds the number of bits of the last consumed byte that belong to the block.
    Block(u8),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Header,
    Blocks,
    Trailer,
}

/// Decompresses one span after the other.
pub(crate) struct Inflater {
    state: Inflate,
    phase: Phase,
    /// The window, then the output of the span.
    buffer: Vec<u8>,
    filled: usize,
    /// The number of bytes of the span's input that were consumed.
    pub(crate) consumed: usize,
    /// The number of gzip member headers read so far.
    pub(crate) members: u64,
}

impl Inflater {
    /// Creates an inflater at the beginning of a layer.
    pub(crate) fn new() -> Self {
        Self::with(Inflate::default(), Phase::Header, 0)
    }

    fn with(state: Inflate, phase: Phase, output_bytes: usize) -> Self {
        let buffer = vec![0; WINDOW_BYTES + output_bytes];
        Self { state, phase, buffer, filled: WINDOW_BYTES, consumed: 0, members: 0 }
    }

    /// Decompresses up to `length` bytes from a checkpoint.
    pub(crate) fn resume(
        checkpoint: Checkpoint,
        window: &[u8],
        input: &[u8],
        length: usize,
    ) -> Result<Self, IndexError> {
        let window = window.try_into().map_err(|_| IndexError::Damaged)?;
        let state = Inflate::at_block(checkpoint.bits, checkpoint.byte, window);
        let mut inflater = Self::with(state, Phase::Blocks, length);
        while let Pause::Block(_) = inflater.run(input)? {}
        Ok(inflater)
    }

    /// Continues decompressing. `input` must hold the span from its first byte, including the bytes already consumed.
    pub(crate) fn run(&mut self, input: &[u8]) -> Result<Pause, IndexError> {
        loop {
            let rest = &input[self.consumed..];
            match self.phase {
                Phase::Header => {
                    let Some(length) = header_bytes(rest)? else { return Ok(Pause::InputUsedUp) };
                    self.state.reset();
                    self.consumed += length;
                    self.members += 1;
                    self.phase = Phase::Blocks;
                    return Ok(Pause::Block(0));
                }
                Phase::Trailer if rest.len() < TRAILER_BYTES => return Ok(Pause::InputUsedUp),
                Phase::Trailer => {
                    self.consumed += TRAILER_BYTES;
                    self.phase = Phase::Header;
                }
                Phase::Blocks => {
                    let (status, read, written) = self.state.run(rest, &mut self.buffer[self.filled..]);
                    self.consumed += read;
                    self.filled += written;
                    match status {
                        Status::Block(bits) => return Ok(Pause::Block(bits)),
                        Status::Ended => self.phase = Phase::Trailer,
                        Status::Blocked if self.filled == self.buffer.len() => return Ok(Pause::OutputFull),
                        Status::Blocked => return Ok(Pause::InputUsedUp),
                        Status::Damaged => {
                            return Err(refused("cannot be decompressed: its gzip data is damaged"));
                        }
                    }
                }
            }
        }
    }

    /// Makes room for more output.
    pub(crate) fn grow(&mut self, bytes: usize) {
        self.buffer.resize(self.buffer.len() + bytes, 0);
    }

    /// The 32 KiB of output before the span. Only valid for an inflater created by `new`, because `resume` does not
    /// fill this part of the buffer.
    pub(crate) fn window(&self) -> &[u8] {
        &self.buffer[..WINDOW_BYTES]
    }

    /// The output of the span so far.
    pub(crate) fn output(&self) -> &[u8] {
        &self.buffer[WINDOW_BYTES..self.filled]
    }

    pub(crate) fn into_output(mut self) -> bytes::Bytes {
        self.buffer.truncate(self.filled);
        bytes::Bytes::from(self.buffer).slice(WINDOW_BYTES..)
    }

    /// Begins the next span here.
    pub(crate) fn next_span(&mut self) {
        self.buffer.copy_within(self.filled - WINDOW_BYTES..self.filled, 0);
        self.filled = WINDOW_BYTES;
        self.consumed = 0;
    }

    pub(crate) fn is_between_members(&self) -> bool {
        self.phase == Phase::Header
    }
}

/// Returns a copy of `window` in which the bytes that the span does not refer to are zero. The copy compresses several
/// times better.
///
/// To find the bytes in use, the start of the span is decompressed twice, with two artificial windows. These windows
/// differ at every position, and the two bytes at a position together encode that position. So wherever the two outputs
/// differ, the byte came from the window, and the two values reveal from where.
pub(crate) fn sparse_window(
    checkpoint: Checkpoint,
    window: &[u8],
    input: &[u8],
) -> Result<Vec<u8>, IndexError> {
    let low: Vec<u8> = (0..WINDOW_BYTES).map(|at| at as u8).collect();
    let high: Vec<u8> = (0..WINDOW_BYTES).map(|at| (at + 1 + (at >> 8)) as u8).collect();
    let low = Inflater::resume(checkpoint, &low, input, WINDOW_BYTES)?;
    let high = Inflater::resume(checkpoint, &high, input, WINDOW_BYTES)?;
    let mut sparse = vec![0; WINDOW_BYTES];
    for (low, high) in low.output().iter().zip(high.output()).filter(|(low, high)| low != high) {
        // `low` is the low byte of the window position, and `high - low - 1` is its high byte.
        let at = usize::from(high.wrapping_sub(*low) - 1) << 8 | usize::from(*low);
        sparse[at] = window[at];
    }
    Ok(sparse)
}

/// The length of the header of a member (RFC 1952); `None` if it is incomplete.
fn header_bytes(bytes: &[u8]) -> Result<Option<usize>, IndexError> {
    const CRC: u8 = 2;
    const EXTRA: u8 = 4;
    const NAME: u8 = 8;
    const COMMENT: u8 = 16;
    let Some(fixed) = bytes.first_chunk::<10>() else { return Ok(None) };
    if fixed[..3] != [0x1f, 0x8b, 8] {
        return Err(refused("cannot be decompressed: other data follows its gzip data"));
    }
    let has = |flag: u8| fixed[3] & flag != 0;
    let mut length = fixed.len();
    if has(EXTRA) {
        let Some(extra) = bytes[length..].first_chunk() else { return Ok(None) };
        length += 2 + usize::from(u16::from_le_bytes(*extra));
    }
    for _ in [NAME, COMMENT].into_iter().filter(|flag| has(*flag)) {
        let Some(end) = bytes.iter().skip(length).position(|byte| *byte == 0) else { return Ok(None) };
        length += end + 1;
    }
    length += if has(CRC) { 2 } else { 0 };
    Ok((length <= bytes.len()).then_some(length))
}
