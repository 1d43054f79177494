//! Measures a network link, and decides whether it is slow enough for a delta to save time. No I/O and no clock.
//!
//! A delta is the difference between a layer and a similar layer that the receiver already has.

use std::time::Duration;

use parking_lot::Mutex;

/// Below this many bytes per second (64 Mbit/s), making and applying a delta takes less time than it saves.
pub(crate) const SLOW_RATE: u64 = 8_000_000;

/// The duration of a sample. A measurement takes two samples, during which the layer is sent without a delta.
const SAMPLE: Duration = Duration::from_millis(200);

/// How long a link counts as fast after a fast sample, so that a pause of the sender or its disk does not make the link
/// look slow.
const FAST_HOLDS: Duration = Duration::from_secs(5);

/// On a link that is known to be slow, a layer of at least this size may be requested as a delta at once. Smaller
/// layers are not worth the round trips of the request.
const AT_ONCE_BYTES_MIN: u64 = 128 << 10;
/// A layer is requested as a delta at once only if its plain transfer would take at least this long.
const AT_ONCE_TIME_MIN: Duration = Duration::from_millis(200);

/// After this many layers without a measurement, the link is measured again, because it may have become fast.
const USES_MAX: u32 = 16;

/// A transfer needs at least this many bytes to prove that a link is fast.
const TRANSFER_BYTES_MIN: u64 = 1 << 20;
/// A transfer must last at least this long to prove that a link is slow.
const TRANSFER_TIME_MIN: Duration = Duration::from_millis(500);

/// Waiting for a delta for less than this time never pauses deltas, because such a short wait says little about how
/// long a delta takes to make.
const WAIT_MIN: Duration = Duration::from_secs(2);

/// How long deltas are paused after a delta did not save time.
const PAUSED_FOR: Duration = Duration::from_secs(10 * 60);

/// What is known about the speed of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkSpeed {
    /// The link was not measured.
    #[default]
    Unknown,
    /// Deltas save time. The rate is in bytes per second.
    Slow(u64),
    /// Deltas do not save time.
    Fast,
}

/// What earlier transfers have shown about a link, and about the deltas from its other end.
#[derive(Default)]
pub struct LinkMemory(Mutex<Known>);

#[derive(Default)]
struct Known {
    speed: LinkSpeed,
    /// The number of layers that have relied on `speed` since it was measured.
    uses: u32,
    paused_until: Duration,
}

impl LinkMemory {
    /// The latest measured speed.
    #[must_use]
    pub fn speed(&self) -> LinkSpeed {
        self.0.lock().speed
    }

    fn set_speed(&self, speed: LinkSpeed) {
        let mut known = self.0.lock();
        known.speed = speed;
        known.uses = 0;
    }

    /// Updates the speed from a running transfer. `measured` is the result of [`LinkSamples::record`].
    pub fn note_samples(&self, now: Duration, samples: &LinkSamples, measured: Option<u64>) {
        if samples.was_fast(now) {
            self.set_speed(LinkSpeed::Fast);
        } else if let Some(rate) = measured {
            self.set_speed(LinkSpeed::Slow(rate));
        }
    }

    /// Marks the link as fast if it has carried enough bytes in the time `took`. Returns true in that case.
    pub fn note_burst(&self, bytes: u64, took: Duration) -> bool {
        let is_fast = bytes >= TRANSFER_BYTES_MIN && time_for(bytes, SLOW_RATE) >= took;
        if is_fast {
            self.set_speed(LinkSpeed::Fast);
        }
        is_fast
    }

    /// Updates the speed from a finished transfer, which must have waited for nothing but the link.
    pub fn note_transfer(&self, bytes: u64, took: Duration) {
        let rate = (bytes as f64 / took.as_secs_f64()) as u64;
        if !self.note_burst(bytes, took) && took >= TRANSFER_TIME_MIN && rate > 0 {
            self.set_speed(LinkSpeed::Slow(rate));
        }
    }

