//! Volumes as named block devices. This crate knows nothing about the file system on them.
//!
//! [`Volumes`] manages them. The node that holds the lease of a volume reads and writes it through a [`Device`].

mod api;
mod error;
mod name;
mod volume;

pub use api::{BLOCK_BYTES, CALL_BYTES_MAX, Device, HolderService, IO_BYTES_MAX, Volumes};
pub use error::Error;
pub use name::VolumeName;
pub use volume::{
    AccessClass, Holder, LABEL_BYTES_MAX, NewVolume, Node, SIZE_MAX, SIZE_MIN, Scope, Snapshot, SnapshotName,
    Volume,
};
