//! A FUSE server whose mounts survive a restart of its process.
//!
//! A mount ends when the last descriptor of its [`Connection`] is closed. So the [`Daemon`] in the node gives a copy of
//! each descriptor to the holder, a small process that outlives the node and answers in its place ([`hold`]). The next
//! node takes the descriptors back, and asks the kernel to resend the requests that have no reply.
//!
//! The request loop is our own, because the FUSE crates cannot continue a connection after its handshake.

mod channel;
mod connection;
mod daemon;
mod filesystem;
mod holder;
mod mount;
pub mod operation;
mod protocol;

pub use channel::{Channel, Listener};
pub use connection::Connection;
pub use daemon::{Daemon, Held};
pub use filesystem::{Attributes, DirectoryEntries, Filesystem, Options, ROOT_INODE, Unavailable};
pub use holder::{hold, hold_permanently};
pub use mount::{MountOptions, mount, unmount};
pub use protocol::Request;
pub use rustix::io::Errno;
