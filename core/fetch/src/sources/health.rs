//! Tracks the health of a source of content, such as a container engine, another node or a registry.
//!
//! The health decides whether the source is asked now, and how long it is asked alone. After that delay the next source
//! is asked as well, which is called a hedged request.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use crate::lookup::shortened;
use crate::source::{SourceError, SourceKind};

/// The number of response times that are kept. With too few samples, the 95th percentile would simply be the maximum.
const SAMPLES_MAX: usize = 64;

/// The minimum delay before a hedged request. An additional request costs about this much time.
const ALONE_MIN: Duration = Duration::from_millis(20);

/// The maximum delay before a hedged request, even if the source is usually slower.
pub(super) const ALONE_MAX: Duration = Duration::from_secs(2);

/// The delay before a hedged request while there are no response times yet. Another machine usually answers within this
/// time.
const ALONE_UNKNOWN: Duration = Duration::from_millis(250);

/// After this many failures in a row a source is asked last; if it is unreachable, it is paused.
const FAILURES_MAX: u32 = 3;

/// The pause of an unreachable source is this factor times the duration of its failed request. So requests spend at
/// most a fifth of their time on that source.
const PAUSE_FACTOR: u32 = 4;

/// The minimum pause. A refused connection costs almost nothing, so the source can be tried again soon.
const PAUSE_MIN: Duration = Duration::from_millis(250);

/// The maximum pause. A source that has recovered is used again after this time at the latest.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The maximum pause of a container engine. It is short because users pull from an engine right after starting it, and
/// because a request to a local socket is cheap.
const PAUSE_OF_ENGINE_MAX: Duration = Duration::from_secs(3);

/// How long a source counts as unreliable after it answered too late. A lookup among other nodes can take this long.
const LATE_FOR: Duration = Duration::from_secs(10);

/// The health of a source. Times are those of the runtime's monotonic clock.
#[derive(Debug)]
pub(crate) struct Health {
    /// `None` if the source is never paused.
    pause_max: Option<Duration>,
    /// The latest response times.
    samples: VecDeque<Duration>,
    failures: u32,
    paused_until: Option<Duration>,
    problem: Option<String>,
    /// Until when the source counts as late.
    late_until: Duration,
    /// Whether a request is checking at present if the source is back.
    is_being_probed: bool,
}

/// Whether a source is asked now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Availability {
    /// The source is asked in the usual order.
    Healthy,
    /// The source is asked after the healthy sources.
    Doubtful,
    /// The source is asked after the healthy sources, and by one request only.
    Probe,
    /// The source is paused and is not asked.
    Paused,
}

impl Health {
    /// The initial state.
    pub(super) fn of(kind: SourceKind) -> Self {
        let pause_max = match kind {
            SourceKind::Engine => Some(PAUSE_OF_ENGINE_MAX),
            // This source stands for many nodes (a swarm). It is never paused, because a failure concerns only some of
            // the nodes, and the rest have different content.
            SourceKind::Member => None,
            SourceKind::Beside
            | SourceKind::Cluster
            | SourceKind::Ndn
            | SourceKind::Upstream
            | SourceKind::MovedIn => Some(PAUSE_MAX),
        };
        let samples = VecDeque::new();
        Self {
            pause_max,
            samples,
            failures: 0,
            paused_until: None,
            problem: None,
            late_until: Duration::ZERO,
            is_being_probed: false,
        }
    }

    /// Whether the source is asked at `now`.
    pub(crate) fn availability(&self, now: Duration) -> Availability {
        match self.paused_until {
            _ if self.failures < FAILURES_MAX => Availability::Healthy,
            None => Availability::Doubtful,
            Some(until) if now < until || self.is_being_probed => Availability::Paused,
            Some(_) => Availability::Probe,
        }
    }

    /// The delay before a hedged request: the 95th percentile of the latest response times, within limits.
    pub(super) fn alone_for(&self) -> Duration {
        let Some(usual) = self.usual() else { return ALONE_UNKNOWN };
        usual.clamp(ALONE_MIN, ALONE_MAX)
    }

    /// The 95th percentile of the latest response times.
    pub(super) fn usual(&self) -> Option<Duration> {
        let mut sorted: Vec<Duration> = self.samples.iter().copied().collect();
        sorted.sort_unstable();
        let rank = (sorted.len() * 95).div_ceil(100);
        sorted.get(rank.checked_sub(1)?).copied()
    }

    /// Records an answer of any kind.
    pub(super) fn answered(&mut self, took: Duration) {
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(took);
        self.worked();
    }

    /// Records that content was delivered completely.
    pub(super) fn worked(&mut self) {
        self.failures = 0;
        self.paused_until = None;
        self.problem = None;
    }

    /// Records an error at `now` after `took`. A refused request does not count as a failure.
    pub(super) fn failed(&mut self, now: Duration, took: Duration, error: &SourceError) {
        let is_unreachable = match error {
            SourceError::Denied(_) | SourceError::Blocked(_) => return self.answered(took),
            // The source works, but not for this content.
            SourceError::Refused(_) | SourceError::Superseded(_) => return self.worked(),
            // Other content of the source may be fine, so it is not paused.
            SourceError::Damaged(_) | SourceError::BlobMissing { .. } => false,
            SourceError::Unavailable(_) => true,
        };
        self.failures = self.failures.saturating_add(1);
        self.problem = Some(shortened(&error.to_string()));
        let pause_max = if is_unreachable && self.failures >= FAILURES_MAX { self.pause_max } else { None };
        self.paused_until =
            pause_max.map(|max| now + took.saturating_mul(PAUSE_FACTOR).clamp(PAUSE_MIN, max));
    }

    /// Records the start or the end of a probe: a request that checks whether the source is back.
    pub(super) fn probe(&mut self, is_being_probed: bool) {
        self.is_being_probed = is_being_probed;
    }

    /// Records that a lookup has gone on without the answer of this source.
    pub(crate) fn was_late(&mut self, now: Duration) {
        self.late_until = now + LATE_FOR;
    }

    /// Whether the last request to the source did not fail, and no answer was late recently.
    pub(crate) fn is_reliable(&self, now: Duration) -> bool {
        self.failures == 0 && now >= self.late_until
    }

    /// The number of failures since the last answer.
    pub(crate) fn failures(&self) -> u32 {
        self.failures
    }

    /// The latest error, unless the source has answered since.
    pub(super) fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }
}
