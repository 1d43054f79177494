//! Blocking work that runs beside other blocking work.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::runtime::{Runtime, TaskLost};

/// Work on another blocking thread, whose result a blocking thread collects.
///
/// If no thread has begun the work by then, the collecting thread does it. So waiting cannot deadlock when all blocking
/// threads are busy, or in a simulation, which has only one.
pub struct SideJob<T> {
    name: &'static str,
    /// Locked while the work runs.
    state: Arc<Mutex<State<T>>>,
}

struct State<T> {
    work: Option<Box<dyn FnOnce() -> T + Send>>,
    result: Option<T>,
}

impl<T> State<T> {
    fn run(&mut self) {
        if let Some(work) = self.work.take() {
            self.result = Some(work());
        }
    }
}

impl<T: Send + 'static> SideJob<T> {
    /// Starts `work`. It runs even if the job is dropped.
    pub fn start(runtime: &Runtime, name: &'static str, work: impl FnOnce() -> T + Send + 'static) -> Self {
        let state = Arc::new(Mutex::new(State { work: Some(Box::new(work)), result: None }));
        let shared = state.clone();
        runtime.spawn.spawn_blocking(name, Box::new(move || shared.lock().run()));
        Self { name, state }
    }

    /// Whether the work has ended. Never blocks.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.state.try_lock().is_some_and(|state| state.work.is_none())
    }

    /// Waits for the result. Blocks.
    ///
    /// # Errors
    /// [`TaskLost`] if the work has panicked on the other thread.
    pub fn join(self) -> Result<T, TaskLost> {
        let mut state = self.state.lock();
        state.run();
        state.result.take().ok_or(TaskLost { name: self.name })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use super::*;
    use crate::simulation::Simulation;

    #[test]
    fn the_work_runs_once_whichever_thread_comes_first() {
        for joins_at_once in [true, false] {
            let simulation = Simulation::new(1);
            let runtime = simulation.runtime();
            let runs = Arc::new(AtomicUsize::new(0));
            simulation.block_on(async {
                let counted = runs.clone();
                let job = SideJob::start(&runtime, "count", move || counted.fetch_add(1, Ordering::Relaxed));
                if !joins_at_once {
                    runtime.clock.sleep(Duration::from_secs(1)).await;
                    assert!(job.has_ended());
                }
                assert_eq!(job.join(), Ok(0));
                runtime.clock.sleep(Duration::from_secs(1)).await;
            });
            assert_eq!(runs.load(Ordering::Relaxed), 1);
        }
    }
}
