//! Waiting for a state. Tests have no loops of their own for this.

use std::time::Duration;

use dockless_runtime::Clock as _;
use dockless_runtime::clock::real::RealClock;

/// What a loaded machine may need for what takes a few seconds on an idle one.
const LIMIT: Duration = Duration::from_secs(120);
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// Repeats `attempt` until it succeeds.
///
/// # Panics
/// With the last error, after two minutes.
pub async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Result<T, String>) -> T {
    let mut attempts = Attempts::begin();
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => let_pass(attempts.pause_after(&error)).await,
        }
    }
}

/// Waits until `holds` is true.
///
/// # Panics
/// With `what`, after two minutes.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    eventually(async || holds().await.then_some(()).ok_or_else(|| what.to_owned())).await;
}

/// Lets time pass where the time is the situation: a member that stays silent so long, a period of the product that
/// expires, or a while in which something must not happen.
pub async fn let_pass(time: Duration) {
    RealClock::new().sleep(time).await;
}

/// The same for tests without an async runtime.
pub mod blocking {
    use super::{Attempts, Duration};

    /// As [`super::eventually`].
    #[track_caller]
    pub fn eventually<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
        let mut attempts = Attempts::begin();
        loop {
            match attempt() {
                Ok(value) => return value,
                Err(error) => let_pass(attempts.pause_after(&error)),
            }
        }
    }

    /// As [`super::until`].
    #[track_caller]
    pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
        eventually(|| holds().then_some(()).ok_or_else(|| what.to_owned()));
    }

    /// As [`super::let_pass`].
    #[expect(clippy::disallowed_methods, reason = "the test has no clock of a runtime")]
    pub fn let_pass(time: Duration) {
        std::thread::sleep(time);
    }
}

/// The pace and the time limit of one wait.
struct Attempts {
    clock: RealClock,
    /// When the current attempt began.
    began: Duration,
}

impl Attempts {
    fn begin() -> Self {
        Self { clock: RealClock::new(), began: Duration::ZERO }
    }

    #[track_caller]
    fn pause_after(&mut self, error: &str) -> Duration {
        let waited = self.clock.monotonic();
        assert!(waited < LIMIT, "waited {} s in vain: {error}", waited.as_secs());
        let pause = pause(waited, waited.saturating_sub(self.began));
        self.began = waited + pause;
        pause
    }
}

/// Short waits end promptly, and expensive attempts leave the processor to the nodes that they wait for.
fn pause(waited: Duration, attempt: Duration) -> Duration {
    (waited / 10).max(attempt * 3).clamp(PAUSE_MIN, PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_with_the_wait_and_the_cost_of_an_attempt() {
        let pause = |waited, attempt| pause(Duration::from_millis(waited), Duration::from_millis(attempt));
        let pauses = [pause(1, 1), pause(1_000, 1), pause(50, 50), pause(60_000, 5_000)];
        assert_eq!(pauses.map(|pause| pause.as_millis()), [10, 100, 150, 250]);
    }

    #[tokio::test]
    async fn the_first_success_ends_the_wait() {
        let mut results = [Err("no".to_owned()), Err("not yet".to_owned()), Ok(1), Ok(2)].into_iter();
        assert_eq!(eventually(async || results.next().unwrap()).await, 1);
    }
}
