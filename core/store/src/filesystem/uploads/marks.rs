//! Tracks what has been written to an upload's state file, from which the upload continues after a restart.

/// The positions that the upload's state file has reached. The file has two slots, each for one record of progress.
pub(crate) struct Marks {
    /// The sequence number of the last record.
    pub(crate) sequence: u64,
    /// The slot (0 or 1) of the last record. It starts at 1, so that the first record goes into slot 0.
    pub(crate) last_slot: usize,
    /// The slot with the last synced record, which must not be overwritten next.
    pub(crate) synced_slot: Option<usize>,
    /// The length of the upload in the last synced record.
    pub(crate) synced_offset: u64,
    /// The length of the upload in the last record, whether or not that record was synced.
    pub(crate) recorded_offset: u64,
    /// The number of SHA-256 states in the state file. There is one state for each 256 KiB boundary (border) of the
    /// data.
    pub(crate) borders: u64,
    /// The running checksum of those states.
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

    /// The slot for the next record: the one that does not hold the last synced record. Until the first sync, the slots
    /// alternate.
    pub(crate) fn next_slot(&self) -> usize {
        1 - self.synced_slot.unwrap_or(self.last_slot)
    }
}
