//! Restores this node's list of orphans: the blob files that belong to no repository. The list is in the metadata
//! tables, which may lose their latest changes in a crash. So each change is also stored as a local record beside the
//! raft log: `ExpectBlob` adds a file to the list, and `ForgetBlob` removes it.
//!
//! These records have no order relative to the entries of the log, and the tables may be far ahead of the records.
//! Replaying an old `ForgetBlob` could remove a file that has since become an orphan again. So only the last record of
//! each file counts, and the replay only ever adds files.

use std::collections::HashMap;

use dockless_meta::{Command, LedgerError, Replica, record};
use dockless_oci::Digest;

/// The files with an `ExpectBlob` and no later `ForgetBlob`, each with the time of its record.
#[derive(Default)]
pub(crate) struct ExpectedFiles(HashMap<Digest, u64>);

impl ExpectedFiles {
    /// Replays the next record that [`RaftLog::append_local`](crate::log::RaftLog::append_local) has written.
    pub(crate) fn replay(&mut self, bytes: &[u8]) {
        // Skip a record that cannot be decoded, such as one from a later release. At worst, an unneeded file stays. The
        // index is 0 because a local record has no position in the log.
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
