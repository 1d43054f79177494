//! The long work that is running on the node.

use std::time::Duration;

use dockless_rest::node::{Jobs, RunningJob};
use dockless_runtime::{JobProgress, Runtime};

/// `GET jobs`
#[must_use]
pub fn list(runtime: &Runtime) -> Jobs {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let row = |JobProgress { name, step, done, total, elapsed, idle }| RunningJob {
        name: name.to_owned(),
        step: step.to_owned(),
        done,
        total,
        elapsed_ms: millis(elapsed),
        idle_ms: millis(idle),
    };
    Jobs { jobs: runtime.jobs.list().into_iter().map(row).collect() }
}
