//! The trait through which the engine replicates its catalog (the list of volumes) and its files in a cluster.

use bytes::Bytes;
use dockless_runtime::async_trait;

use crate::catalog::Outcome;
use crate::chunk::ChunkId;
use crate::error::Error;
use crate::name::VolumeName;

/// The members of a cluster, which agree on one order of commands. Each member passes the commands to
/// [`Engine::apply`](crate::Engine::apply).
///
/// Without a quorum, the methods that need one end with [`Error::Unavailable`] within a second.
#[async_trait]
pub trait Replicas: Send + Sync {
    /// The member id of this node.
    fn member(&self) -> u64;

    /// Whether the cluster is known to have a catalog, which it gets with its first volume.
    fn has_catalog(&self) -> bool;

    /// Whether the cluster has a catalog, but this node has not applied any of its commands yet.
    fn lacks_catalog(&self) -> bool;

    /// Makes the [`Engine::state`](crate::Engine::state) durable on this node. The saved state includes every command
    /// that the node has begun to apply. Needs no quorum.
    async fn save_state(&self) -> Result<(), Error>;

    /// Stores a command on the disks of a quorum, and waits until this node has applied it.
    ///
    /// The command may be applied more than once; the call returns the outcome of the first application. With
    /// `is_repeatable`, the call may return the outcome of any application, and does not wait until this node has
    /// applied the command.
    async fn submit(&self, command: Bytes, is_repeatable: bool) -> Result<Outcome, Error>;

    /// Waits until this node has applied all commands that were acknowledged. `nothing` is a command without effect.
    async fn catch_up(&self, nothing: Bytes) -> Result<(), Error>;

    /// Waits until a quorum has applied all commands that this node has applied, and has stored `files` durably with
    /// [`Engine::hold`](crate::Engine::hold).
    async fn spread(&self, files: &[ChunkId]) -> Result<(), Error>;

    /// Fetches a file from another member, and verifies its hash.
    async fn fetch(&self, file: ChunkId) -> Result<Bytes, Error>;

    /// Passes a request to [`Engine::answer_call`](crate::Engine::answer_call) of another member, at most once.
    async fn call(&self, member: u64, name: &VolumeName, token: u64, request: Bytes) -> Result<Bytes, Error>;
}
