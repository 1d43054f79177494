//! Tar archives that are read and written in pieces, without a thread of their own.

mod flatten;
mod head;
mod reader;
#[cfg(test)]
mod tests;
mod unpack;

pub use dockless_tar::{BLOCK_BYTES, END_BYTES, padding};
pub use flatten::{FlatFiles, FlatTree, LayerCopy, TREE_BYTES_MAX};
pub use head::write_head;
pub use reader::{ArchiveReader, Visitor};
pub use unpack::Unpacker;

/// The kind of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A file with content.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// Another name of a file.
    HardLink,
    /// A character device.
    Character,
    /// A block device.
    Block,
    /// A named pipe.
    Fifo,
}

/// An entry of an archive, without its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The path, without slashes at its ends; empty for the root.
    pub path: Vec<u8>,
    /// What it is.
    pub kind: Kind,
    /// The target of a link.
    pub link: Vec<u8>,
    /// The permissions.
    pub mode: u32,
    /// The user id.
    pub uid: u64,
    /// The group id.
    pub gid: u64,
    /// The modification time in seconds since 1970.
    pub mtime: u64,
    /// The bytes of content that follow.
    pub size: u64,
    /// The numbers of a device.
    pub device: (u32, u32),
    /// Extended attributes: names as in PAX records, such as `SCHILY.xattr.security.capability`.
    pub attributes: Vec<(String, Vec<u8>)>,
}

impl Entry {
    /// A file or directory of root.
    #[must_use]
    pub fn new(path: impl Into<Vec<u8>>, kind: Kind, mode: u32, size: u64) -> Self {
        Self {
            path: path.into(),
            kind,
            link: Vec::new(),
            mode,
            uid: 0,
            gid: 0,
            mtime: 0,
            size,
            device: (0, 0),
            attributes: Vec::new(),
        }
    }
}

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
