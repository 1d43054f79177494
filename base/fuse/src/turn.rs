//! Lets a node and its permanent holder stop one after the other. Mounts end if both are gone, and Kubernetes stops both
//! at once during an upgrade.
//!
//! The one that stops first takes the turn. It is free again when a node has connected to a permanent holder.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::io::Errno;

/// How long a process waits for its turn. The grace period of the chart's pods is longer.
pub(crate) const TURN_WITHIN: Duration = Duration::from_secs(120);

/// The polling interval meanwhile.
pub(crate) const TURN_POLL: Duration = Duration::from_millis(100);

/// A symbolic link, because that is created in one step and takes no block of a full disk.
fn link(socket: &Path) -> PathBuf {
    socket.with_extension("turn")
}

/// Whether the caller may stop. It also may if the link cannot be created.
pub(crate) fn take(socket: &Path) -> bool {
    rustix::fs::symlink("taken", link(socket)) != Err(Errno::EXIST)
}

pub(crate) fn free(socket: &Path) {
    let _: Result<(), _> = rustix::fs::unlink(link(socket));
}
