//! Decides when a download tries another sender, and whether it moves there. No I/O and no clock.
//!
//! A *trial* measures another sender: for a moment, it sends the next bytes in parallel with the current sender. Its
//! rate is compared with the total rate of the node, because a download on a saturated link only waits for its turn. In
//! an *exchange*, a download gets the pieces of its blob from many swarm members.
//!
//! Rates are in bytes per second, and times are those of the runtime's monotonic clock.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The time over which the rate of the node is measured. A download also runs for this long before its first trial.
const WINDOW: Duration = Duration::from_secs(2);

/// Bytes that arrive within this time are recorded together.
const SLOT: Duration = Duration::from_millis(100);

/// The rate that is expected of a link of which nothing is known.
const ASSUMED_RATE: u64 = 4 << 20;

/// A rate is slow if it is this many times below the expected rate. The rates of busy swarms vary by less.
const SLOW_PART: u64 = 8;

/// A sender wins a trial if it is more than this many times faster than the rate before the trial. That is impossible
/// if the node's own link is the limit.
const WINNING_FACTOR: u64 = 2;

/// Each time this period passes, the expected rate halves or doubles towards `ASSUMED_RATE`. So if trials found no
/// faster sender, the next trials follow after a minute.
const EXPECTATION_HOLDS: Duration = Duration::from_secs(20);

/// The longest time that one download's trials block those of other downloads, in case its client stops reading.
const TRIALS_MAX: Duration = Duration::from_secs(10);

/// How long a download waits after its trials before it begins new ones.
const RETRIED_AFTER: Duration = Duration::from_secs(5);

/// Replaces `TURN` in an exchange of pieces, where layers have to wait for their turn.
const TURN_IN_EXCHANGE: Duration = Duration::from_secs(90);
/// How long a download may get almost nothing while others use the link. The time is short, because a download with its
/// own connection should get its share at once.
const TURN: Duration = Duration::from_secs(10);

/// A download gets almost nothing if its rate is this many times below the total rate of the node.
const STARVED_PART: u64 = 64;

/// How long an exchange may wait for its first bytes before even a slow sender wins against it. Another member may be
/// fetching the first piece.
const BEGUN_WITHIN: Duration = Duration::from_secs(10);

/// For this long after a sender was replaced by a faster one, each download from it begins with a trial of other
/// senders.
const LOSS_HOLDS: Duration = Duration::from_secs(30);

/// The maximum number of senders that are remembered as having lost.
const LOSERS_MAX: usize = 64;

/// What a node knows about the speed of its link and of its senders.
#[derive(Default)]
pub(crate) struct Pace {
    /// The bytes of all downloads for each recent `SLOT`, with the start time of the slot.
    received: VecDeque<(Duration, u64)>,
    /// The total number of bytes that were ever recorded.
    pub(super) total: u64,
    /// The rate that the link was last seen to be capable of, and when.
    capacity: Option<(Duration, u64)>,
    /// When the next trial may begin. Trials run one at a time, so that they do not measure each other.
    trial_until: Duration,
    /// The senders that were recently replaced by faster ones, each with the time, newest first.
    losers: VecDeque<(Duration, Arc<str>)>,
}

/// What one download has received from its current sender.
pub(super) struct SenderProgress {
    sender: Arc<str>,
    is_exchange: bool,
    began: Duration,
    bytes: u64,
    /// When the download last had its share of the link.
    served_at: Duration,
    /// The value of `bytes` at `served_at`.
    served_bytes: u64,
    /// The download's own rate causes no trial before this time.
    judged_from: Duration,
    /// Whether the download has had a trial against this sender.
    was_tried: bool,
}

/// The permission for trials. It must be passed to [`Pace::end`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Trial {
    /// The rate to beat.
    baseline: u64,
    /// True if this download was measured as slow. False if the trial runs only because the sender was slow in an
    /// earlier download.
    is_measured: bool,
}

/// How the trials of a download ended.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome {
    /// Another sender is faster.
    Won,
    /// No other sender won. The fastest of them had this rate.
    Lost(u64),
    /// No other sender has the blob, or the download has ended.
    Void,
}

impl SenderProgress {
    pub(super) fn new(now: Duration, sender: Arc<str>, is_exchange: bool) -> Self {
        let judged_from = now + WINDOW;
        Self {
            sender,
            is_exchange,
            began: now,
            bytes: 0,
            served_at: now,
            served_bytes: 0,
            judged_from,
            was_tried: false,
        }
    }

    /// The average rate of the sender; `None` before its first bytes.
    pub(super) fn rate(&self, now: Duration) -> Option<u64> {
        (self.bytes > 0).then(|| rate(self.bytes, now.saturating_sub(self.began)))
    }

    /// Records that the download has had its share of the link until `now`.
    fn mark_served(&mut self, now: Duration) {
        self.served_at = now;
        self.served_bytes = self.bytes;
    }

    /// The rate since the download last had its share of the link.
    fn rate_since_served(&self, now: Duration) -> u64 {
        rate(self.bytes - self.served_bytes, now.saturating_sub(self.served_at))
    }

