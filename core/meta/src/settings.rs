//! Settings of the ledger.

use std::time::Duration;

/// Settings of a [`LocalLedger`](crate::ledger::local::LocalLedger).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The longest time between checkpoints of the tables. Changes since the last one are applied again after a crash,
    /// which takes less time than applying them the first time.
    pub checkpoint_every: Duration,
    /// Bytes of journal after which a checkpoint is written immediately.
    pub checkpoint_bytes: u64,
    /// How often a snapshot is written if there are changes.
    pub snapshot_every: Duration,
    /// How many snapshots are kept, at least one. The journal is kept from the oldest of them.
    pub snapshots_kept: usize,
    /// Bytes after which the journal continues in a new segment file.
    pub segment_bytes: u64,
    /// Memory for pages of the tables, for reads and unwritten changes together. The default has room for the inner
    /// pages of the tables of some million tags.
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
