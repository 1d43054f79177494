//! The trait through which the engine replicates its catalog (the list of volumes) and its files in a cluster.

use bytes::Bytes;
use dockless_runtime::async_trait;

use crate::catalog::Outcome;
use crate::chunk::ChunkId;
use crate::error::Error;
use crate::name::VolumeName;

/// The members of a cluster, which agree on one order of commands. Each passes them to [`Engine::apply`](crate::Engine::apply).
///
/// Without a quorum, the methods that need one end with [`Error::Unavailable`] within a second.
#[async_trait]
pub trait Replicas: Send + Sync {
    /// The member id of this node.
    fn member(&self) -> u64;

    /// Whether all members are known to read patches (sparse changes over a chunk), and to apply the checkpoints that
    /// merge patches.
    fn all_read_patches(&self) -> bool;

    /// Whether the cluster is known to have a catalog, which it gets with its first volume.
    fn has_catalog(&self) -> bool;

    /// Whether the cluster has a catalog of which this node has applied nothing.
    fn lacks_catalog(&self) -> bool;

    /// Makes the [`Engine::state`](crate::Engine::state) durable on this node, with every command that it has begun to apply. Needs no quorum.
    async fn save_state(&self) -> Result<(), Error>;

    /// Gets a command onto the disks of a quorum, and waits until this node has applied it. It may be applied more than
    /// once; the outcome is that of the first time. If `is_repeatable`, any outcome will do, and this node may lag.
    async fn submit(&self, command: Bytes, is_repeatable: bool) -> Result<Outcome, Error>;

    /// Waits until this node has applied all commands that were acknowledged. `nothing` is a command without effect.
    async fn catch_up(&self, nothing: Bytes) -> Result<(), Error>;

    /// Waits until a quorum has applied all commands that this node has applied, and then [holds](crate::Engine::hold)
    /// these files.
    async fn spread(&self, files: &[ChunkId]) -> Result<(), Error>;

    /// A file from another member, verified.
    async fn fetch(&self, file: ChunkId) -> Result<Bytes, Error>;

    /// Passes a request to [`Engine::answer_call`](crate::Engine::answer_call) of another member, at most once.
    async fn call(&self, member: u64, name: &VolumeName, token: u64, request: Bytes) -> Result<Bytes, Error>;
}
