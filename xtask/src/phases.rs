//! The time that each phase of a task takes.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The finished phases of a task. Several can run at the same time.
pub(crate) struct Phases {
    began: Instant,
    finished: Mutex<Vec<Phase>>,
}

struct Phase {
    name: &'static str,
    /// Since the task began.
    start: Duration,
    length: Duration,
}

impl Phases {
    pub(crate) fn begin() -> Self {
        Self { began: Instant::now(), finished: Mutex::default() }
    }

    /// Runs a phase. One that fails is recorded too.
    pub(crate) fn run<T>(&self, name: &'static str, work: impl FnOnce() -> T) -> T {
        let start = self.began.elapsed();
        let outcome = work();
        let length = self.began.elapsed() - start;
        println!("--- {name}: {} s", length.as_secs());
        self.finished.lock().unwrap_or_else(PoisonError::into_inner).push(Phase { name, start, length });
        outcome
    }

    /// Prints all phases in the order of their start.
    pub(crate) fn print(&self) {
        let mut finished = self.finished.lock().unwrap_or_else(PoisonError::into_inner);
        finished.sort_by_key(|phase| phase.start);
        println!("\n   start   length  phase");
        for Phase { name, start, length } in finished.iter() {
            println!("{:6} s {:6} s  {name}", start.as_secs(), length.as_secs());
        }
        println!("{:15} s  in all", self.began.elapsed().as_secs());
    }
}