    /// Postpones the next trial, because the sender is not to blame for a delay.
    pub(super) fn interrupt(&mut self, now: Duration) {
        self.mark_served(now);
        self.judged_from = self.judged_from.max(now + WINDOW);
    }
}

impl Pace {
    /// Records the bytes that a download has received.
    ///
    /// `of_neighbours` is the average that the neighbouring members in an exchange have received. It counts as
    /// progress, because they will pass these bytes on.
    pub(super) fn record(
        &mut self,
        now: Duration,
        download: &mut SenderProgress,
        own: u64,
        of_neighbours: u64,
    ) {
        download.bytes += own;
        self.total += own + of_neighbours;
        match self.received.back_mut() {
            Some((since, bytes)) if now < *since + SLOT => *bytes += own + of_neighbours,
            _ => self.received.push_back((now, own + of_neighbours)),
        }
        while self.received.front().is_some_and(|(since, _)| *since + WINDOW <= now) {
            self.received.pop_front();
        }
        let node_rate = self.rate(now);
        if node_rate > self.expected(now) {
            self.capacity = Some((now, node_rate));
        }
        if now >= download.served_at + WINDOW && download.rate_since_served(now) >= node_rate / STARVED_PART {
            download.mark_served(now);
        }
    }

    /// Whether a download should try other senders now.
    pub(super) fn begin(&mut self, now: Duration, download: &SenderProgress) -> Option<Trial> {
        if now < self.trial_until {
            return None;
        }
        let node_rate = self.rate(now);
        let turn = if download.is_exchange { TURN_IN_EXCHANGE } else { TURN };
        let has_lost =
            |(at, loser): &(Duration, Arc<str>)| *loser == download.sender && now < *at + LOSS_HOLDS;
        let is_due = now >= download.judged_from;
        let trial = if is_due && node_rate <= self.expected(now) / SLOW_PART {
            // The whole node receives slowly.
            Trial { baseline: node_rate, is_measured: true }
        } else if is_due && now >= download.served_at + turn {
            // The link is fast, but this download gets almost nothing of it.
            Trial { baseline: download.rate_since_served(now), is_measured: true }
        } else if !download.was_tried && !download.is_exchange && self.losers.iter().any(has_lost) {
            // The sender has lost a trial of another download lately.
            Trial { baseline: 0, is_measured: false }
        } else {
            return None;
        };
        self.trial_until = now + TRIALS_MAX;
        Some(trial)
    }

    /// Ends the trials of a download.
    pub(super) fn end(
        &mut self,
        now: Duration,
        download: &mut SenderProgress,
        trial: Trial,
        outcome: Outcome,
    ) {
        self.trial_until = now;
        download.was_tried = true;
        if trial.is_measured {
            download.judged_from = now + RETRIED_AFTER;
            download.mark_served(now);
        }
        match outcome {
            // An exchange has many senders, and remembers the slow ones itself.
            Outcome::Won if trial.is_measured && !download.is_exchange => {
                self.losers.truncate(LOSERS_MAX - 1);
                self.losers.push_front((now, download.sender.clone()));
            }
            Outcome::Lost(best) => {
                self.losers.retain(|(_, loser)| *loser != download.sender);
                if trial.is_measured {
                    self.capacity = Some((now, self.rate(now).max(best).max(trial.baseline)));
                }
            }
            Outcome::Won | Outcome::Void => {}
        }
    }

    fn rate(&self, now: Duration) -> u64 {
        let recent = self.received.iter().filter(|(since, _)| now < *since + WINDOW);
        rate(recent.map(|(_, bytes)| bytes).sum(), WINDOW)
    }

    /// The rate that the link should reach: its last seen capacity, which moves towards `ASSUMED_RATE` over time.
    fn expected(&self, now: Duration) -> u64 {
        let Some((at, capacity)) = self.capacity else { return ASSUMED_RATE };
        let factor = 1 << (now.saturating_sub(at).as_secs() / EXPECTATION_HOLDS.as_secs()).min(32);
        ASSUMED_RATE.clamp(capacity / factor, capacity.max(1).saturating_mul(factor))
    }
}

impl Trial {
    /// Whether a sender with the rate `challenger_rate` is better than the current one.
    pub(super) fn is_won(self, now: Duration, download: &SenderProgress, challenger_rate: u64) -> bool {
        let passed = now.saturating_sub(download.began);
        let beats = |rate: u64| challenger_rate > rate.saturating_mul(WINNING_FACTOR);
        let beats_average = beats(rate(download.bytes, passed));
        // If an exchange is fed by a slow sender, its pieces arrive in bursts. A pause between bursts must not make all
        // members switch to that sender.
        let has_begun = download.bytes > 0 || passed >= BEGUN_WITHIN || !download.is_exchange;
        let is_fast = challenger_rate >= ASSUMED_RATE / SLOW_PART;
        if !beats(self.baseline) {
            return false;
        }
        if is_fast { self.is_measured || beats_average } else { beats_average && has_begun }
    }
}

/// The rate of `bytes` within a time.
pub(super) fn rate(bytes: u64, within: Duration) -> u64 {
    u64::try_from(u128::from(bytes) * 1_000 / within.as_millis().max(1)).unwrap_or(u64::MAX)
}
