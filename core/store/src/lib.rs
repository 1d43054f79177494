//! Storage of blobs: uploads that are hashed while they are written, and reads that are verified.
//!
//! [`BlobStore`] is the interface; [`MemoryStore`] and [`FilesystemStore`] implement it, and both pass the tests in the
//! module `conformance`. `BucketStore` keeps blobs in object storage. [`DataDirectory`] guards the directory of a node
//! against other processes, and against releases that do not know its format.

mod blob;
mod blob_store;
mod bucket;
mod chain;
pub mod conformance;
mod data_directory;
mod error;
mod filesystem;
pub mod fuzz;
mod memory;
mod packing;
mod progress;
mod settings;
pub mod shared_uploads;
mod upload;

pub use blob::{Blob, BlobRead, READ_BYTES_FIRST, READ_BYTES_MAX, Sent};
pub use blob_store::{BlobStore, Sharing, VerifiedFile};
pub use bucket::{
    AzureLogin, BucketFault, BucketFiles, BucketSettings, BucketStore, ChangeWriter, Inventory, MetadataKey,
    PROBE_LOOK_EVERY, Recovered, S3Encryption, S3Login, SavedChange, SavedMetadata, Service, SnapshotOptions,
    forget_cluster, recover, release_unless_saved,
};
pub use chain::{ChainList, PIECE_BYTES_MAX, PIECE_BYTES_MIN, piece_bytes, piece_length};
pub use data_directory::{DataDirectory, DataDirectoryError, FORMAT};
pub use error::StoreError;
pub use filesystem::{
    FilesystemStore, PackedCheck, UploadReader, blob_path, check_packed, delta_path, has_dependants,
    incoming_path, quarantine_path,
};
pub use memory::MemoryStore;
pub use packing::{Form, PackOutcome, PackedTotals, Packing};
pub use settings::Settings;
pub use upload::{NewUpload, NextUse, UploadId, UploadIdError, UploadStatus, UploadWriter};
