//! Periodic background work: when its rounds run, and what happens when one fails.
//!
//! A round runs at the start, after each period, and after a wake-up. A failed round is repeated after a back-off, and
//! is a problem of the node until a round succeeds or the worker ends.
//!
//! ```ignore
//! Worker::every(&runtime, "deleting expired uploads", HOUR)
//!     .until(shutdown)
//!     .spawn(&uploads, |uploads| async move { uploads.sweep().await });
//! ```
//!
//! Work that keeps state between its rounds, or borrows, writes the loop itself:
//!
//! ```ignore
//! while worker.next_round().await {
//!     worker.record(&sweep(&mut cursor).await);
//! }
//! ```

use std::fmt::Display;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::sync::{Notify, watch};

use crate::backoff::Backoff;
use crate::problems::{ProblemKind, Reporter};
use crate::runtime::Runtime;
use crate::shutdown::Shutdown;

/// The default back-off, as far as the period is longer. It costs little if a fault lasts.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(3_600));

/// The problem of a worker that has no kind of its own.
const FAILING: ProblemKind = ProblemKind::warning(
    "worker",
    "background work keeps failing",
    "the node keeps trying",
    "remove the cause that the message names",
);

/// The schedule and the problem of one piece of background work.
#[must_use]
pub struct Worker {
    runtime: Runtime,
    name: &'static str,
    /// `None` if only wake-ups start rounds.
    period: Option<Duration>,
    /// The time until the next round, unless a wake-up comes first.
    pause: Option<Duration>,
    wake_ups: Option<parking_lot::Mutex<BoxStream<'static, ()>>>,
    delay_after_wake_up: Duration,
    backoff: Option<Backoff>,
    /// The number of failed rounds since the last success.
    failures: u32,
    shutdown: Option<Shutdown>,
    kind: Option<&'static ProblemKind>,
    reporter: Reporter,
}

impl Worker {
    /// Runs a round at once, and then `period` after the end of each. `name` says what it does, in the words of the
    /// manual: "deleting expired uploads".
    pub fn every(runtime: &Runtime, name: &'static str, period: Duration) -> Self {
        Self { period: Some(period), pause: Some(Duration::ZERO), ..Self::on_demand(runtime, name) }
    }

    /// Runs rounds only after wake-ups and failures.
    pub fn on_demand(runtime: &Runtime, name: &'static str) -> Self {
        Self {
            runtime: runtime.clone(),
            name,
            period: None,
            pause: None,
            wake_ups: None,
            delay_after_wake_up: Duration::ZERO,
            backoff: None,
            failures: 0,
            shutdown: None,
            kind: None,
            reporter: runtime.reporter(),
        }
    }

    /// Runs the first round after `delay`.
    pub fn first_after(self, delay: Duration) -> Self {
        Self { pause: Some(delay), ..self }
    }

    /// Starts a round early when `notify` is notified, also during a back-off.
    pub fn woken_by(self, notify: Arc<Notify>) -> Self {
        let wake_ups = stream::unfold(notify, async |notify| {
            notify.notified().await;
            Some(((), notify))
        });
        Self { wake_ups: Some(wake_ups.boxed().into()), ..self }
    }

