//! Settings of the ledger, a node's metadata database.
//!
//! The ledger writes each change to the journal (the write-ahead log) and applies it to the tables. A checkpoint makes
//! the tables durable. A snapshot is a full copy of the state, from which the tables can be rebuilt.

use std::time::Duration;

/// Settings of a [`LocalLedger`](crate::ledger::local::LocalLedger).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The longest time between checkpoints of the tables. After a crash, the changes since the last checkpoint are
    /// replayed, which is faster than their first application.
    pub checkpoint_every: Duration,
    /// A checkpoint is written immediately once the journal has grown by this many bytes since the last one.
    pub checkpoint_bytes: u64,
    /// How often a snapshot is written if there are changes.
    pub snapshot_every: Duration,
    /// How many snapshots are kept, at least one. The journal keeps all changes since the oldest snapshot.
    pub snapshots_kept: usize,
    /// Bytes after which the journal continues in a new segment file.
    pub segment_bytes: u64,
    /// The size in bytes of the tables' page cache, which also holds unwritten changes. The default has room for the
    /// inner B-tree pages of a few million tags.
    pub cache_bytes: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            checkpoint_every: Duration::from_secs(1),
            checkpoint_bytes: 64 << 20,
            snapshot_every: Duration::from_secs(6 * 60 * 60),
            snapshots_kept: 3,
            segment_bytes: 64 << 20,
            cache_bytes: 128 << 20,
        }
    }
}
