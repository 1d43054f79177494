//! Decompresses deflate (RFC 1951) block by block, with zlib-rs.
//!
//! A checkpoint needs the bit at which a block begins. The safe interface of zlib-rs neither tells it nor starts there.
#![expect(unsafe_code, reason = "zlib-rs offers these functions only in the interface of zlib")]

use std::ffi::{c_int, c_uint};

use libz_rs_sys::{
    Z_BLOCK, Z_BUF_ERROR, Z_OK, Z_STREAM_END, inflate, inflateEnd, inflateInit2_, inflatePrime, inflateReset,
    inflateSetDictionary, z_stream, zlibVersion,
};

/// How far deflate refers back.
pub const WINDOW_BYTES: usize = 32 << 10;

/// Negative for deflate without a header.
const WINDOW_BITS: c_int = -15;

/// In `data_type`: a block has just ended. The other bits count those left of the last byte, and 64 marks the last block.
const BLOCK_ENDED: c_int = 128;

/// Why [`Inflate::run`] returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// A block begins. So many of the highest bits of the last byte that was read belong to it, 0 to 7.
    Block(u8),
    /// It needs more input, or room for more output.
    Blocked,
    /// The stream has ended.
    Ended,
    /// The stream is invalid.
    Damaged,
}

/// The state of one stream. It is initialised from its creation until it is dropped.
pub struct Inflate(Box<z_stream>);

// SAFETY: The stream owns its state, which the global allocator provides. Its pointers to buffers are set for each call.
unsafe impl Send for Inflate {}

impl Default for Inflate {
    /// At the beginning of a stream.
    fn default() -> Self {
        let mut stream = Box::<z_stream>::default();
        // SAFETY: The default stream has an allocator, and the version is a static C string.
        let code = unsafe {
            inflateInit2_(&raw mut *stream, WINDOW_BITS, zlibVersion(), size_of::<z_stream>() as c_int)
        };
        assert_eq!(code, Z_OK, "out of memory");
        Self(stream)
    }
}

impl Inflate {
    /// At a block that begins with the highest `bits` bits of `byte`, after the output `window`.
    #[must_use]
    pub fn at_block(bits: u8, byte: u8, window: &[u8; WINDOW_BYTES]) -> Self {
        let (mut this, bits) = (Self::default(), c_int::from(bits.min(8)));
        // SAFETY: The stream is initialised, and the window has the stated length and is copied. Neither call can fail for a
        // new stream without a header.
        unsafe {
            inflatePrime(&raw mut *this.0, bits, c_int::from(byte) >> (8 - bits));
            inflateSetDictionary(&raw mut *this.0, window.as_ptr(), WINDOW_BYTES as c_uint);
        }
        this
    }

    /// Begins another stream.
    pub fn reset(&mut self) {
        // SAFETY: The stream is initialised.
        unsafe { inflateReset(&raw mut *self.0) };
    }

    /// Decompresses up to the next block. Also returns how many bytes were read, and how many written.
    pub fn run(&mut self, input: &[u8], output: &mut [u8]) -> (Status, usize, usize) {
        let length = |bytes: &[u8]| c_uint::try_from(bytes.len()).unwrap_or(c_uint::MAX);
        let (readable, writable, stream) = (length(input), length(output), &mut *self.0);
        (stream.next_in, stream.avail_in) = (input.as_ptr(), readable);
        (stream.next_out, stream.avail_out) = (output.as_mut_ptr(), writable);
        let status = loop {
            // SAFETY: The stream is initialised, and its pointers and lengths lie within the two borrowed slices.
            match (unsafe { inflate(&raw mut *stream, Z_BLOCK) }, stream.data_type - BLOCK_ENDED) {
                (Z_STREAM_END, _) => break Status::Ended,
                (Z_OK | Z_BUF_ERROR, bits @ 0..8) => break Status::Block(bits as u8),
                // The last block has ended, and the next call ends the stream.
                (Z_OK | Z_BUF_ERROR, 8..BLOCK_ENDED) => {}
                (Z_OK | Z_BUF_ERROR, _) => break Status::Blocked,
                _ => break Status::Damaged,
            }
        };
        (status, (readable - stream.avail_in) as usize, (writable - stream.avail_out) as usize)
    }
}

impl Drop for Inflate {
    fn drop(&mut self) {
        // SAFETY: The stream is initialised, and is not used again.
        unsafe { inflateEnd(&raw mut *self.0) };
    }
}
