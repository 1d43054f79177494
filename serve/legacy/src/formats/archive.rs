//! Tar archives that are read and written in pieces, without a thread of their own.

mod flatten;
mod reader;
#[cfg(test)]
mod tests;
mod unpack;

pub use dockless_tar::{BLOCK_BYTES, END_BYTES, Entry, Kind, padding, write_head};
pub use flatten::{FlatFiles, FlatTree, LayerCopy, TREE_BYTES_MAX};
pub use reader::{ArchiveReader, Visitor};
pub use unpack::Unpacker;

/// An archive that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveError {
    /// The archive or its compression is damaged.
    #[error("the archive is damaged: {0}")]
    Damaged(String),
    /// It uses something that is not supported.
    #[error("the archive has {0}, which is not supported")]
    Unsupported(String),
    /// It has more entries than fit into memory.
    #[error("the image has too many files for this protocol")]
    TooLarge,
}

impl From<dockless_tar::EntryError> for ArchiveError {
    fn from(error: dockless_tar::EntryError) -> Self {
        match error {
            dockless_tar::EntryError::Damaged(why) => Self::Damaged(why),
            dockless_tar::EntryError::Unsupported(what) => Self::Unsupported(what),
        }
    }
}
