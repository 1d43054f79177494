//! A FUSE server whose mounts survive a restart of its process.
//!
//! A mount ends when the last descriptor of its [`Connection`] is closed. So the [`Daemon`] in the node gives a copy of
//! each descriptor to the holder, a small process that outlives the node and answers in its place ([`hold`]). The next
//! node takes the descriptors back, and asks the kernel to resend the requests that have no reply.
//!
//! The request loop is our own, because the FUSE crates cannot continue a connection after its handshake.

#[cfg(target_os = "linux")]
mod channel;
mod connection;
mod daemon;
mod filesystem;
mod holder;
#[cfg(target_os = "linux")]
mod mount;
pub mod operation;
#[cfg(not(target_os = "linux"))]
mod other_systems;
mod protocol;
mod turn;
mod wakeup;

pub use connection::Connection;
pub use daemon::{Daemon, Held};
pub use filesystem::{
    Attributes, DirectoryEntries, ExtendedAttribute, Filesystem, Options, ROOT_INODE, Unavailable,
};
pub use holder::{hold, hold_permanently};
#[cfg(not(target_os = "linux"))]
pub use other_systems::{Channel, Listener, detach, mount, unmount};
pub use protocol::Request;
pub use rustix::io::Errno;
#[cfg(target_os = "linux")]
pub use {
    channel::{Channel, Listener},
    mount::{detach, mount, unmount},
};

/// Why other systems refuse mounts and volumes.
pub const NEEDS_LINUX: &str =
    "mounts and volumes need Linux: use a node on a Linux machine or virtual machine";

/// How to mount.
#[derive(Clone, Copy, Debug)]
pub struct MountOptions<'a> {
    /// The source in the mount table. Without commas.
    pub source: &'a str,
    /// Whether writes are refused.
    pub read_only: bool,
    /// Whether set-user-ID bits and devices take effect. Only for root.
    pub trusted: bool,
}
