//! Provides tasks and timers to openraft. They normally come from tokio. In a simulation, they come from the runtime of
//! the simulated process, which `ambient::current` returns. Each call looks up that runtime, because openraft has no
//! way to accept a runtime instance.

#![expect(clippy::disallowed_methods, reason = "outside a simulation, openraft uses tokio directly")]

use std::future::Future;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};
use std::time::Duration;

use dockless_runtime::simulation::ambient;
use dockless_runtime::{BoxFuture, Elapsed};
use futures_util::{FutureExt as _, TryFutureExt as _};
use openraft::impls::TokioRuntime;
use openraft::{AsyncRuntime, Instant as _};
use tokio::sync::oneshot;

/// The instant that corresponds to time 0 on the monotonic clock of a simulation.
static SIMULATED_ORIGIN: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);

#[derive(Debug)]
pub(crate) struct RaftRuntime(TokioRuntime);

#[derive(Debug, thiserror::Error)]
#[error("a task of the raft ended without a result")]
pub(crate) struct JoinError {
    is_panic: bool,
}

impl AsyncRuntime for RaftRuntime {
    type JoinError = JoinError;
    type JoinHandle<T: openraft::OptionalSend + 'static> = BoxFuture<'static, Result<T, JoinError>>;
    type Sleep = BoxFuture<'static, ()>;
    type Instant = Instant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + openraft::OptionalSend> = Timeout<T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: openraft::OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(task: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + openraft::OptionalSend + 'static,
        T::Output: openraft::OptionalSend + 'static,
    {
        let task = task.boxed();
        let Some(runtime) = ambient::current() else {
            return tokio::spawn(task).map_err(|error| JoinError { is_panic: error.is_panic() }).boxed();
        };
        let (done, result) = oneshot::channel();
        // Ignore a failed send: the caller may have dropped the handle.
        runtime.spawn("raft", task.map(|output| drop(done.send(output))));
        result.map_err(|_| JoinError { is_panic: false }).boxed()
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        match ambient::current() {
            Some(runtime) => runtime.clock.sleep(duration),
            None => Box::pin(tokio::time::sleep(duration)),
        }
    }

    fn sleep_until(deadline: Instant) -> Self::Sleep {
        Self::sleep(deadline - Instant::now())
    }

    fn timeout<R, F: Future<Output = R> + openraft::OptionalSend>(duration: Duration, work: F) -> Timeout<F> {
        Timeout { work: Box::pin(work), limit: Self::sleep(duration) }
    }

    fn timeout_at<R, F: Future<Output = R> + openraft::OptionalSend>(
        deadline: Instant,
        work: F,
    ) -> Timeout<F> {
        Self::timeout(deadline - Instant::now(), work)
    }

    fn is_panic(error: &JoinError) -> bool {
        error.is_panic
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

pub(crate) struct Timeout<F> {
    work: Pin<Box<F>>,
    limit: BoxFuture<'static, ()>,
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.work.poll_unpin(context) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => self.limit.poll_unpin(context).map(|()| Err(Elapsed)),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Instant(std::time::Instant);

impl openraft::Instant for Instant {
    fn now() -> Self {
        let simulated = ambient::current().map(|runtime| *SIMULATED_ORIGIN + runtime.clock.monotonic());
        Self(simulated.unwrap_or_else(std::time::Instant::now))
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    fn sub(mut self, duration: Duration) -> Self {
        self -= duration;
        self
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, duration: Duration) {
        self.0 -= duration;
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}