    /// The rate of the link, if a layer of this size should be requested as a delta at once, without a new measurement.
    pub fn rate_for_delta(&self, now: Duration, size: u64) -> Option<u64> {
        let mut known = self.0.lock();
        let LinkSpeed::Slow(rate) = known.speed else { return None };
        let is_long = size >= AT_ONCE_BYTES_MIN && time_for(size, rate) >= AT_ONCE_TIME_MIN;
        if !is_long || known.uses >= USES_MAX || now < known.paused_until {
            return None;
        }
        known.uses += 1;
        Some(rate)
    }

    /// Pauses deltas if the wait for a delta was longer than the transfer of the layer's `size` bytes would be.
    pub fn note_wait(&self, now: Duration, waited: Duration, size: u64) {
        if let LinkSpeed::Slow(rate) = self.speed()
            && waited > time_for(size, rate).max(WAIT_MIN)
        {
            self.pause_deltas(now);
        }
    }

    /// Turns deltas off on this link for a while.
    pub fn pause_deltas(&self, now: Duration) {
        self.0.lock().paused_until = now + PAUSED_FOR;
    }

    /// Whether deltas may be used.
    #[must_use]
    pub fn allows_deltas(&self, now: Duration) -> bool {
        now >= self.0.lock().paused_until
    }
}

fn time_for(bytes: u64, rate: u64) -> Duration {
    Duration::from_millis(bytes.saturating_mul(1_000) / rate.max(1))
}

/// The latest samples of a link. Times are those of the runtime's monotonic clock.
#[derive(Default)]
pub struct LinkSamples {
    /// When the current sample began, and the total number of bytes received at that time.
    began: Option<(Duration, u64)>,
    /// How long the node itself has delayed the download during the current sample.
    held_up: Duration,
    /// The rate of the last finished sample; `None` if there is none, or if this node delayed it.
    latest: Option<u64>,
    fast_until: Duration,
}

impl LinkSamples {
    /// Records that the node itself, and not the link, has delayed the download for `time`.
    pub(crate) fn hold_up(&mut self, time: Duration) {
        self.held_up += time;
    }

    /// Records that the node has received `total` bytes so far. If this ends a sample and the link has proved slow,
    /// returns the link's rate.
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

        // A sample counts only if the link was the limit, and not this node. Two such samples in a row are needed to
        // call the link slow.
        let held_up = std::mem::take(&mut self.held_up);
        let is_limited_by_link = held_up < took / 4;
        let earlier = self.latest;
        self.latest = is_limited_by_link.then_some(current);
        let earlier = earlier?;
        // A rate that still rises is not yet the limit of the link: TCP slow start doubles the rate with each round
        // trip.
        let is_steady = current <= earlier + earlier / 2;
        let rate = earlier.midpoint(current);
        let is_slow = is_limited_by_link && is_steady && rate > 0 && !self.was_fast(now);
        is_slow.then_some(rate)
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
        let mut samples = LinkSamples::default();
        let mut total = 0;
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

    #[test]
    fn a_slow_link_is_remembered_until_it_is_measured_again() {
        let memory = LinkMemory::default();
        let now = Duration::ZERO;
        let second = Duration::from_secs(1);
        assert_eq!(memory.rate_for_delta(now, 1 << 30), None);
        memory.note_transfer(2_000_000, 2 * second);
        assert_eq!(memory.rate_for_delta(now, 100_000), None, "asking takes longer");
        let uses = (0..100).filter_map(|_| memory.rate_for_delta(now, 300_000));
        assert_eq!(uses.collect::<Vec<_>>(), [1_000_000; USES_MAX as usize]);
        memory.note_transfer(20_000_000, second);
        assert_eq!(memory.speed(), LinkSpeed::Fast);
    }

    #[test]
    fn a_delta_that_takes_longer_than_its_layer_pauses_deltas() {
        let memory = LinkMemory::default();
        let now = Duration::ZERO;
        let second = Duration::from_secs(1);
        memory.note_transfer(2_000_000, 2 * second);
        memory.note_wait(now, 4 * second, 5_000_000);
        assert!(memory.allows_deltas(now));
        memory.note_wait(now, 6 * second, 5_000_000);
        assert_eq!(memory.rate_for_delta(now, 5_000_000), None);
        assert_eq!(memory.rate_for_delta(PAUSED_FOR, 5_000_000), Some(1_000_000));
    }
}
