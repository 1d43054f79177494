//! Decides from the bytes that cross a link whether it is slow enough for a delta. No I/O and no clock.

use std::time::Duration;

/// Below this many bytes per second (64 Mbit/s), making and applying a delta takes less time than it saves.
pub(crate) const SLOW_RATE: u64 = 8_000_000;

/// The length of a sample. The bytes of two samples are what the measurement costs.
const SAMPLE: Duration = Duration::from_millis(200);

/// How long a fast sample counts. A pause of the sender or its disk does not make a link slow.
const FAST_HOLDS: Duration = Duration::from_secs(5);

/// The latest samples of a link. Times are those of the runtime's monotonic clock.
#[derive(Default)]
pub struct LinkSamples {
    /// When the current sample began, and the bytes by then.
    began: Option<(Duration, u64)>,
    /// For how much of it the node itself has held the download up.
    held_up: Duration,
    /// The rate of the sample before.
    latest: Option<u64>,
    fast_until: Duration,
}

impl LinkSamples {
    /// The node itself has kept bytes from arriving for this long.
    pub(crate) fn hold_up(&mut self, time: Duration) {
        self.held_up += time;
    }

    /// Records that the node has received `total` bytes so far. Returns the rate if a sample ends that shows a slow link.
    pub fn record(&mut self, now: Duration, total: u64) -> Option<u64> {
        let (since, before) = *self.began.get_or_insert((now, total));
        let took = now.saturating_sub(since);
        if took < SAMPLE {
            return None;
        }
        self.began = Some((now, total));
        let current = (total.saturating_sub(before) as f64 / took.as_secs_f64()) as u64;
        if current >= SLOW_RATE {
            self.fast_until = now + FAST_HOLDS;
        }
        let is_of_link = std::mem::take(&mut self.held_up) < took / 4;
        let earlier = std::mem::replace(&mut self.latest, is_of_link.then_some(current))?;
        // TCP doubles its rate with each round trip until it has found that of the link.
        let is_steady = current <= earlier + earlier / 2;
        Some(earlier.midpoint(current))
            .filter(|rate| is_of_link && is_steady && *rate > 0 && !self.was_fast(now))
    }

    /// Whether nothing arrived during the latest sample.
    pub(crate) fn is_silent(&self) -> bool {
        self.latest == Some(0)
    }

    pub(crate) fn was_fast(&self, now: Duration) -> bool {
        now < self.fast_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of the first sample after which the link counts as slow, for rates in Mbit/s.
    fn first_slow(mbit: &[u64], held_up: Duration) -> Option<usize> {
        let (mut samples, mut total) = (LinkSamples::default(), 0);
        samples.record(Duration::ZERO, 0);
        (1..).zip(mbit).position(|(number, mbit)| {
            total += mbit * 25_000;
            samples.hold_up(held_up);
            samples.record(SAMPLE * number, total).is_some()
        })
    }

    #[test]
    fn a_link_is_slow_after_two_steady_samples() {
        assert_eq!(first_slow(&[10, 10, 10], Duration::ZERO), Some(1));
        assert_eq!(first_slow(&[1, 4, 16, 20], Duration::ZERO), Some(3));
        assert_eq!(first_slow(&[100; 50], Duration::ZERO), None);
    }

    #[test]
    fn slow_start_pauses_and_a_slow_disk_do_not_make_a_link_slow() {
        assert_eq!(first_slow(&[1, 4, 16, 64, 256, 900], Duration::ZERO), None);
        assert_eq!(first_slow(&[900, 10, 0, 0, 10, 10, 900], Duration::ZERO), None);
        assert_eq!(first_slow(&[10; 50], SAMPLE / 2), None);
    }

    #[test]
    fn a_link_that_has_become_slow_is_noticed() {
        assert_eq!(first_slow(&[[900].as_slice(), &[10; 50]].concat(), Duration::ZERO), Some(25));
    }
}
