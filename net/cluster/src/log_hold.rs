//! Keeps the leader from cutting (purging old entries from) its raft log while a member catches up.
//!
//! After a member has installed a snapshot, it needs the entries that follow the snapshot. If they are gone, it needs
//! another snapshot, and with a large state it would never catch up. The snapshot of an interrupted transfer is kept
//! only while the log still has the entries that follow it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::DiskFile;
use openraft::alias::SnapshotMetaOf;
use parking_lot::Mutex;

use crate::entry::{LogId, Types};

/// How long the log is kept after the last progress of a member that is behind.
const HELD_FOR: Duration = Duration::from_secs(30);

/// How long an interrupted transfer can be resumed: enough for a machine to reboot.
const RESUMED_WITHIN: Duration = Duration::from_secs(600);

/// The log is cut despite a hold once its commands take more bytes of memory than this. At 200 changes a second, that
/// takes about an hour.
const HELD_BYTES_MAX: usize = 512 << 20;

/// A snapshot that the leader has written to a file for sending.
pub(crate) struct WrittenState {
    /// See [`Transfer::id`](crate::message::Transfer::id).
    pub(crate) id: u64,
    pub(crate) meta: SnapshotMetaOf<Types>,
    /// The file is already unlinked, and disappears when its last user closes it.
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) bytes: u64,
}

/// Whether a member needs old entries of the log. Times are those of the monotonic clock.
#[derive(Default)]
pub(crate) struct LogHold(Mutex<State>);

#[derive(Default)]
struct State {
    /// The number of snapshots that are being written, sent or installed.
    snapshots: usize,
    /// The log is held until this time for a member that is behind.
    until: Duration,
    /// Maps the id of each member to the last entry that it had at the previous call of `review`.
    matched: BTreeMap<u64, u64>,
    /// Whether the log exceeds `HELD_BYTES_MAX`.
    is_too_long: bool,
    interrupted: Option<InterruptedTransfer>,
    /// The log may have lost the entries up to this one.
    cut: Option<LogId>,
}

/// A transfer that can be resumed.
struct InterruptedTransfer {
    snapshot: Arc<WrittenState>,
    /// The time of the first review after the interruption.
    since: Option<Duration>,
}

/// Holds the log while a snapshot is written, sent and installed.
pub(crate) struct SnapshotHold<'a> {
    hold: &'a LogHold,
    /// The snapshot being sent. It is kept for a resume if the hold is dropped before the member has installed it.
    sending: Option<Arc<WrittenState>>,
}

impl LogHold {
    pub(crate) fn for_snapshot(&self) -> SnapshotHold<'_> {
        self.0.lock().snapshots += 1;
        SnapshotHold { hold: self, sending: None }
    }

    /// The snapshot whose transfer can be resumed.
    pub(crate) fn interrupted(&self) -> Option<Arc<WrittenState>> {
        self.0.lock().interrupted.as_ref().map(|transfer| transfer.snapshot.clone())
    }

    /// Notes that the log loses the entries up to `last`, which makes earlier snapshots useless.
    pub(crate) fn note_cut(&self, last: Option<LogId>) {
        let mut state = self.0.lock();
        state.cut = last;
        state.interrupted = None;
    }

    /// Updates the hold from the last entry of each member and the size of the log. A member whose last entry is before
    /// `kept_from` is behind.
    pub(crate) fn review(
        &self,
        matched: BTreeMap<u64, u64>,
        kept_from: u64,
        log_bytes: usize,
        now: Duration,
    ) {
        let mut state = self.0.lock();
        let has_advanced = |id: &u64, index: u64| state.matched.get(id).is_some_and(|before| *before < index);
        if matched.iter().any(|(id, index)| *index < kept_from && has_advanced(id, *index)) {
            state.until = now + HELD_FOR;
        }
        if let Some(transfer) = &mut state.interrupted {
            let since = *transfer.since.get_or_insert(now);
            if since + RESUMED_WITHIN <= now {
                state.interrupted = None;
            }
        }
        state.matched = matched;
        state.is_too_long = log_bytes > HELD_BYTES_MAX;
    }

    pub(crate) fn is_held(&self, now: Duration) -> bool {
        let state = self.0.lock();
        let is_needed = state.snapshots > 0 || state.interrupted.is_some() || now < state.until;
        is_needed && !state.is_too_long
    }
}

impl SnapshotHold<'_> {
    pub(crate) fn sending(&mut self, snapshot: Arc<WrittenState>) {
        self.sending = Some(snapshot);
    }

    /// Notes that the member has installed the snapshot, and holds the log for the entries after it.
    pub(crate) fn installed(mut self, now: Duration) {
        let sent = self.sending.take().map(|sent| sent.id);
        let mut state = self.hold.0.lock();
        state.interrupted.take_if(|transfer| Some(transfer.snapshot.id) == sent);
        state.until = now + HELD_FOR;
    }
}

impl Drop for SnapshotHold<'_> {
    fn drop(&mut self) {
        let mut state = self.hold.0.lock();
        state.snapshots -= 1;
        // Keep the snapshot only if the log still has all entries after it.
        if let Some(snapshot) = self.sending.take()
            && snapshot.meta.last_log_id >= state.cut
        {
            state.interrupted = Some(InterruptedTransfer { snapshot, since: None });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_held_while_a_member_makes_progress() {
        let hold = LogHold::default();
        let at = Duration::from_secs;
        let review = |matched, bytes, now| hold.review(BTreeMap::from([(2, matched)]), 100, bytes, at(now));
        drop(hold.for_snapshot());
        assert!(!hold.is_held(at(0)), "the transfer has failed");
        let snapshot = hold.for_snapshot();
        assert!(hold.is_held(at(1000)));
        snapshot.installed(at(1000));
        review(10, 0, 1001);
        review(20, 0, 1020);
        review(20, 0, 1040);
        assert!(hold.is_held(at(1040)) && !hold.is_held(at(1050)), "it has stalled");
        review(30, HELD_BYTES_MAX + 1, 1060);
        assert!(!hold.is_held(at(1060)));
        review(100, 0, 1100);
        assert!(!hold.is_held(at(1100)), "it has caught up");
    }
}
