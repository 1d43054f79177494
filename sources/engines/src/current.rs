//! Keeps the driver for the engine at a socket. Checks after a pause and after failures whether it is still the same
//! engine.

use std::sync::Arc;
use std::time::Duration;

use dockless_fetch::SourceError;
use dockless_runtime::SingleFlight;
use futures_util::FutureExt as _;
use parking_lot::Mutex;

use super::driver::Driver;
use super::kind::{self, Known, PreviousEngine};
use super::resources::Resources;

/// After this long without requests, the engine may have been replaced by another one. No engine restarts faster.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// How long an engine's directory counts as unreadable before it is tried again.
const BLIND_TIME_MAX: Duration = Duration::from_secs(60);

type Found = Result<Arc<dyn Driver>, SourceError>;

/// The driver in use.
pub(super) struct Current {
    resources: Arc<Resources>,
    /// The detection in progress.
    finding: SingleFlight<(), Found>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    held: Option<CurrentDriver>,
    /// The last failure, and until when it is returned without a new attempt.
    failed: Option<(SourceError, Duration)>,
    /// The last note that was logged for the operator.
    told: Option<String>,
}

/// A detected driver. Times are those of the runtime's clock.
#[derive(Clone)]
struct CurrentDriver {
    known: Known,
    found_at: Duration,
    asked_at: Duration,
    /// Something suggests that the engine was replaced.
    doubted: bool,
}

impl CurrentDriver {
    fn holds(&self, now: Duration) -> bool {
        !self.doubted && now < self.asked_at + SILENCE_MAX && self.sees(now)
    }

    /// Whether the driver reads everything it could. Permissions may have changed since it was created.
    fn sees(&self, now: Duration) -> bool {
        self.known.driver.traits().note.is_none() || now < self.found_at + BLIND_TIME_MAX
    }
}

impl Current {
    pub(super) fn new(resources: Arc<Resources>) -> Self {
        Self { resources, finding: SingleFlight::default(), state: Mutex::default() }
    }

    /// Returns the driver, after detecting the engine if necessary. Concurrent callers share one detection. A failure
    /// is returned for as long as the detection took: a hanging engine does not delay each caller in turn, while one
    /// that refuses at once is asked again at once.
    pub(super) async fn driver(self: &Arc<Self>) -> Found {
        let finding = {
            let (mut state, now) = (self.state.lock(), self.now());
            if let Some(held) = state.held.as_mut().filter(|held| held.holds(now)) {
                held.asked_at = now;
                return Ok(held.known.driver.clone());
            }
            match state.failed.take() {
                Some((error, until)) if now < until => {
                    state.failed = Some((error.clone(), until));
                    return Err(error);
                }
                _ => {
                    let current = self.clone();
                    self.finding.join((), || async move { current.find().await }.boxed())
                }
            }
        };
        finding.await
    }

    /// Like [`Current::driver`], but does not check whether the engine is still the same. That would cost podman more
    /// than a regular list of its containers.
    pub(super) async fn last_driver(self: &Arc<Self>) -> Found {
        let held = self.state.lock().held.clone();
        match held {
            Some(held) if !held.doubted => Ok(held.known.driver),
            _ => self.driver().await,
        }
    }

    /// The time of the runtime's clock.
    pub(super) fn now(&self) -> Duration {
        self.resources.runtime.clock.monotonic()
    }

    /// Reports that the engine did not answer a call of `driver`.
    pub(super) fn lost(&self, driver: &Arc<dyn Driver>) {
        self.state.lock().held.take_if(|held| Arc::ptr_eq(&held.known.driver, driver));
    }

    /// Reports that `driver` may no longer match the engine. That is checked before the next call.
    pub(super) fn doubt(&self, driver: &Arc<dyn Driver>) {
        let mut state = self.state.lock();
        if let Some(held) = state.held.as_mut().filter(|held| Arc::ptr_eq(&held.known.driver, driver)) {
            held.doubted = true;
        }
    }

    async fn find(&self) -> Found {
        let begun = self.now();
        let before = self.state.lock().held.clone().filter(|held| held.sees(begun));
        let known =
            |held: &CurrentDriver| PreviousEngine { known: held.known.clone(), doubted: held.doubted };
        let found = kind::find(self.resources.clone(), before.as_ref().map(known)).await;
        let (mut state, now) = (self.state.lock(), self.now());
        match found {
            Ok(known) => {
                let same = before.filter(|held| Arc::ptr_eq(&held.known.driver, &known.driver));
                let driver = known.driver.clone();
                let found_at = same.map_or(now, |held| held.found_at);
                state.held = Some(CurrentDriver { known, found_at, asked_at: now, doubted: false });
                self.tell(&mut state, &driver);
                Ok(driver)
            }
            Err(error) => {
                state.held = None;
                state.failed = Some((error.clone(), now + (now - begun)));
                Err(error)
            }
        }
    }

    /// Logs the driver's note for the operator, once.
    fn tell(&self, state: &mut State, driver: &Arc<dyn Driver>) {
        let note = &driver.traits().note;
        if state.told != *note {
            state.told.clone_from(note);
            if let Some(note) = note {
                tracing::info!(engine = %self.resources.address, "{note}");
            }
        }
    }
}
