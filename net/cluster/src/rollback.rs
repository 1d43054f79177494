//! Keeps raft elections safe after a rollback: a node's disk was restored from a snapshot, or its binary was
//! downgraded. Raft assumes that a node never forgets what it acknowledged, and can apply every entry.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::entry::LogId;
use crate::member_error::MemberError;

/// The highest log index that another running member has applied. This node does not vote for a candidate with a
/// shorter log, and does not stand for election if its own log is shorter.
///
/// In plain raft such a candidate cannot win. With the vote of a rolled-back node it could win, and would then drop
/// acknowledged changes.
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
