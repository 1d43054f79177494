//! The one list of a node's problems. Its parts report to it, and `status`, the health endpoints, the metrics and the
//! console read it.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::clock::Clock;
use crate::runtime::Runtime;

/// What a node cannot do while it has a problem. Each level includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impact {
    /// It stays ready.
    Warning,
    /// It takes no changes, but is as good for pulls as any other node. A fault that all members can share while they
    /// serve pulls must not be worse than this, or a load balancer would drop them all.
    Changes,
    /// Other members serve pulls better.
    Pulls,
    /// Only a restart helps.
    Restart,
}

/// What problems with one cause have in common.
#[derive(Debug, PartialEq, Eq)]
pub struct ProblemKind {
    /// A word for programs, and the label in the metric. Several kinds may have the same.
    pub code: &'static str,
    /// What it means for readiness.
    pub impact: Impact,
    /// Begins each message, and is all that callers without a login are told. `None` if the details name no
    /// repository, path or address that they may not know.
    pub summary: Option<&'static str>,
    /// What follows from it.
    pub effect: &'static str,
    /// What the operator should do.
    pub remedy: &'static str,
}

impl ProblemKind {
    /// A kind that leaves the node ready, and whose details are only for operators.
    #[must_use]
    pub const fn warning(
        code: &'static str,
        summary: &'static str,
        effect: &'static str,
        remedy: &'static str,
    ) -> Self {
        Self { code, impact: Impact::Warning, summary: Some(summary), effect, remedy }
    }

    /// A problem of this kind.
    pub fn with(&'static self, details: impl Display) -> Problem {
        let message =
            self.summary.map_or_else(|| details.to_string(), |summary| format!("{summary}: {details}"));
        Problem { kind: self, message, since_ms: 0 }
    }
}

/// Something that is wrong now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub kind: &'static ProblemKind,
    /// What is wrong, with the details.
    pub message: String,
    /// When it entered the list, in milliseconds since 1970.
    pub since_ms: u64,
}

/// The problems of a node.
#[derive(Default)]
pub struct Problems(Mutex<Listed>);

#[derive(Default)]
struct Listed {
    last_reporter: u64,
    by_reporter: BTreeMap<u64, Vec<Problem>>,
}

impl Problems {
    /// All problems: the most serious first, and then the oldest.
    pub fn list(&self) -> Vec<Problem> {
        let mut all: Vec<_> = self.lock().by_reporter.values().flatten().cloned().collect();
        all.sort_by_key(|problem| (std::cmp::Reverse(problem.kind.impact), problem.since_ms));
        all
    }

    fn lock(&self) -> MutexGuard<'_, Listed> {
        self.0.lock()
    }
}

/// Lists the problems of one part of a node. They end when it is dropped.
pub struct Reporter {
    id: u64,
    problems: Arc<Problems>,
    clock: Arc<dyn Clock>,
}

impl Runtime {
    /// A new reporter for [`Runtime::problems`].
    #[must_use]
    pub fn reporter(&self) -> Reporter {
        let mut listed = self.problems.lock();
        listed.last_reporter += 1;
        Reporter { id: listed.last_reporter, problems: self.problems.clone(), clock: self.clock.clone() }
    }
}

impl Reporter {
    /// Lists the failure of recurring work, or ends it after a success. Logs each new message once.
    pub fn record<T>(&self, kind: &'static ProblemKind, result: &Result<T, impl Display>) {
        self.set(result.as_ref().err().map(|error| kind.with(error)));
    }

    /// Lists one problem or none. Logs each new message once.
    pub fn set(&self, problem: Option<Problem>) {
        let before = self.replace(problem.clone());
        match (before.first(), problem) {
            (Some(before), Some(now)) if before.message == now.message => {}
            (_, Some(Problem { kind, message, .. })) => tracing::warn!("{message}; {}", kind.effect),
            (Some(Problem { kind, .. }), None) => tracing::info!(code = kind.code, "a problem has ended"),
            (None, None) => {}
        }
    }

    /// Lists these problems without logging them, and returns the former ones. A problem whose details have changed
    /// keeps its time.
    pub fn replace(&self, problems: impl IntoIterator<Item = Problem>) -> Vec<Problem> {
        let mut problems: Vec<_> = problems.into_iter().collect();
        let mut listed = self.problems.lock();
        let before = listed.by_reporter.remove(&self.id).unwrap_or_default();
        let changed: Vec<_> =
            before.iter().filter(|old| problems.iter().all(|new| new.message != old.message)).collect();
        for problem in &mut problems {
            let same = before.iter().find(|old| old.message == problem.message);
            let earlier = same.or_else(|| changed.iter().copied().find(|old| old.kind == problem.kind));
            problem.since_ms = earlier.map_or_else(|| self.clock.unix_ms(), |old| old.since_ms);
        }
        if !problems.is_empty() {
            listed.by_reporter.insert(self.id, problems);
        }
        before
    }
}

impl std::fmt::Debug for Reporter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reporter").finish_non_exhaustive()
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.problems.lock().by_reporter.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::simulation::Simulation;

    const SAVING: ProblemKind = ProblemKind::warning("saving", "cannot save", "work is lost", "make room");
    const FULL: ProblemKind = ProblemKind { impact: Impact::Changes, summary: None, ..SAVING };

    #[test]
    fn a_problem_keeps_its_time_until_it_ends() {
        let simulation = Simulation::new(1);
        let runtime = simulation.runtime();
        simulation.block_on(async move {
            let (saving, disk, began_ms) = (runtime.reporter(), runtime.reporter(), runtime.clock.unix_ms());
            let listed = || {
                let ages =
                    runtime.problems.list().into_iter().map(|one| (one.message, one.since_ms - began_ms));
                ages.collect::<Vec<_>>()
            };
            saving.record(&SAVING, &Err::<(), _>("refused"));
            runtime.clock.sleep(Duration::from_secs(1)).await;
            saving.record(&SAVING, &Err::<(), _>("timed out"));
            disk.replace([FULL.with("no room")]);
            assert_eq!(listed(), [("no room".to_owned(), 1_000), ("cannot save: timed out".to_owned(), 0)]);

            saving.record(&SAVING, &Ok::<_, &str>(()));
            drop(disk);
            assert_eq!(listed(), []);
            saving.record(&SAVING, &Err::<(), _>("refused"));
            assert_eq!(listed(), [("cannot save: refused".to_owned(), 1_000)]);
        });
    }
}
