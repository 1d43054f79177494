//! Puts the unlinked files of this node back into the tables, which may have lost them in a crash.
//!
//! The records about them have no place among the entries of the log, and the tables may be far ahead of them. Repeating an
//! old one could forget a file that has become unused again since, so only the last of each file counts, and only to add it.

use std::collections::HashMap;

use dockless_meta::{Command, LedgerError, Replica, record};
use dockless_oci::Digest;

/// The files that were expected and not deleted afterwards, with the time.
#[derive(Default)]
pub(crate) struct ExpectedFiles(HashMap<Digest, u64>);

impl ExpectedFiles {
    /// Takes the next record of [`RaftLog::append_local`](crate::log::RaftLog::append_local).
    pub(crate) fn replay(&mut self, bytes: &[u8]) {
        // A later release wrote a record that cannot be read. At worst, an unneeded file stays.
        match record::decode(0, bytes).map(|entry| (entry.command, entry.time_ms)) {
            Ok((Command::ExpectBlob { digest }, time_ms)) => drop(self.0.insert(digest, time_ms)),
            Ok((Command::ForgetBlob { digest }, _)) => drop(self.0.remove(&digest)),
            _ => {}
        }
    }

    /// Blocks.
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
