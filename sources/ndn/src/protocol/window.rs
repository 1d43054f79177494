//! The congestion window (CUBIC, RFC 9438) and the estimate of the round-trip time (RFC 6298).

use std::time::Duration;

/// CUBIC's scaling constant, in segments per cubic second.
const SCALE: f64 = 0.4;
/// What a loss leaves of the window.
const DECREASE: f64 = 0.7;
/// The smallest window after a loss.
const WINDOW_MIN: f64 = 2.0;
/// The window at the start, as in TCP (RFC 6928).
const WINDOW_START: f64 = 10.0;

/// The timeout before the first answer.
const TIMEOUT_START: Duration = Duration::from_secs(1);
/// The shortest timeout. Earlier losses are found by later answers.
const TIMEOUT_MIN: Duration = Duration::from_millis(200);
/// The longest timeout after repeated losses.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// How many Interests may be unanswered.
#[derive(Debug)]
pub(super) struct Window {
    size: f64,
    max: f64,
    /// Below this size the window grows by one with each answer.
    threshold: f64,
    /// The size before the last decrease.
    before: f64,
    decreased: Option<Duration>,
}

impl Window {
    pub(super) fn new(max: usize) -> Self {
        let max = f64::from(u32::try_from(max).unwrap_or(u32::MAX)).max(1.0);
        Self { size: WINDOW_START.min(max), max, threshold: f64::INFINITY, before: 0.0, decreased: None }
    }

    pub(super) fn allows(&self, unanswered: usize) -> bool {
        f64::from(u32::try_from(unanswered).unwrap_or(u32::MAX)) + 1.0 <= self.size
    }

    /// Grows after an answer.
    pub(super) fn increase(&mut self, now: Duration, round_trip: Duration) {
        if self.size < self.threshold {
            self.size += 1.0;
        } else if let Some(decreased) = self.decreased {
            let time = now.saturating_sub(decreased).as_secs_f64();
            let turn = (self.before * (1.0 - DECREASE) / SCALE).cbrt();
            let cubic = SCALE * (time - turn).powi(3) + self.before;
            let slope = 3.0 * (1.0 - DECREASE) / (1.0 + DECREASE);
            let like_reno = self.before * DECREASE + slope * time / round_trip.as_secs_f64().max(1e-6);
            self.size += ((cubic.max(like_reno) - self.size) / self.size).clamp(0.0, 1.0);
        }
        self.size = self.size.min(self.max);
    }

    /// Shrinks after a loss or a congestion mark, at most once per round trip.
    pub(super) fn decrease(&mut self, now: Duration, round_trip: Duration) {
        if self.decreased.is_some_and(|last| now.saturating_sub(last) < round_trip) {
            return;
        }
        // Fast convergence: leaves room for others when the window had not recovered yet.
        let recovered = self.size >= self.before;
        self.before = if recovered { self.size } else { self.size * (1.0 + DECREASE) / 2.0 };
        self.size = (self.size * DECREASE).max(WINDOW_MIN.min(self.max));
        self.threshold = self.size;
        self.decreased = Some(now);
    }
}

/// The estimated round-trip time.
#[derive(Debug)]
pub(super) struct RoundTrip {
    smoothed: Option<Duration>,
    variation: Duration,
    timeout: Duration,
}

impl RoundTrip {
    pub(super) fn new() -> Self {
        Self { smoothed: None, variation: Duration::ZERO, timeout: TIMEOUT_START }
    }

    /// The smoothed round-trip time.
    pub(super) fn smoothed(&self) -> Duration {
        self.smoothed.unwrap_or(TIMEOUT_START)
    }

    /// When an unanswered Interest counts as lost.
    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// How much longer than others an answer may take before it counts as lost although later ones arrived.
    pub(super) fn patience(&self) -> Duration {
        self.smoothed() + (self.smoothed() / 4).max(self.variation)
    }

    /// Learns from an answer to an Interest that was sent once. `unanswered` Interests share the estimate.
    pub(super) fn measured(&mut self, sample: Duration, unanswered: usize) {
        let share = u32::try_from(unanswered.max(1)).unwrap_or(u32::MAX);
        match self.smoothed {
            None => {
                self.smoothed = Some(sample);
                self.variation = sample / 2;
            }
            Some(smoothed) => {
                let weight = |part: u32| part.saturating_mul(share);
                let blend = |old: Duration, new: Duration, weight: u32| {
                    if new > old { old + (new - old) / weight } else { old - (old - new) / weight }
                };
                self.variation = blend(self.variation, smoothed.abs_diff(sample), weight(4));
                self.smoothed = Some(blend(smoothed, sample, weight(8)));
            }
        }
        self.timeout = (self.smoothed() + self.variation * 4).clamp(TIMEOUT_MIN, TIMEOUT_MAX);
    }

    /// Waits longer after a timeout.
    pub(super) fn back_off(&mut self) {
        self.timeout = (self.timeout * 2).min(TIMEOUT_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_grows_and_shrinks_once_per_round_trip() {
        let (mut window, trip) = (Window::new(100), Duration::from_millis(50));
        assert!(window.allows(9) && !window.allows(10));
        (0..200).for_each(|_| window.increase(Duration::ZERO, trip));
        assert!(window.allows(99) && !window.allows(100));
        window.decrease(trip, trip);
        window.decrease(trip, trip);
        assert!(window.allows(68) && !window.allows(70), "{window:?}");
        let mut now = trip;
        for _ in 0..20_000 {
            now += trip / 70;
            window.increase(now, trip);
        }
        assert!(window.allows(98), "{window:?}");
    }

    #[test]
    fn the_timeout_follows_the_measurements() {
        let mut trip = RoundTrip::new();
        assert_eq!(trip.timeout(), TIMEOUT_START);
        (0..100).for_each(|_| trip.measured(Duration::from_millis(300), 1));
        assert!(trip.timeout() < Duration::from_millis(310), "{trip:?}");
        trip.back_off();
        assert!(trip.timeout() > Duration::from_millis(599));
        (0..200).for_each(|_| trip.measured(Duration::from_micros(100), 1));
        assert_eq!(trip.timeout(), TIMEOUT_MIN);
    }
}