    /// Starts a round early when the value changes. The worker ends when the sender is dropped.
    pub fn woken_by_changes<T: Send + Sync + 'static>(self, changes: watch::Receiver<T>) -> Self {
        let wake_ups = stream::unfold(changes, |mut changes| async move {
            changes.changed().await.ok()?;
            Some(((), changes))
        });
        Self { wake_ups: Some(wake_ups.boxed().into()), ..self }
    }

    /// Waits for `delay` after a wake-up, so that a burst of them causes few rounds.
    pub fn debounced(self, delay: Duration) -> Self {
        Self { delay_after_wake_up: delay, ..self }
    }

    /// Replaces the default back-off. Its delays may be longer than the period.
    pub fn retrying(self, backoff: Backoff) -> Self {
        Self { backoff: Some(backoff), ..self }
    }

    /// Ends at the shutdown. A round that has begun is finished.
    pub fn until(self, shutdown: Shutdown) -> Self {
        Self { shutdown: Some(shutdown), ..self }
    }

    /// Lists each failure as a problem of this kind. Without one, a general problem is listed once a retry has failed.
    pub fn reporting(self, kind: &'static ProblemKind) -> Self {
        Self { kind: Some(kind), ..self }
    }

    /// Runs the rounds in a task, which ends when `owner` is dropped. The task holds `owner` only during a round.
    pub fn spawn<T, R, E>(mut self, owner: &Arc<T>, mut round: impl FnMut(Arc<T>) -> R + Send + 'static)
    where
        T: Send + Sync + ?Sized + 'static,
        R: Future<Output = Result<(), E>> + Send,
        E: Display,
    {
        let owner = Arc::downgrade(owner);
        self.runtime.clone().spawn(self.name, async move {
            while self.next_round().await {
                let Some(owner) = owner.upgrade() else { return };
                let result = round(owner).await;
                self.record(&result);
            }
        });
    }

    /// Waits until a round is due. Returns false when the worker must end.
    pub async fn next_round(&mut self) -> bool {
        self.wait(Box::pin(pending())).await
    }

    /// Like [`Worker::next_round`], with a further wake-up that the caller can only lend.
    pub async fn next_round_or(&mut self, wake_up: impl Future + Send) -> bool {
        self.wait(Box::pin(async move { drop(wake_up.await) })).await
    }

    /// Notes how a round has ended, which decides about the next pause and the problem.
    pub fn record<T>(&mut self, result: &Result<T, impl Display>) {
        match result {
            Ok(_) => {
                self.failures = 0;
                self.reporter.set(None);
            }
            Err(error) => self.record_failure(error),
        }
    }

    /// Changes the period, beginning with the next pause unless that is a back-off.
    pub fn set_period(&mut self, period: Duration) {
        self.period = Some(period);
        if self.failures == 0 {
            self.pause = Some(period);
        }
    }

    fn record_failure(&mut self, error: &dyn Display) {
        let delay = self.backoff.unwrap_or(BACKOFF).delay_with_jitter(self.failures, &*self.runtime.entropy);
        self.pause = match (self.backoff, self.period) {
            (None, Some(period)) => Some(delay.min(period)),
            _ => Some(delay),
        };
        self.failures = self.failures.saturating_add(1);
        match self.kind {
            Some(kind) => self.reporter.set(Some(kind.with(error))),
            None if self.failures == 1 => tracing::debug!(%error, "{} failed; retrying", self.name),
            None => self.reporter.set(Some(FAILING.with(format_args!("{}: {error}", self.name)))),
        }
    }

    fn wait<'a>(&'a mut self, lent_wake_up: BoxFuture<'a, ()>) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let pause = std::mem::replace(&mut self.pause, self.period);
            let Self { runtime, wake_ups, delay_after_wake_up, shutdown, .. } = self;
            let stopped = async {
                match shutdown {
                    Some(shutdown) => shutdown.requested().await,
                    None => pending().await,
                }
            };
            let paused = async {
                match pause {
                    Some(Duration::ZERO) => {}
                    Some(pause) => runtime.clock.sleep(pause).await,
                    None => pending().await,
                }
            };
            let woken = async {
                match wake_ups {
                    Some(wake_ups) => wake_ups.get_mut().next().await.is_some(),
                    None => pending().await,
                }
            };
            let due = async {
                let goes_on = tokio::select! {
                    biased;
                    () = paused => return true,
                    goes_on = woken => goes_on,
                    () = lent_wake_up => true,
                };
                if goes_on && !delay_after_wake_up.is_zero() {
                    runtime.clock.sleep(*delay_after_wake_up).await;
                }
                goes_on
            };
            tokio::select! {
                biased;
                () = stopped => false,
                goes_on = due => goes_on,
            }
        })
    }
}

#[cfg(test)]
mod tests;
