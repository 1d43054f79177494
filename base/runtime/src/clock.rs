//! Time: the trait [`Clock`], and time limits for futures.

pub mod real;
mod unix_time;

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, select};

pub use self::unix_time::UnixTime;

/// Gives access to time. Nothing else in the product reads a clock.
pub trait Clock: Send + Sync {
    /// Time since an arbitrary fixed point. Never goes backwards.
    fn monotonic(&self) -> Duration;

    /// Milliseconds since 1970-01-01 UTC. May jump when the machine's clock is set.
    fn unix_ms(&self) -> u64;

    /// The same time, for comparisons with the clocks of other machines.
    fn now(&self) -> UnixTime {
        UnixTime::from_ms(self.unix_ms())
    }

    /// Completes once at least `duration` has passed. Dropping the future cancels it.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;
}

/// The time limit expired before the work was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the operation timed out")]
pub struct Elapsed;

/// Limits the duration of `work`.
///
/// # Errors
/// [`Elapsed`] after `limit`; `work` is then dropped.
pub async fn timeout<F: Future>(clock: &dyn Clock, limit: Duration, work: F) -> Result<F::Output, Elapsed> {
    let limit = clock.sleep(limit);
    // `select` polls its first argument first, so finished work wins over an expired limit.
    match select(pin!(work), limit).await {
        Either::Left((output, _)) => Ok(output),
        Either::Right(((), _)) => Err(Elapsed),
    }
}
