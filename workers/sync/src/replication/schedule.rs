//! Decides which pass of a rule begins next. No I/O; times are those of the monotonic clock.
//!
//! A pass does not wait for the end of those before it, so that a small image does not wait behind a large one.

use std::time::Duration;

use dockless_runtime::{Backoff, Entropy};

/// The delays before failed tags are tried again.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));

/// How often a registry that does not answer is asked whether it is back.
const PROBE_EVERY: Duration = Duration::from_secs(5);

/// The kinds of passes.
#[derive(Clone, Copy)]
pub(super) enum Run {
    /// All tags, with the number of the request for that if there was one.
    Comparison(Option<u64>),
    /// The tags that have changed.
    Changes,
    /// What has failed.
    Retry,
}

pub(super) struct Schedule {
    /// The latest request for which a comparison has begun.
    asked: u64,
    /// `None` while a comparison has tags that it has not begun.
    compare_at: Option<Duration>,
    retry_at: Option<Duration>,
    backoff: Backoff,
    /// Whether a pass is about to take the changed tags.
    pub(super) is_gathering: bool,
}

impl Schedule {
    /// Begins with a comparison.
    pub(super) fn new(answered: u64) -> Self {
        Self {
            asked: answered,
            compare_at: Some(Duration::ZERO),
            retry_at: None,
            backoff: RETRY,
            is_gathering: false,
        }
    }

    /// The pass that begins now. `request` is the latest one; with `are_unknown`, any tag may have changed.
    pub(super) fn next(
        &mut self,
        now: Duration,
        request: u64,
        are_unknown: bool,
        has_changes: bool,
    ) -> Option<Run> {
        let is_requested = request > self.asked;
        if self.compare_at.take_if(|at| is_requested || are_unknown || *at <= now).is_some() {
            self.asked = request.max(self.asked);
            return Some(Run::Comparison(is_requested.then_some(request)));
        }
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            return Some(Run::Retry);
        }
        (has_changes && !std::mem::replace(&mut self.is_gathering, true)).then_some(Run::Changes)
    }

    /// A comparison has begun its last tag, and the next one is due at this time.
    pub(super) fn on_all_begun(&mut self, next_at: Duration) {
        self.compare_at = Some(next_at);
    }

    /// Lets a comparison begin at once; `false` if one is running.
    pub(super) fn compare_now(&mut self) -> bool {
        self.compare_at.as_mut().map(|at| *at = Duration::ZERO).is_some()
    }

    /// The other registry does not answer. What has failed is tried as soon as it does, however often it has failed.
    pub(super) fn on_outage(&mut self, now: Duration) {
        (self.retry_at, self.backoff) = (Some(now + PROBE_EVERY), RETRY);
    }

    /// A pass has ended.
    pub(super) fn on_end(&mut self, now: Duration, has_failures: bool, entropy: &dyn Entropy) {
        if !has_failures {
            (self.retry_at, self.backoff) = (None, RETRY);
        } else if self.retry_at.is_none() {
            self.retry_at = Some(now + self.backoff.next_delay(entropy));
        }
    }
}
