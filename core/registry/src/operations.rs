//! Runs *operations*: changes of many steps that must not stay half done (ADR 25).
//!
//! An operation is recorded in the ledger before its first step, and its steps can be repeated. It runs in a task of
//! its own, which a repeated request joins. A worker continues the recorded operations that no task runs.

pub(crate) mod holds;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dockless_contents::jobs::{Jobs, Topology, Workers};
use dockless_local::{Actor, Error, LocalStorage};
use dockless_runtime::{BoxFuture, Job};
use parking_lot::Mutex;
use tokio::sync::watch;

/// How long a starting node may take to connect its registry to its swarm or cluster.
const CONNECTED_WITHIN: Duration = Duration::from_secs(60);

/// How long a request waits until this node knows the members.
const SETTLED_WITHIN: Duration = Duration::from_secs(10);

/// The members among which operations run.
pub(crate) struct Members {
    local: Arc<LocalStorage>,
    jobs: Arc<Jobs>,
    started: Duration,
}

impl Members {
    pub(crate) fn new(local: Arc<LocalStorage>, jobs: Arc<Jobs>) -> Self {
        Self { started: local.runtime.clock.monotonic(), local, jobs }
    }

    /// The members; `None` while this node does not know them.
    pub(crate) fn known(&self) -> Result<Option<Workers>, Error> {
        let workers = self.jobs.workers();
        let is_member = self.local.ledger.is_replicated() || self.local.view()?.member()?.is_some();
        let is_starting = self.local.runtime.clock.monotonic() < self.started + CONNECTED_WITHIN;
        let is_connecting = is_member && is_starting && workers.topology == Topology::Alone;
        Ok(if workers.is_settled && !is_connecting { Some(workers) } else { None })
    }

    /// Waits until the members are known.
    pub(crate) async fn settled(&self) -> Result<Workers, Error> {
        let clock = &self.local.runtime.clock;
        let deadline = clock.monotonic() + SETTLED_WITHIN;
        loop {
            if let Some(workers) = self.known()? {
                return Ok(workers);
            }
            if clock.monotonic() >= deadline {
                let why = "this node has not reached the other members: try again, or see `dockless status`";
                return Err(Error::Unavailable(why.to_owned()));
            }
            clock.sleep(Duration::from_millis(100)).await;
        }
    }
}

/// The task of an operation.
#[derive(Clone)]
pub(crate) struct Task<T> {
    pub(crate) job: Job,
    outcome: watch::Receiver<Option<Result<T, Error>>>,
}

impl<T: Clone> Task<T> {
    /// Waits for its end. Dropping the future does not stop the task.
    pub(crate) async fn outcome(mut self) -> Result<T, Error> {
        let outcome = self.outcome.wait_for(Option::is_some).await.ok().and_then(|outcome| outcome.clone());
        outcome.unwrap_or_else(|| {
            Err(Error::Unavailable("the node is stopping, and goes on with this at its start".to_owned()))
        })
    }
}

/// The running operations of one kind, by their keys.
pub(crate) struct Tasks<T> {
    name: &'static str,
    running: Arc<Mutex<HashMap<String, Task<T>>>>,
}

impl<T: Clone + Send + Sync + 'static> Tasks<T> {
    pub(crate) fn new(name: &'static str) -> Self {
        Self { name, running: Arc::default() }
    }

    /// Returns the task with this key, and starts `work` as that task if there is none.
    pub(crate) fn join_or_start(
        &self,
        local: &LocalStorage,
        key: String,
        work: impl FnOnce(Job) -> BoxFuture<'static, Result<T, Error>>,
    ) -> Task<T> {
        let mut running = self.running.lock();
        // The sender is gone if the task has panicked.
        if let Some(task) = running.get(&key).filter(|task| task.outcome.has_changed().is_ok()) {
            return task.clone();
        }
        let (sender, outcome) = watch::channel(None);
        let task = Task { job: local.runtime.job(self.name), outcome };
        running.insert(key.clone(), task.clone());
        drop(running);
        let work = Actor::current().run(work(task.job.clone()));
        let running = self.running.clone();
        let stopping = local.stopping();
        local.runtime.spawn(self.name, async move {
            let outcome = tokio::select! {
                biased;
                () = stopping.requested() => None,
                outcome = work => Some(outcome),
            };
            running.lock().remove(&key);
            sender.send_replace(outcome);
        });
        task
    }
}
