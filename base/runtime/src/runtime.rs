//! The traits of the machine, the disk budget, the jobs and the problems in one handle.

use std::future::Future;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::budget::DiskBudget;
use crate::clock::{Clock, real::RealClock};
use crate::disk::{Disk, DiskWatch, RealDisk};
use crate::entropy::{Entropy, real::RealEntropy};
use crate::job::RunningJobs;
use crate::network::{Network, RealNetwork};
use crate::problems::Problems;
use crate::spawn::Spawn;
use crate::spawn::real::{IS_OWN_THREAD, RealSpawn};

/// Access to the machine for all parts of the node.
#[derive(Clone)]
pub struct Runtime {
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Random bytes.
    pub entropy: Arc<dyn Entropy>,
    /// Tasks.
    pub spawn: Arc<dyn Spawn>,
    /// Files.
    pub disk: Arc<dyn Disk>,
    /// Connections to other members of a cluster.
    pub network: Arc<dyn Network>,
    /// The free space of the data directory.
    pub budget: Arc<DiskBudget>,
    /// Whether the disk takes writes.
    pub disk_watch: Arc<DiskWatch>,
    /// The long work that is running.
    pub jobs: Arc<RunningJobs>,
    /// What is wrong now.
    pub problems: Arc<Problems>,
}

impl std::fmt::Debug for Runtime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Runtime").finish_non_exhaustive()
    }
}

/// The task panicked, or was dropped because the node is stopping. It may have done a part of its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the task {name} ended without a result")]
pub struct TaskLost {
    /// The name of the task.
    pub name: &'static str,
}

impl Runtime {
    /// The real machine. Tasks run on the current tokio runtime.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    #[must_use]
    pub fn real() -> Self {
        Self::on(Handle::current())
    }

    /// The real machine. Tasks run on the tokio runtime of `handle`.
    #[must_use]
    pub fn on(handle: Handle) -> Self {
        Self {
            clock: Arc::new(RealClock::new()),
            entropy: Arc::new(RealEntropy),
            spawn: Arc::new(RealSpawn::new(handle)),
            disk: Arc::new(RealDisk),
            network: Arc::new(RealNetwork),
            budget: Arc::default(),
            disk_watch: Arc::default(),
            jobs: Arc::default(),
            problems: Arc::default(),
        }
    }

    /// Runs `work` on a thread that may block, and waits for the result. The work is finished even if the caller is
    /// cancelled.
    ///
    /// # Errors
    /// [`TaskLost`] if there is no result.
    pub async fn blocking<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, TaskLost> {
        let pending = self.disk_watch.begin_work();
        let (work, result) = with_result(move || {
            let _pending = pending;
            work()
        });
        self.spawn.spawn_blocking(name, work);
        result.await.map_err(|_| TaskLost { name })
    }

    /// Like [`Runtime::blocking`], for a computation that nobody waits for urgently.
    ///
    /// # Errors
    /// [`TaskLost`] if there is no result.
    pub async fn at_low_priority<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, TaskLost> {
        let (work, result) = with_result(work);
        self.spawn.spawn_at_low_priority(name, work);
        result.await.map_err(|_| TaskLost { name })
    }

    /// Like [`Runtime::blocking`], for work that lasts, such as the loop of a server.
    ///
    /// # Errors
    /// [`TaskLost`] if there is no result.
    pub async fn on_own_thread<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, TaskLost> {
        let (work, result) = with_result(work);
        self.spawn.spawn_thread(name, work);
        result.await.map_err(|_| TaskLost { name })
    }

    /// Like [`Runtime::blocking`], but a thread of [`Runtime::on_own_thread`] does the work itself. That saves two
    /// wake-ups, and delays the other futures of that thread.
    ///
    /// # Errors
    /// [`TaskLost`] if there is no result.
    pub async fn blocking_in_place<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, TaskLost> {
        if IS_OWN_THREAD.get() { Ok(work()) } else { self.blocking(name, work).await }
    }

    /// Starts a background task.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn.spawn(name, Box::pin(task));
    }
}

/// `work` as a task, and where its result arrives.
fn with_result<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> (Box<dyn FnOnce() + Send>, oneshot::Receiver<T>) {
    let (done, result) = oneshot::channel();
    // The caller may be gone.
    (Box::new(move || drop(done.send(work()))), result)
}
