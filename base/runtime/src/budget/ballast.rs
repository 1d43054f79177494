//! A file that is deleted when other programs have filled the disk, so that deletions can still be recorded.

use std::io;
use std::sync::Arc;

use super::{BudgetedDisk, DiskBudget, Priority};
use crate::disk::{OpenMode, write_all_at};

/// The name of the file in the data directory.
pub const BALLAST_FILE: &str = "ballast";

/// Enough for the journal and the tables to record the deletion of several images, which then frees more.
const BALLAST_BYTES_MAX: u64 = 4 << 20;

/// The random bytes that the file repeats. File systems compress in smaller blocks, so it keeps its size on them.
const BLOCK_BYTES: u64 = 256 << 10;

impl BudgetedDisk {
    fn ballast_bytes(&self) -> u64 {
        (self.reserve / 4).min(BALLAST_BYTES_MAX)
    }
}

impl DiskBudget {
    /// Frees the ballast if the disk is full. Call it before a deletion is recorded. Blocks.
    pub fn release_ballast(&self) {
        let Some(disk) =
            self.disk.as_ref().filter(|disk| self.measure(Priority::Ledger) < disk.ballast_bytes())
        else {
            return;
        };
        if disk.runtime.disk.remove(&disk.directory.join(BALLAST_FILE)).is_ok() {
            tracing::warn!("the disk is full; deleted the ballast file to make room for recording deletions");
        }
    }

    /// Writes the ballast unless it exists. Blocks.
    pub(super) fn restore_ballast(self: &Arc<Self>) -> io::Result<()> {
        let Some(disk) = &self.disk else { return Ok(()) };
        let (files, path, bytes) =
            (&disk.runtime.disk, disk.directory.join(BALLAST_FILE), disk.ballast_bytes());
        if files.stat(&path).map_or(0, |stat| stat.size) >= bytes {
            return Ok(());
        }
        let _allocation = self.try_allocate(Priority::Push, bytes)?;
        let mut block = vec![0; BLOCK_BYTES.min(bytes) as usize];
        disk.runtime.entropy.fill(&mut block);
        let file = files.open(&path, OpenMode::ReadWriteOrCreate)?;
        (0..bytes).step_by(block.len()).try_for_each(|offset| write_all_at(&*file, &block, offset))
    }
}
