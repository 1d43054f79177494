//! The trait [`Packing`]: a layer is stored as a delta of a similar one, its *base*, and is rebuilt when it is read
//! (ADR 28).

use dockless_oci::Digest;
use dockless_runtime::{Priority, async_trait};

use crate::error::StoreError;

/// How a blob is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Form {
    /// It has no file, or its delta is of no use.
    Absent,
    Whole {
        size: u64,
        /// Whether it stays whole, for deltas to build on.
        is_base: bool,
    },
    Packed {
        size: u64,
        delta_bytes: u64,
        base: Digest,
        /// Whether the base was deleted or is damaged, and is kept only for its deltas.
        is_base_deleted: bool,
    },
}

/// The number and the sizes of packed layers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PackedTotals {
    pub layers: u64,
    /// What they would take as whole files.
    pub whole_bytes: u64,
    /// What their deltas take, and the bases that are kept only for them.
    pub bytes: u64,
}

impl PackedTotals {
    #[must_use]
    pub fn saved_bytes(&self) -> u64 {
        self.whole_bytes.saturating_sub(self.bytes)
    }
}

/// The result of [`Packing::pack`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PackOutcome {
    /// The layer is a delta of the base now.
    Packed {
        /// The size of its file.
        delta_bytes: u64,
    },
    /// The delta would exceed a quarter of the layer.
    TooDifferent,
    /// One of the two is in use, damaged or gone, or packing would free nothing.
    Skipped,
}

/// The packed layers of a store. The caller chooses what to pack.
///
/// A base is always whole. If it is deleted, its file stays hidden for as long as a delta needs it.
#[async_trait]
pub trait Packing: Send + Sync {
    /// How a blob is stored. Blocks.
    fn form(&self, digest: &Digest) -> Result<Form, StoreError>;

    /// Whether packed layers depend on a blob. Blocks.
    fn has_dependants(&self, digest: &Digest) -> Result<bool, StoreError>;

    /// When a layer last became whole because it was read, in milliseconds since 1970; 0 if it has not since the start.
    fn unpacked_ms(&self, digest: &Digest) -> u64;

    /// Stores a layer as a delta of `base`, which must be whole. The layer may be a delta of another base.
    ///
    /// # Errors
    /// [`StoreError::DiskFull`], [`StoreError::Io`]: the layer stays readable.
    async fn pack(&self, digest: &Digest, base: &Digest) -> Result<PackOutcome, StoreError>;

    /// Lets a whole layer stay whole, as the base of later deltas.
    async fn make_base(&self, digest: &Digest) -> Result<(), StoreError>;

    /// Makes a packed layer whole, if the disk has room at this priority.
    ///
    /// # Errors
    /// [`StoreError::DiskFull`], [`StoreError::Io`], [`StoreError::Damaged`].
    async fn unpack(&self, digest: &Digest, priority: Priority) -> Result<(), StoreError>;

    /// Whether a blob was deleted or is damaged, but its bytes are kept for deltas.
    async fn is_deleted_base(&self, digest: &Digest) -> Result<bool, StoreError>;

    /// Removes the bytes of a deleted base, by unpacking the layers that depend on it.
    ///
    /// # Errors
    /// [`StoreError::DiskFull`], [`StoreError::Io`]: the base stays.
    async fn erase_base(&self, base: &Digest) -> Result<(), StoreError>;

    /// Removes the files that crashes and repairs have left. Returns whether deltas depend on a deleted base. Blocks.
    fn tidy(&self) -> Result<bool, StoreError>;

    /// Looks at every packed layer. Blocks.
    fn count(&self) -> Result<PackedTotals, StoreError>;

    /// The result of the latest [`Packing::count`].
    fn counted(&self) -> Option<PackedTotals>;
}
