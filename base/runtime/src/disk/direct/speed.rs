//! Measures the rate at which a disk takes direct writes.

use std::time::Duration;

/// The bytes of one measurement.
const MEASURED_BYTES: u64 = 32 << 20;

/// How long a disk counts as slow before it is measured again.
const SLOW_FOR: Duration = Duration::from_secs(600);

/// The rate is that of all writers together, over the time in which at least one of them was writing.
pub(super) struct DiskSpeed {
    /// In bytes per second.
    rate_min: u64,
    verdict: Verdict,
    /// The number of running writes.
    writing: usize,
    /// Up to when `busy` is counted.
    counted_until: Duration,
    /// The time and the bytes of the running measurement.
    busy: Duration,
    bytes: u64,
}

enum Verdict {
    Unknown,
    Fast,
    SlowUntil(Duration),
}

impl DiskSpeed {
    pub(super) fn new(rate_min: u64) -> Self {
        let verdict = Verdict::Unknown;
        Self { rate_min, verdict, writing: 0, counted_until: Duration::ZERO, busy: Duration::ZERO, bytes: 0 }
    }

    pub(super) fn is_fast(&self) -> bool {
        matches!(self.verdict, Verdict::Fast)
    }

    pub(super) fn is_slow(&self, now: Duration) -> bool {
        matches!(self.verdict, Verdict::SlowUntil(until) if now < until)
    }

    pub(super) fn began(&mut self, now: Duration) {
        self.count_time(now);
        self.writing += 1;
    }

    pub(super) fn ended(&mut self, now: Duration, bytes: u64) {
        self.count_time(now);
        self.writing -= 1;
        self.bytes += bytes;
        if self.bytes < MEASURED_BYTES {
            return;
        }
        let is_fast = self.bytes as f64 >= self.rate_min as f64 * self.busy.as_secs_f64();
        self.verdict = if is_fast { Verdict::Fast } else { Verdict::SlowUntil(now + SLOW_FOR) };
        self.busy = Duration::ZERO;
        self.bytes = 0;
    }

    fn count_time(&mut self, now: Duration) {
        if self.writing > 0 {
            self.busy += now.saturating_sub(self.counted_until);
        }
        self.counted_until = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn writes_at_the_same_time_add_up_and_pauses_do_not_count() {
        let mut speed = DiskSpeed::new(MEASURED_BYTES / 2);
        for begun in [SECOND, 100 * SECOND] {
            assert!(!speed.is_fast() && !speed.is_slow(begun));
            (0..4).for_each(|_| speed.began(begun));
            (0..4).for_each(|_| speed.ended(begun + SECOND, MEASURED_BYTES / 8));
        }
        assert!(speed.is_fast());
    }

    #[test]
    fn a_slow_disk_is_measured_again_later() {
        let mut speed = DiskSpeed::new(MEASURED_BYTES);
        speed.began(Duration::ZERO);
        speed.ended(2 * SECOND, MEASURED_BYTES);
        assert!(speed.is_slow(SLOW_FOR) && !speed.is_fast());
        assert!(!speed.is_slow(SLOW_FOR + 2 * SECOND) && !speed.is_fast());
    }
}
