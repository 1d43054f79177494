//! Which records of an upload's progress have been written.

/// The positions that the upload's state file has reached. The file has two slots, each for one record of progress.
pub(crate) struct Marks {
    pub(crate) sequence: u64,
    pub(crate) last_slot: usize,
    /// The slot with the last synced record, which must not be overwritten next.
    pub(crate) synced_slot: Option<usize>,
    pub(crate) synced_offset: u64,
    pub(crate) recorded_offset: u64,
    /// The number of hash states that were written, and their checksum.
    pub(crate) borders: u64,
    pub(crate) borders_crc: crc32fast::Hasher,
}

impl Marks {
    /// The state before the first record.
    pub(crate) fn new() -> Self {
        Self {
            sequence: 0,
            last_slot: 1,
            synced_slot: None,
            synced_offset: 0,
            recorded_offset: 0,
            borders: 0,
            borders_crc: crc32fast::Hasher::new(),
        }
    }

    /// The slot for the next record.
    pub(crate) fn next_slot(&self) -> usize {
        1 - self.synced_slot.unwrap_or(self.last_slot)
    }
}
