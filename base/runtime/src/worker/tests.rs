//! Tests of workers, in simulated time.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::*;
use crate::shutdown::shutdown;
use crate::simulation::Simulation;

const SECOND: Duration = Duration::from_secs(1);

/// Work that notes the second of each round.
struct Work {
    runtime: Runtime,
    began: Duration,
    rounds: Mutex<Vec<u64>>,
    fails: AtomicBool,
}

impl Work {
    fn start(runtime: &Runtime, worker: Worker) -> Arc<Self> {
        let work = Arc::new(Self {
            runtime: runtime.clone(),
            began: runtime.clock.monotonic(),
            rounds: Mutex::default(),
            fails: AtomicBool::new(false),
        });
        worker.spawn(&work, |work| async move {
            work.rounds.lock().push((work.runtime.clock.monotonic() - work.began).as_secs());
            if work.fails.load(Ordering::Relaxed) { Err("no room") } else { Ok(()) }
        });
        work
    }

    async fn rounds_after(&self, seconds: u32) -> Vec<u64> {
        self.runtime.clock.sleep(SECOND * seconds).await;
        std::mem::take(&mut self.rounds.lock())
    }
}

fn simulate<F: Future<Output = ()> + Send + 'static>(test: impl FnOnce(Runtime) -> F) {
    let simulation = Simulation::new(1);
    simulation.block_on(test(simulation.runtime()));
}

fn problems(runtime: &Runtime) -> Vec<String> {
    runtime.problems.list().into_iter().map(|problem| problem.message).collect()
}

#[test]
fn rounds_follow_the_period_and_wake_ups_until_the_shutdown() {
    simulate(|runtime| async move {
        let (trigger, shutdown) = shutdown();
        let wake = Arc::new(Notify::new());
        let worker = Worker::every(&runtime, "sweeping", SECOND * 10).first_after(SECOND * 2);
        let work = Work::start(&runtime, worker.woken_by(wake.clone()).debounced(SECOND).until(shutdown));
        assert_eq!(work.rounds_after(25).await, [2, 12, 22]);
        wake.notify_one();
        assert_eq!(work.rounds_after(15).await, [26, 36]);
        trigger.trigger();
        wake.notify_one();
        assert_eq!(work.rounds_after(100).await, [0; 0]);
    });
}

#[test]
fn a_failure_is_retried_early_and_is_a_problem_until_a_success() {
    simulate(|runtime| async move {
        let work = Work::start(&runtime, Worker::every(&runtime, "sweeping", SECOND * 1_000));
        work.fails.store(true, Ordering::Relaxed);
        assert_eq!(work.rounds_after(5).await, [0]);
        assert!(problems(&runtime).is_empty(), "one failure may be by chance");
        assert_eq!(work.rounds_after(30).await.len(), 2);
        assert_eq!(problems(&runtime), ["background work keeps failing: sweeping: no room"]);

        work.fails.store(false, Ordering::Relaxed);
        assert_eq!(work.rounds_after(900).await.len(), 1);
        assert!(problems(&runtime).is_empty());
    });
}

#[test]
fn an_own_kind_is_listed_at_once_and_ends_with_the_owner() {
    const SWEEP: ProblemKind = ProblemKind::warning("sweep", "cannot sweep", "uploads stay", "make room");
    simulate(|runtime| async move {
        let work = Work::start(&runtime, Worker::every(&runtime, "sweeping", SECOND * 2).reporting(&SWEEP));
        work.fails.store(true, Ordering::Relaxed);
        assert_eq!(work.rounds_after(1).await, [0]);
        assert_eq!(problems(&runtime), ["cannot sweep: no room"]);
        assert_eq!(work.rounds_after(4).await, [2, 4], "the period limits the back-off");
        drop(work);
        runtime.clock.sleep(SECOND * 3).await;
        assert!(problems(&runtime).is_empty());
    });
}

#[test]
fn an_own_back_off_may_be_longer_than_the_period() {
    simulate(|runtime| async move {
        let worker =
            Worker::every(&runtime, "sweeping", SECOND).retrying(Backoff::new(SECOND * 60, SECOND * 60));
        let work = Work::start(&runtime, worker);
        work.fails.store(true, Ordering::Relaxed);
        assert_eq!(work.rounds_after(80).await.len(), 2);
    });
}

#[test]
fn a_worker_on_demand_runs_for_each_change_and_ends_with_the_sender() {
    simulate(|runtime| async move {
        let (sender, changes) = watch::channel(0);
        let mut worker = Worker::on_demand(&runtime, "saving").woken_by_changes(changes);
        assert!(crate::timeout(&*runtime.clock, SECOND * 1_000, worker.next_round()).await.is_err());
        sender.send_replace(1);
        assert!(worker.next_round().await);
        assert!(worker.next_round_or(async {}).await);
        drop(sender);
        assert!(!worker.next_round().await);
    });
}
