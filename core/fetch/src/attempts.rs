//! The time limits and retries of a download. A busy sender gets more time than a sender that is gone.
//!
//! A *source* is a place that has the blob, such as a swarm or an upstream registry. A *sender* is one node of a
//! source.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// The first time limit for a sender to respond, or to send more bytes.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// The time limit doubles up to this value while senders miss it. A cancelled request wastes the sender's work, and the
/// retry adds to its load.
const LATE_ANSWER_MAX: Duration = Duration::from_secs(20);

/// How long retries continue after the last bytes have arrived, because a short network fault should not break a
/// download.
pub(crate) const RETRIED_WITHIN: Duration = Duration::from_secs(20);

/// Replaces `RETRIED_WITHIN` while a late sender is still connected. The stall timeout of a transfer is longer still.
const BUSY_RETRIED_WITHIN: Duration = Duration::from_secs(120);

/// What the download of one blob has tried. Clones share it. Times are those of the runtime's monotonic clock.
#[derive(Clone, Default)]
pub struct Attempts(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The time limit after its latest doubling; zero until then, when `ANSWER_MAX` applies.
    limit: Duration,
    progressed_at: Duration,
    /// Whether a connected sender was late in this attempt.
    is_busy: bool,
    successors: Vec<Arc<str>>,
}

impl Attempts {
    /// The time limit for the next request.
    pub fn limit(&self) -> Duration {
        self.0.lock().limit.max(ANSWER_MAX)
    }

    /// Records that bytes have arrived, or that the download starts over in another way. This restarts the retry
    /// period.
    pub fn progressed(&self, now: Duration) {
        let mut state = self.0.lock();
        state.progressed_at = now;
        state.is_busy = false;
    }

    /// Whether a request that failed after the time `took` has run into a time limit.
    pub fn is_late(took: Duration) -> bool {
        took >= ANSWER_MAX
    }

    /// Records that a sender was late, and is worth waiting for.
    pub fn note_busy(&self) {
        self.0.lock().is_busy = true;
    }

    /// Ends an attempt that failed, and returns whether another one may follow.
    pub fn retries(&self, now: Duration) -> bool {
        let mut state = self.0.lock();
        let is_busy = std::mem::take(&mut state.is_busy);
        if is_busy {
            state.limit = (state.limit.max(ANSWER_MAX) * 2).min(LATE_ANSWER_MAX);
        }
        let retried_within = if is_busy { BUSY_RETRIED_WITHIN } else { RETRIED_WITHIN };
        now < state.progressed_at + retried_within
    }

    /// The names of the senders that have taken over the download from the first sender.
    pub fn successors(&self) -> Vec<Arc<str>> {
        self.0.lock().successors.clone()
    }

    pub(crate) fn note_successor(&self, name: &Arc<str>) {
        let successors = &mut self.0.lock().successors;
        if !successors.contains(name) {
            successors.push(name.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limits of the attempts in seconds, if each of them runs into its limit.
    fn limits(is_connected: bool) -> Vec<u64> {
        let attempts = Attempts::default();
        let mut now = Duration::ZERO;
        let mut limits = Vec::new();
        loop {
            limits.push(attempts.limit().as_secs());
            now += attempts.limit();
            if is_connected {
                attempts.note_busy();
            }
            if !attempts.retries(now) {
                return limits;
            }
        }
    }

    #[test]
    fn a_busy_sender_gets_more_time_than_one_that_is_gone() {
        assert_eq!(limits(true), [5, 10, 20, 20, 20, 20, 20, 20]);
        assert_eq!(limits(false), [5, 5, 5, 5]);
    }
}
