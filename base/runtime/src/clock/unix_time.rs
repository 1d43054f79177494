//! A point in time by a wall clock.

use std::ops::Add;
use std::time::Duration;

/// A time since 1970 in whole milliseconds, by the clock of some machine. Clocks differ and are set, so a difference of
/// two such times may be negative, and each method says what it returns then.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnixTime(u64);

impl UnixTime {
    #[must_use]
    pub const fn from_ms(ms: u64) -> Self {
        Self(ms)
    }

    /// The form in records and messages.
    #[must_use]
    pub const fn as_ms(self) -> u64 {
        self.0
    }

    /// How much later than `other` it is; zero if it is earlier.
    #[must_use]
    pub fn lead_over(self, other: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(other.0))
    }

    /// How far apart two times are, whichever is later.
    #[must_use]
    pub fn distance(self, other: Self) -> Duration {
        Duration::from_millis(self.0.abs_diff(other.0))
    }

    /// The time that is `duration` earlier, but not before 1970.
    #[must_use]
    pub fn saturating_sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(whole_ms(duration)))
    }
}

/// Saturates, because another machine may send any number.
impl Add<Duration> for UnixTime {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(whole_ms(duration)))
    }
}

fn whole_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
