//! The paths below the directory of the store.
//!
//! ```text
//! blobs/<algorithm>/<first two digits>/<hex>     whole, hashed, synced before it has this name
//! blobs/sha256/<first two digits>/<hex>.base     a deleted blob that deltas still need
//! packed/<first two digits>/<hex>                the delta of a packed layer, which then has no file in `blobs`
//! bases/<first two digits>/<hex>/                exists if the blob stays whole for deltas
//!     <hex>                                      an empty marker for each layer that depends on it
//!     damaged                                    its file, if that failed its digest after the blob was deleted
//! uploads/<id>/data                              what an upload holds
//! uploads/<id>/state                             how far it is known to be good (`state_file`)
//! chains/<algorithm>/<first two digits>/<hex>    derived: when the blob was hashed, its chain list (`derived`)
//! incoming/<algorithm>-<hex>                     a file of somebody else that is taken over; removed at the start
//! incoming/<id>                                  a small blob that is being written; removed at the start
//! quarantine/<algorithm>-<hex>                   the last file of this name that failed its digest
//! ```
//!
//! An upload's `state` file records how much of its data is known to be intact. A chain list holds the SHA-256 states
//! that verify single pieces of a blob. A shard is the directory for the digests that begin with the same two digits.

use std::path::{Path, PathBuf};

use dockless_oci::digest::{Algorithm, Digest};

use crate::upload::UploadId;

/// All paths of one store.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    root: PathBuf,
}

impl Layout {
    pub(crate) fn new(root: PathBuf) -> Self {
        Self { root }
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) fn blobs(&self) -> PathBuf {
        self.root.join("blobs")
    }

    pub(crate) fn blobs_of(&self, algorithm: Algorithm) -> PathBuf {
        self.blobs().join(algorithm.as_str())
    }

    /// The directory that contains the file at [`Layout::blob`].
    pub(crate) fn shard(&self, digest: &Digest) -> PathBuf {
        self.blobs_of(digest.algorithm()).join(shard_name(digest))
    }

    pub(crate) fn blob(&self, digest: &Digest) -> PathBuf {
        self.shard(digest).join(digest.hex())
    }

    pub(crate) fn delta_shard(&self, digest: &Digest) -> PathBuf {
        self.root.join("packed").join(shard_name(digest))
    }

    pub(crate) fn delta(&self, digest: &Digest) -> PathBuf {
        self.delta_shard(digest).join(digest.hex())
    }

    pub(crate) fn bases(&self) -> PathBuf {
        self.root.join("bases")
    }

    pub(crate) fn base_shard(&self, digest: &Digest) -> PathBuf {
        self.bases().join(shard_name(digest))
    }

    /// The directory with the markers of a base.
    pub(crate) fn base(&self, digest: &Digest) -> PathBuf {
        self.base_shard(digest).join(digest.hex())
    }

    /// It stays in the directory of the blob, because a power cut can lose a file that moves to another one.
    pub(crate) fn deleted_base(&self, digest: &Digest) -> PathBuf {
        self.blob(digest).with_extension("base")
    }

    pub(crate) fn damaged_base(&self, digest: &Digest) -> PathBuf {
        self.base(digest).join("damaged")
    }

    pub(crate) fn uploads(&self) -> PathBuf {
        self.root.join("uploads")
    }

    pub(crate) fn upload(&self, id: &UploadId) -> PathBuf {
        self.uploads().join(id.as_str())
    }

    pub(crate) fn data(&self, id: &UploadId) -> PathBuf {
        self.upload(id).join("data")
    }

    /// The temporary copy of an upload's data that is made when the upload is restored after a restart. The copy is
    /// then renamed to [`Layout::data`].
    pub(crate) fn data_copy(&self, id: &UploadId) -> PathBuf {
        self.upload(id).join("data.new")
    }

    pub(crate) fn state(&self, id: &UploadId) -> PathBuf {
        self.upload(id).join("state")
    }

    pub(crate) fn chain_shard(&self, digest: &Digest) -> PathBuf {
        self.root.join("chains").join(digest.algorithm().as_str()).join(shard_name(digest))
    }

    pub(crate) fn chain(&self, digest: &Digest) -> PathBuf {
        self.chain_shard(digest).join(digest.hex())
    }

    pub(crate) fn incoming_files(&self) -> PathBuf {
        self.root.join("incoming")
    }

    pub(crate) fn incoming(&self, digest: &Digest) -> PathBuf {
        self.incoming_files().join(format!("{}-{}", digest.algorithm(), digest.hex()))
    }

    pub(crate) fn quarantine(&self) -> PathBuf {
        self.root.join("quarantine")
    }

    pub(crate) fn quarantined(&self, digest: &Digest) -> PathBuf {
        self.quarantine().join(format!("{}-{}", digest.algorithm(), digest.hex()))
    }
}

/// The path of a blob in the directory of a store.
#[must_use]
pub fn blob_path(store: &Path, digest: &Digest) -> PathBuf {
    Layout::new(store.to_owned()).blob(digest)
}

/// The path of a packed layer's delta in the directory of a store.
#[must_use]
pub fn delta_path(store: &Path, digest: &Digest) -> PathBuf {
    Layout::new(store.to_owned()).delta(digest)
}

/// The path at which a caller puts a file that the store should take over as a blob.
#[must_use]
pub fn incoming_path(store: &Path, digest: &Digest) -> PathBuf {
    Layout::new(store.to_owned()).incoming(digest)
}

/// The path to which a damaged blob is moved.
#[must_use]
pub fn quarantine_path(store: &Path, digest: &Digest) -> PathBuf {
    Layout::new(store.to_owned()).quarantined(digest)
}

fn shard_name(digest: &Digest) -> &str {
    &digest.hex()[..2]
}
