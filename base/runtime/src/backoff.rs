//! Exponential back-off with jitter.

use std::time::Duration;

use crate::entropy::Entropy;

/// The delays between attempts: they double up to a maximum. Copy a constant to start a series.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    attempts: u32,
}

impl Backoff {
    /// A series that starts with `first`.
    #[must_use]
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, attempts: 0 }
    }

    /// The delay after so many earlier delays, without jitter.
    #[must_use]
    pub fn delay(&self, earlier: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(earlier)).min(self.max)
    }

    /// The next delay of the series. It is shortened at random by up to a quarter, so that nodes that failed together
    /// do not retry together.
    pub fn next_delay(&mut self, entropy: &dyn Entropy) -> Duration {
        let delay = self.delay_with_jitter(self.attempts, entropy);
        self.attempts = self.attempts.saturating_add(1);
        delay
    }

    pub(crate) fn delay_with_jitter(&self, earlier: u32, entropy: &dyn Entropy) -> Duration {
        let delay = self.delay(earlier);
        let mut random = [0];
        entropy.fill(&mut random);
        delay - delay / 1024 * u32::from(random[0])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entropy::real::RealEntropy;

    #[test]
    fn delays_double_up_to_the_maximum_and_jitter_only_shortens_them() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        assert_eq!([0, 1, 2, 3, u32::MAX].map(|earlier| backoff.delay(earlier).as_secs()), [1, 2, 4, 5, 5]);
        let delays: Vec<_> = (0..100).map(|_| backoff.next_delay(&RealEntropy)).collect();
        for (earlier, delay) in (0..).zip(&delays) {
            assert!((backoff.delay(earlier) * 3 / 4..=backoff.delay(earlier)).contains(delay), "{delay:?}");
        }
        assert!(delays[4..].iter().any(|delay| *delay != delays[3]));
    }
}
