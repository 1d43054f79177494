//! Processes on the one executor: sets of tasks that can be paused or killed together.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use dockless_runtime::simulation::{Random, ambient};
use dockless_runtime::{BoxFuture, Clock, Runtime, Spawn};
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use tokio::sync::watch;

/// The longest time for work on a disk, so that it can lose a race against the network.
const BLOCKING_MICROS_MAX: usize = 1_500;

thread_local! {
    /// The executor wants tasks that are `Send`, so it gets only their numbers. Killed processes are `None`.
    static PROCESSES: RefCell<Vec<Option<State>>> = const { RefCell::new(Vec::new()) };
    static TRACE: Cell<u64> = const { Cell::new(0) };
}

struct State {
    runtime: Rc<Runtime>,
    tasks: BTreeMap<u64, LocalBoxFuture<'static, ()>>,
    last_task: u64,
    random: Random,
    /// The tasks that wait for the end of a pause.
    paused: Option<Vec<Waker>>,
    is_disk_hung: watch::Sender<bool>,
}

/// A hash of which task has run when.
pub(crate) fn trace() -> u64 {
    TRACE.get()
}

/// Drops the tasks of all processes. At the end of the thread, their destructors would miss other thread-local values.
pub(crate) fn kill_all() {
    for number in 0..PROCESSES.with_borrow(Vec::len) {
        kill(number);
    }
}

fn kill(number: usize) {
    if let Some(State { runtime, tasks, .. }) = PROCESSES.with_borrow_mut(|all| all[number].take()) {
        ambient::enter(&runtime, || drop(tasks));
    }
}

/// A running process.
#[derive(Clone)]
pub(crate) struct Process {
    number: usize,
    executor: Arc<dyn Spawn>,
    /// Names its machine in the log.
    span: tracing::Span,
}

impl Process {
    /// Returns the runtime of a new process on `machine`.
    pub(crate) fn start(machine: Runtime, name: IpAddr, seed: u64) -> (Self, Runtime) {
        PROCESSES.with_borrow_mut(|processes| {
            let span = tracing::error_span!(parent: None, "node", %name);
            let process = Self { number: processes.len(), executor: machine.spawn.clone(), span };
            let runtime = Runtime { spawn: Arc::new(process.clone()), ..machine };
            let (tasks, random) = (BTreeMap::new(), Random::new(seed));
            processes.push(Some(State {
                runtime: Rc::new(runtime.clone()),
                tasks,
                last_task: 0,
                random,
                paused: None,
                is_disk_hung: watch::Sender::new(false),
            }));
            (process, runtime)
        })
    }

    /// `work` must not run or drop tasks.
    fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> Option<T> {
        PROCESSES.try_with(|processes| processes.borrow_mut()[self.number].as_mut().map(work)).ok().flatten()
    }

    pub(crate) fn spawn_local(&self, task: LocalBoxFuture<'static, ()>) {
        let next = |state: &mut State| {
            state.last_task += 1;
            state.last_task
        };
        let Some(id) = self.with(next) else { return };
        self.with(|state| state.tasks.insert(id, task));
        let process = self.clone();
        self.executor.spawn("task of a process", Box::pin(poll_fn(move |context| process.poll(id, context))));
    }

    fn poll(&self, id: u64, context: &mut Context<'_>) -> Poll<()> {
        let taken = self.with(|state| match &mut state.paused {
            Some(waiting) => {
                waiting.push(context.waker().clone());
                None
            }
            None => state.tasks.remove(&id).zip(Some(state.runtime.clone())),
        });
        let Some(taken) = taken else { return Poll::Ready(()) };
        let Some((mut task, runtime)) = taken else { return Poll::Pending };
        let step = id ^ ((self.number as u64) << 32) ^ runtime.clock.monotonic().as_nanos() as u64;
        TRACE.set(Random::new(TRACE.get() ^ step).bits());
        let polled = ambient::enter(&runtime, || self.span.in_scope(|| task.poll_unpin(context)));
        if polled.is_pending() {
            self.with(|state| state.tasks.insert(id, task));
        }
        polled
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.with(|state| state.paused.is_some()) == Some(true)
    }

    pub(crate) fn pause(&self) {
        self.with(|state| state.paused = state.paused.take().or(Some(Vec::new())));
    }

    pub(crate) fn resume(&self) {
        self.with(|state| state.paused.take()).flatten().into_iter().flatten().for_each(Waker::wake);
    }

    /// While it hangs, no blocking work begins.
    pub(crate) fn set_disk_hung(&self, is_hung: bool) {
        self.with(|state| state.is_disk_hung.clone()).map(|hung| hung.send_replace(is_hung));
    }

    /// Drops all tasks. Their destructors must not be able to write to the disk.
    pub(crate) fn kill(&self) {
        kill(self.number);
    }
}

impl Spawn for Process {
    fn spawn(&self, _: &'static str, task: BoxFuture<'static, ()>) {
        self.spawn_local(task);
    }

    fn spawn_blocking(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) {
        let draw = |state: &mut State| {
            let time = Duration::from_micros(state.random.below(BLOCKING_MICROS_MAX) as u64);
            (state.runtime.clock.sleep(time), state.is_disk_hung.subscribe())
        };
        let Some((delay, mut is_disk_hung)) = self.with(draw) else { return };
        self.spawn_local(Box::pin(async move {
            delay.await;
            // The kernel knows the free space without the disk.
            if name == "readiness" || is_disk_hung.wait_for(|is_hung| !is_hung).await.is_ok() {
                work();
            }
        }));
    }
}

/// The clock of a machine, whose time of day may be wrong.
pub(crate) struct MachineClock {
    pub(crate) right: Arc<dyn Clock>,
    pub(crate) ahead_ms: AtomicI64,
}

impl Clock for MachineClock {
    fn monotonic(&self) -> Duration {
        self.right.monotonic()
    }

    fn unix_ms(&self) -> u64 {
        self.right.unix_ms().saturating_add_signed(self.ahead_ms.load(Ordering::Relaxed))
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.right.sleep(duration)
    }
}
