//! Tasks on tokio.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;

use crate::spawn::Spawn;

thread_local! {
    /// Whether [`Spawn::spawn_thread`] has started this thread, so that blocking it delays no task.
    pub(crate) static IS_OWN_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Runs tasks on a tokio runtime. After its shutdown, new tasks are dropped.
#[derive(Clone, Debug)]
pub struct RealSpawn {
    handle: Handle,
}

impl RealSpawn {
    /// Runs tasks on the runtime of `handle`.
    #[must_use]
    pub fn new(handle: Handle) -> Self {
        Self { handle }
    }
}

impl Spawn for RealSpawn {
    #[expect(clippy::disallowed_methods, reason = "the one place that starts tasks")]
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        self.handle.spawn(async move {
            if AssertUnwindSafe(task).catch_unwind().await.is_err() {
                tracing::error!(task = name, "a task panicked");
            }
        });
    }

    #[expect(clippy::disallowed_methods, reason = "the one place that starts blocking work")]
    fn spawn_blocking(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) {
        self.handle.spawn_blocking(move || run(name, work));
    }

    /// On a thread of its own, because an unprivileged thread cannot get its priority back. Only Linux has a nice value
    /// for each thread.
    #[cfg(target_os = "linux")]
    fn spawn_at_low_priority(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) {
        /// A tenth of the share of other threads. With less, a busy machine would hardly ever finish the work.
        const NICE: i32 = 10;
        start_thread("background", move || {
            // If that is not allowed, the work runs at the usual priority.
            let _ = rustix::process::nice(NICE);
            run(name, work);
        });
    }

    fn spawn_thread(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) {
        let handle = self.handle.clone();
        start_thread(name, move || {
            // Futures that the thread polls use the timers and sockets of the runtime.
            let _entered = handle.enter();
            IS_OWN_THREAD.set(true);
            run(name, work);
        });
    }
}

#[expect(clippy::disallowed_methods, reason = "the one place that starts threads")]
fn start_thread(name: &'static str, work: impl FnOnce() + Send + 'static) {
    if let Err(error) = std::thread::Builder::new().name(name.to_owned()).spawn(work) {
        tracing::warn!(thread = name, %error, "starting a thread failed; its work is not done");
    }
}

fn run(name: &'static str, work: Box<dyn FnOnce() + Send>) {
    if catch_unwind(AssertUnwindSafe(work)).is_err() {
        tracing::error!(task = name, "a blocking task panicked");
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use futures_util::FutureExt as _;
    use rustix::process::getpriority_process;

    use crate::Runtime;

    #[tokio::test]
    async fn work_at_low_priority_leaves_other_threads_as_they_are() {
        let (runtime, nice) = (Runtime::real(), || getpriority_process(None).unwrap());
        let usual = nice();
        assert_eq!(runtime.at_low_priority("nice", nice).await, Ok((usual + 10).min(19)));
        assert_eq!((nice(), runtime.blocking("nice", nice).await), (usual, Ok(usual)));
    }

    #[tokio::test]
    async fn work_stays_in_place_only_on_a_thread_of_its_own() {
        let (runtime, thread) = (Runtime::real(), || std::thread::current().id());
        assert_ne!(runtime.blocking_in_place("work", thread).await, Ok(thread()));
        let inner = runtime.clone();
        let compare = move || inner.blocking_in_place("work", thread).now_or_never() == Some(Ok(thread()));
        assert_eq!(runtime.on_own_thread("own", compare).await, Ok(true));
    }
}
