//! Indexes of layers. An index lets a reader get any file of an image without reading the rest of the image. This crate
//! does no I/O, and does not panic on any input.
//!
//! An index lists the entries of a layer, and divides the layer into byte ranges called spans. Each span has a digest,
//! and can be decompressed alone. A [`Builder`] makes the index in one pass. A [`Tree`] merges the entries of an
//! image's layers, an [`OverlayLayer`] holds a single layer for overlayfs, and [`erofs`] writes either of the two as a
//! file system for the kernel.

mod builder;
mod compression;
mod entries;
pub mod erofs;
mod format;
pub mod fuzz;
mod gzip;
pub mod soci;
#[cfg(test)]
mod tests;
mod tree;

pub use builder::Builder;
pub use compression::{Compression, Decompressor};
pub use entries::Entries;
pub use format::{INDEX_BYTES_MAX, LayerIndex, Layout, PREFIX_BYTES};
pub use tree::{Content, Inode, InodeId, OverlayLayer, OverlayLayers, Tree, TreeBuilder};

/// Why a layer cannot be read in parts. Each message continues a sentence whose subject is the layer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IndexError {
    /// The layer is damaged, uses an unsupported feature, or exceeds a limit.
    #[error("{0}")]
    Refused(String),
    /// The layer's compression does not allow small spans. Index it with [`Layout::Unpacked`] instead.
    #[error("can only be decompressed from its beginning")]
    NotSeekable,
    /// The index is damaged or has an unknown format, or a span does not match the index.
    #[error("has a damaged index")]
    Damaged,
}

impl From<bytes::TryGetError> for IndexError {
    fn from(_: bytes::TryGetError) -> Self {
        Self::Damaged
    }
}

fn refused(why: impl Into<String>) -> IndexError {
    IndexError::Refused(why.into())
}

/// Truncates and escapes a path from a layer, so that it is safe to print on a terminal.
fn quoted(path: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(&path[..path.len().min(200)]))
}
