//! Restores the list of this node's blob files that no repository links, which the tables may have lost in a crash.
//!
//! The records about these files are not ordered among the entries of the log, and the tables may be far ahead of them.
//! Replaying an old record could forget a file that has become unused again since. So only the last record of each file
//! counts, and only to add the file.

use std::collections::HashMap;

use dockless_meta::{Command, LedgerError, Replica, record};
use dockless_oci::Digest;

/// The files with an `ExpectBlob` and no later `ForgetBlob`, each with the time of its record.
#[derive(Default)]
pub(crate) struct ExpectedFiles(HashMap<Digest, u64>);

impl ExpectedFiles {
    /// Takes the next record of [`RaftLog::append_local`](crate::log::RaftLog::append_local).
    pub(crate) fn replay(&mut self, bytes: &[u8]) {
        // Skip a record of a later release that cannot be decoded. At worst, an unneeded file stays.
        let Ok(entry) = record::decode(0, bytes) else { return };
        match entry.command {
            Command::ExpectBlob { digest } => {
                self.0.insert(digest, entry.time_ms);
            }
            Command::ForgetBlob { digest } => {
                self.0.remove(&digest);
            }
            _ => {}
        }
    }

    /// Adds the files to the tables, unless they are listed with the same or a later time. Blocks.
    pub(crate) fn restore(self, tables: &Replica) -> Result<(), LedgerError> {
        let mut files = Vec::from_iter(self.0);
        files.sort_unstable();
        for (digest, time_ms) in files {
            if tables.view().orphan(&digest)?.is_none_or(|listed| listed.since_ms < time_ms) {
                tables.apply_local(time_ms, &Command::ExpectBlob { digest })?;
            }
        }
        Ok(())
    }
}
