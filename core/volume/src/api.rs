//! The interface to volumes, which are virtual block devices. Front ends, such as the FUSE mount, call two traits:
//! `Volumes` manages volumes, and `Device` reads and writes one volume.
//!
//! A *lease* is the exclusive right to write a volume, and the node that has it is the *holder*. Each lease has a new
//! *fencing token*, a number by which requests of earlier leases are refused. The blocks of a volume are stored in
//! files called *chunks*.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dockless_oci::Tag;
use dockless_runtime::async_trait;

use crate::error::Error;
use crate::name::VolumeName;
use crate::volume::{NewVolume, Node, Scope, Snapshot, SnapshotName, Volume};

/// Offsets and lengths of writes are multiples of this block size.
pub const BLOCK_BYTES: u64 = 4096;

/// The maximum length of a read or write. It equals the size of the largest FUSE request.
pub const IO_BYTES_MAX: usize = 1 << 20;

/// The maximum length of a request or response of [`Volumes::call_holder`]: the largest write plus its header.
pub const CALL_BYTES_MAX: usize = IO_BYTES_MAX + (64 << 10);

/// The volumes of a node or its cluster.
///
/// No method checks permissions. The caller must check them for [`VolumeName::repository`]. `list` and `inspect` answer
/// within a second from what this node knows. Without a quorum, changes end with [`Error::Unavailable`] within a
/// second.
#[async_trait]
pub trait Volumes: Send + Sync {
    /// This node.
    fn node(&self) -> Node;

    /// The number of a volume's files that were missing or damaged on this node at the last check.
    fn missing_chunks(&self, name: &VolumeName) -> u64;

    /// Whether the volumes are known on this node only or in its whole cluster. This changes when the node founds,
    /// joins or leaves a cluster.
    fn scope(&self) -> Scope;

    /// Creates a volume, or a clone of a snapshot. A clone shares the chunks that other volumes already have, and the
    /// remaining chunks are copied first.
    async fn create(&self, volume: NewVolume) -> Result<Volume, Error>;

    /// All volumes, sorted by name.
    async fn list(&self) -> Result<Vec<Volume>, Error>;

    /// One volume.
    async fn inspect(&self, name: &VolumeName) -> Result<Volume, Error>;

    /// Grows a volume, also while it is in use. Its device then has the new size. A smaller size is refused.
    async fn resize(&self, name: &VolumeName, size: u64) -> Result<Volume, Error>;

    /// Sets options, and removes the options whose value is `None`. Options that are not named stay.
    async fn set_options(
        &self,
        name: &VolumeName,
        options: BTreeMap<String, Option<String>>,
    ) -> Result<Volume, Error>;

    /// Removes a volume, but not its snapshots. Fails with [`Error::Held`] while a holder is alive, unless `force` is
    /// set, which ends the lease.
    async fn remove(&self, name: &VolumeName, force: bool) -> Result<(), Error>;

    /// Takes the lease with a new fencing token, and opens the device. The device has all writes that were synced.
    ///
    /// Fails with [`Error::Held`] within a second if another node holds the lease and is alive, or if a device is open
    /// on this node. If the holder does not answer, this waits for up to 15 seconds until its lease has expired.
    async fn acquire(&self, name: &VolumeName) -> Result<Arc<dyn Device>, Error>;

    /// Opens the device again after a restart of the node, with every write that was acknowledged. Needs no quorum.
    ///
    /// Fails with [`Error::LeaseLost`] if the lease with this token has ended. Use this method only if the kernel still
    /// has the mount; after a restart of the machine, use [`Volumes::acquire`]. A lease that is not resumed expires.
    async fn resume(&self, name: &VolumeName, token: u64) -> Result<Arc<dyn Device>, Error>;

    /// Stores a volume as the artifact `tag` of its repository. Any node may ask, also while the volume is in use. The
    /// snapshot has everything that was synced before, and is a state that a power cut could leave.
    async fn snapshot(&self, name: &VolumeName, tag: &Tag) -> Result<Snapshot, Error>;

    /// The snapshots in the repository of a volume, oldest first. The volume need not exist.
    async fn snapshots(&self, name: &VolumeName) -> Result<Vec<Snapshot>, Error>;

    /// Replaces the blocks of a volume by those of a snapshot. The volume grows if the snapshot is larger. Fails with
    /// [`Error::Held`] while the volume is in use.
    async fn restore(&self, name: &VolumeName, snapshot: &SnapshotName) -> Result<Volume, Error>;

    /// Sets the service that answers [`Volumes::call_holder`] on this node.
    fn serve_calls(&self, service: Arc<dyn HolderService>);

    /// Sends a request to the [`HolderService`] of the node that holds the lease with `token`, which may be this node.
    ///
    /// Fails with [`Error::LeaseLost`] if that lease has ended. The request is sent once: after [`Error::Unavailable`]
    /// it may or may not have been executed. Requests may overtake each other, and are given up after 30 seconds.
    async fn call_holder(&self, name: &VolumeName, token: u64, request: Bytes) -> Result<Bytes, Error>;
}

/// Answers the requests of other nodes for volumes whose lease this node holds.
#[async_trait]
pub trait HolderService: Send + Sync {
    /// Answers one request. It is called only while the device with `token` is open.
    async fn call(&self, name: &VolumeName, token: u64, request: Bytes) -> Bytes;
}

/// The blocks of a volume, for the holder of its lease. All methods may be called concurrently.
///
/// Calls wait through elections and partitions instead of failing, for up to two minutes. When the node stops, calls
/// may end with [`Error::Unavailable`]. The front end should then leave the kernel's request unanswered, so that the
/// restarted node receives it again. Dropping the device keeps the lease for [`Volumes::resume`].
#[async_trait]
pub trait Device: Send + Sync {
    /// The fencing token of the lease.
    fn token(&self) -> u64;

    /// The current size in bytes.
    fn size(&self) -> u64;

    /// Reads up to [`IO_BYTES_MAX`] at any offset. The result is short only at the end of the volume. Blocks that were
    /// never written read as zeros.
    async fn read(&self, offset: u64, length: usize) -> Result<Bytes, Error>;

    /// Writes up to [`IO_BYTES_MAX`] of whole blocks. Once it returns, the write survives a crash of the process.
    async fn write(&self, offset: u64, data: Bytes) -> Result<(), Error>;

    /// Makes any number of whole blocks read as zeros, and frees their space. The guarantees are those of a write.
    async fn zero(&self, offset: u64, length: u64) -> Result<(), Error>;

    /// Makes all completed writes durable: on this node's disk, or on the disks of a quorum of the cluster.
    async fn sync(&self) -> Result<(), Error>;

    /// Syncs and ends the lease, so that another node can acquire it at once. Later calls fail.
    async fn release(&self) -> Result<(), Error>;

    /// Waits until the device can no longer be used, and returns the reason: [`Error::LeaseLost`] (also after a
    /// release) or [`Error::Failed`]. It does not return when the node stops.
    async fn lost(&self) -> Error;
}
