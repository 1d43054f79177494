//! Guards against a disk that was rolled back to a snapshot, or a binary to an earlier release. Raft assumes that a node
//! never forgets what it acknowledged, and can apply every entry.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::entry::LogId;
use crate::member_error::MemberError;

/// The last entry that a running member has applied. This node supports no candidate with a shorter log, itself included.
///
/// In plain raft such a candidate cannot win. With the vote of a rolled-back node it could, and would drop acknowledged
/// changes.
pub(crate) struct ElectionFloor(AtomicU64);

impl ElectionFloor {
    /// A floor that refuses all candidates until the other members have been asked.
    pub(crate) const fn unknown() -> Self {
        Self(AtomicU64::new(u64::MAX))
    }

    /// Sets the entry that a candidate's log must reach. `None` refuses all candidates.
    pub(crate) fn set(&self, index: Option<u64>) {
        self.0.store(index.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Refuses a candidate whose log ends too early.
    pub(crate) fn check(&self, last: Option<LogId>) -> Result<(), MemberError> {
        let last_index = last.map_or(0, |last| last.index);
        if last_index < self.0.load(Ordering::Relaxed) {
            return Err(MemberError::NotAllowed(
                "the candidate may lack changes that another member has applied",
            ));
        }
        Ok(())
    }
}
