//! Settings of volumes.

use std::path::PathBuf;
use std::time::Duration;

/// Settings of an [`Engine`](crate::Engine).
#[derive(Clone, Debug)]
pub struct Settings {
    /// The directory of volumes. It is created with the first volume.
    pub directory: PathBuf,
    /// The name of this node in messages.
    pub name: String,
    /// Refuse all changes, and new leases (the right to write a volume).
    pub read_only: bool,
    /// How often all chunks are verified; `None` means never.
    pub scrub_every: Option<Duration>,
    /// Public keys of other nodes whose snapshots are accepted, in hexadecimal.
    pub trusted_keys: Vec<String>,
    /// A volume's log of writes is compacted when it reaches this size in bytes.
    ///
    /// Writes wait when the log reaches four times this size. One compaction step usually copies at most half of this
    /// size from older files.
    pub compact_bytes: u64,
    /// An id of the machine, which differs between machines that were cloned from one disk; `None` if there is no such
    /// id.
    pub machine: Option<String>,
}

impl Settings {
    /// The defaults for a directory.
    #[must_use]
    pub fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            name: String::new(),
            read_only: false,
            scrub_every: None,
            trusted_keys: Vec::new(),
            // A larger value would rewrite fewer chunks, but a fail-over has to copy the log.
            compact_bytes: 128 << 20,
            machine: None,
        }
    }
}
