//! Volumes as named block devices. This crate knows nothing about the file system on them.
//!
//! [`Volumes`] manages the volumes. A *lease* is the exclusive right to write a volume. The node that holds the lease
//! reads and writes the volume through a [`Device`].
//!
//! The [`Engine`] appends each write to a local log, and compacts the log into content-addressed chunks. A catalog has
//! the lease and the compacted state of each volume. On a single node, the catalog is a file, and a sync makes the log
//! durable. In a cluster, the [`Replicas`] agree on the catalog, and a sync appends the new records of the log to the
//! catalog.

mod api;
pub mod backup;
mod catalog;
mod check;
mod chunk;
mod collection;
mod compaction;
mod device;
mod engine;
mod envelope;
mod error;
mod extents;
mod lease_file;
mod log;
mod maintenance;
mod member;
mod metrics;
mod name;
mod page;
mod record;
mod replicas;
mod settings;
mod signature;
mod snapshot;
mod storage;
mod store;
#[cfg(test)]
mod tests;
mod volume;

pub use api::{BLOCK_BYTES, CALL_BYTES_MAX, Device, HolderService, IO_BYTES_MAX, Volumes};
pub use catalog::{Outcome, Refusal};
pub use check::{Checked, Finding, check};
pub use chunk::ChunkId;
pub use engine::Engine;
pub use error::Error;
pub use name::{InvalidVolumeName, VolumeName};
pub use replicas::Replicas;
pub use settings::Settings;
pub use signature::{KEY_FILE, SwarmKeys};
pub use volume::{
    AccessClass, Holder, LABEL_BYTES_MAX, NewVolume, Node, SIZE_MAX, SIZE_MIN, Scope, Snapshot, SnapshotName,
    Volume,
};

/// The directory of volumes in a data directory or backup.
pub const DIRECTORY: &str = "volumes";
