//! Deltas that rebuild a layer, the *target*, byte for byte from a similar one, the *base*. No I/O.
//!
//! A small change in an archive changes all later bytes of its gzip stream, but few of the literals and matches that
//! these bytes encode. So only the Huffman coding of both layers is undone (`tokenizer.rs`), zstd patches the tokens of
//! one to those of the other, and they are coded again with their own tables (`assembler.rs`). What is no gzip is
//! patched as it is.
//!
//! A delta is a sequence of [`Window`]s, which the [`Encoder`] writes. Each rebuilds a range of the target from some
//! ranges of the base, so memory does not grow with the layers.

mod assembler;
mod encoder;
pub mod fuzz;
mod huffman;
mod similarity;
#[cfg(test)]
mod tests;
mod tokenizer;
mod window;

pub use encoder::{Encoder, Input, Wanted};
pub use window::{HEAD_BYTES, WINDOW_BYTES_MAX, Window, WindowHead};

/// An empty buffer for the bytes or tokens of a window. Only what is written to it takes memory.
///
/// glibc returns an allocation of more than 32 MiB to the system when it is freed. It keeps smaller ones for each thread
/// that has used them, which added up to several times the memory in use.
#[must_use]
pub fn window_buffer() -> Vec<u8> {
    Vec::with_capacity(33 << 20)
}

/// Why a delta cannot be made or applied. The whole layer is needed then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeltaError {
    /// It does not begin like a window of this version.
    #[error("the delta has an unknown format")]
    UnknownFormat,
    /// A checksum or a field is wrong.
    #[error("the delta is damaged")]
    Damaged,
    /// It describes bytes beyond the end of the target.
    #[error("the delta exceeds the size of the layer")]
    TooLong,
    /// The result is wrong, although the window is intact.
    #[error("the delta does not fit its base")]
    WrongBase,
    /// The caller has passed fewer or more bytes than were asked for.
    #[error("a layer has another size than stated")]
    WrongSize,
    /// zstd failed, with this message.
    #[error("compressing the delta failed: {0}")]
    Compression(&'static str),
}
