//! Runs one rule while this member is the chosen one: runs its passes, and keeps its status.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use dockless_oci::{RepositoryName, Tag};
use dockless_registry::{Error, InternalRegistry, SourceError};
use dockless_rest::replication::{Comparison, RuleStatus};
use dockless_runtime::{Backoff, ProblemKind, Reporter, Runtime, timeout};
use futures_util::FutureExt as _;
use futures_util::stream::{self, FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::{Notify, watch};

use super::Rule;
use super::changes::Offer;
use super::losses::Losses;
use super::pass::{Done, Outcome, Pass, Task, is_attachment};
use super::rows::{Changes, Rows};
use super::schedule::{Run, Schedule};
use super::stand_ins::{StandIns, count_work, record_copy};
use crate::copy::{IMAGES_AT_ONCE, Transfers};
use crate::{ANNOUNCED_WITHIN, CHECK_EVERY, is_chosen};

/// The passes that run at once. Each may wait for a large image.
const PASSES_MAX: usize = 8;

/// How often a requested comparison looks whether another pass has finished a tag.
const CLAIM_EVERY: Duration = Duration::from_millis(100);

/// The wait after a push, in which its signatures and further tags arrive. It varies, so that two registries that copy
/// to each other get out of step.
const GATHER: Backoff = Backoff::new(Duration::from_millis(300), Duration::from_millis(300));

/// The changed tags that are remembered. After more, all tags are compared.
const CHANGED_MAX: usize = 100_000;

/// The failures, and the kept tags, that the status names.
const NAMED_MAX: usize = 100;

/// The tags whose records are stored in one command.
const STORED_AT_ONCE: usize = 200;

const UNCONFIRMED: ProblemKind = ProblemKind::warning(
    "replication",
    "the source of a replication rule has lost most of its tags",
    "the target keeps them",
    "restore the source from the target, or delete them there too with `dockless replicate RULE --confirm-deletions`",
);

/// A tag of the source.
type Name = (RepositoryName, Tag);

/// The tags that were changed since the latest pass began.
#[derive(Default)]
struct Changed {
    /// Each with the time of its first change, in milliseconds since 1970.
    tags: BTreeMap<Name, u64>,
    are_unknown: bool,
}

/// What the chosen member knows about the work that is left.
#[derive(Default)]
struct State {
    /// The tags that the running passes have not finished and those that failed, each with the time since which it is due.
    pending: BTreeMap<Name, u64>,
    failed: BTreeMap<Name, Arc<str>>,
    /// The tags that a pass is dealing with. No other one does until their records are stored.
    claimed: BTreeSet<Name>,
    /// The lists that the latest comparison could not read, and since when that has been so.
    unlisted: Vec<String>,
    unlisted_since_ms: Option<u64>,
    bytes: u64,
    comparison: Option<Comparison>,
    /// Whether the latest comparison has left nothing.
    is_following: bool,
    /// The deletions that wait for a confirmation. A comparison does not see those that another pass has claimed.
    unconfirmed: BTreeSet<Name>,
    /// Lists them as a problem.
    reporter: Option<Reporter>,
}

impl State {
    fn note_outcome(&mut self, name: Name, outcome: Outcome) {
        if outcome == Outcome::Unconfirmed {
            self.unconfirmed.insert(name);
        } else {
            self.unconfirmed.remove(&name);
        }
    }

    /// The task of a tag has transferred so many bytes, or has failed for a reason.
    fn end(&mut self, name: Name, result: Result<u64, Arc<str>>, due_since_ms: u64) {
        self.claimed.remove(&name);
        match result {
            Ok(bytes) => {
                self.bytes += bytes;
                self.pending.remove(&name);
                self.failed.remove(&name);
            }
            Err(reason) => {
                self.pending.entry(name.clone()).or_insert(due_since_ms);
                self.failed.insert(name, reason);
            }
        }
    }
}

pub(super) struct Runner {
    pub(super) runtime: Runtime,
    pub(super) registry: InternalRegistry,
    pub(super) rule: Arc<Rule>,
    pub(super) rows: Rows,
    /// If this rule pushes, those that copy to this registry.
    pub(super) inbound: Mutex<Vec<(Arc<Rule>, Rows)>>,
    pub(super) transfers: Arc<Transfers>,
    pub(super) losses: Mutex<Losses>,
    changed: Mutex<Changed>,
    wake: Notify,
    /// `None` unless this member runs the rule.
    state: Mutex<Option<State>>,
}

impl Runner {
    pub(super) fn new(runtime: Runtime, registry: InternalRegistry, rule: Arc<Rule>, rows: Rows) -> Self {
        let (inbound, losses, changed, wake, state) = Default::default();
        let transfers = Arc::new(Transfers::new(&runtime, rule.bandwidth, Arc::new(rows.clone())));
        Self { runtime, registry, rule, rows, inbound, transfers, losses, changed, wake, state }
    }

    /// Whether this member runs the rule now.
    pub(super) fn is_running(&self) -> bool {
        self.state.lock().is_some()
    }

    /// Notes changed tags of a repository of this registry.
    pub(super) fn note(&self, repository: &RepositoryName, tags: impl IntoIterator<Item = Tag>) {
        let images = &self.rule.images;
        if images.inner(repository).is_none()
            || !(self.registry.holds_own_images(repository) || images.names(repository))
        {
            return;
        }
        let (mut changed, now_ms) = (self.changed.lock(), self.runtime.clock.unix_ms());
        for tag in tags.into_iter().filter(|tag| images.has_tag(tag) && !is_attachment(tag)) {
            changed.tags.entry((repository.clone(), tag)).or_insert(now_ms);
        }
        if changed.tags.len() > CHANGED_MAX {
            *changed = Changed { tags: BTreeMap::new(), are_unknown: true };
        }
        self.wake.notify_one();
    }

    /// Notes that any tag may have changed.
    pub(super) fn note_unknown(&self) {
        self.changed.lock().are_unknown = true;
    }

    /// Stores a request for a comparison, and returns its number.
    pub(super) async fn request(&self, confirms_deletions: bool) -> Result<u64, Error> {
        let answered = self.status().comparison.map_or(0, |comparison| comparison.request);
        let request = self.runtime.clock.unix_ms().max(self.rows.request()?.max(answered) + 1);
        self.rows.store_request(request, confirms_deletions).await?;
        self.wake.notify_one();
        Ok(request)
    }

    pub(super) fn status(&self) -> RuleStatus {
        let own = self.state.lock().as_ref().map(|state| self.status_of(state));
        let status = own.unwrap_or_else(|| self.rows.status().unwrap_or_default());
        RuleStatus { name: self.rule.name.clone(), description: self.rule.description(), ..status }
    }

    fn status_of(&self, state: &State) -> RuleStatus {
        let changed = self.changed.lock();
        let waiting = changed.tags.keys().filter(|name| !state.pending.contains_key(*name)).count();
        let tags = state.failed.iter().map(|((repository, tag), why)| format!("{repository}:{tag}: {why}"));
        let times = state.pending.values().chain(changed.tags.values()).chain(&state.unlisted_since_ms);
        RuleStatus {
            pending: (state.pending.len() + waiting) as u64,
            behind_since_ms: times.min().copied(),
            failed: (state.failed.len() + state.unlisted.len()) as u64,
            failures: state.unlisted.iter().cloned().chain(tags).take(NAMED_MAX).collect(),
            bytes: state.bytes,
            comparison: state.comparison.clone(),
            ..RuleStatus::default()
        }
    }

    fn with_state<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        change(self.state.lock().get_or_insert_default())
    }

    /// Runs the rule whenever it falls to this member. Never ends.
    pub(super) async fn run(self: Arc<Self>, mut is_serving: watch::Receiver<bool>) {
        let (jobs, job, clock) = (self.registry.jobs(), self.rule.job(), &self.runtime.clock);
        let _offer = jobs.offer(
            job.clone(),
            json!(Offer { is_on_push: self.rule.is_on_push, rows: self.rows.owners.clone() }),
        );
        if is_serving.wait_for(|is_serving| *is_serving).await.is_err() {
            return;
        }
        if jobs.workers().own.shares_state {
            clock.sleep(ANNOUNCED_WITHIN).await;
        }
        loop {
            let replaced = async {
                while is_chosen(&jobs.workers(), &job) {
                    clock.sleep(CHECK_EVERY).await;
                }
            };
            tokio::select! {
                biased;
                () = replaced => {}
                () = Box::pin(self.work()) => {}
            }
            let was_interrupted = self.state.lock().take().is_some_and(|state| !state.claimed.is_empty());
            *self.changed.lock() = Changed::default();
            // A tag may have been set without its record.
            if was_interrupted {
                let mut changes = Changes::new();
                count_work(&self, &mut changes);
                self.store_rows(&changes).await;
            }
            clock.sleep(CHECK_EVERY).await;
        }
    }

    async fn work(&self) {
        let clock = &*self.runtime.clock;
        let Ok(stored) = self.rows.status() else { return };
        let schedule = Mutex::new(Schedule::new(stored.comparison.as_ref().map_or(0, |last| last.request)));
        *self.state.lock() =
            Some(State { bytes: stored.bytes, comparison: stored.comparison, ..State::default() });
        // What was left before a restart has been due since then.
        let (mut due_since_ms, mut passes) = (stored.behind_since_ms, FuturesUnordered::new());
        let mut stand_ins = StandIns::default();
        loop {
            if stand_ins.have_worked(self) {
                self.note_unknown();
            }
            if passes.len() < PASSES_MAX
                && let Some(run) = self.next_run(&schedule)
            {
                passes.push(self.run_pass(run, &schedule, due_since_ms.take()).boxed());
                continue;
            }
            tokio::select! {
                biased;
                Some(()) = passes.next() => {}
                _ = timeout(clock, CHECK_EVERY, self.wake.notified()) => {}
            }
        }
    }

    fn next_run(&self, schedule: &Mutex<Schedule>) -> Option<Run> {
        let (are_unknown, has_changes) = self.with_state(|state| {
            let changed = self.changed.lock();
            (changed.are_unknown, changed.tags.keys().any(|name| !state.claimed.contains(name)))
        });
        let request = self.rows.request().unwrap_or(0);
        schedule.lock().next(self.runtime.clock.monotonic(), request, are_unknown, has_changes)
    }

    async fn run_pass(&self, run: Run, schedule: &Mutex<Schedule>, due_since_ms: Option<u64>) {
        let (clock, entropy) = (&*self.runtime.clock, &*self.runtime.entropy);
        match run {
            Run::Comparison(request) => self.compare(request, due_since_ms, schedule).await,
            Run::Changes => {
                clock.sleep({ GATHER }.next_delay(entropy)).await;
                schedule.lock().is_gathering = false;
                self.catch_up(self.take_changed()).await;
            }
            Run::Retry => {
                if self.rule.remote.check().await.is_err() {
                    return schedule.lock().on_outage(clock.monotonic());
                }
                if self.with_state(|state| !state.unlisted.is_empty()) && schedule.lock().compare_now() {
                    return;
                }
                self.catch_up(self.with_state(|state| state.failed.keys().cloned().collect())).await;
            }
        }
        self.store(Changes::new()).await;
        let has_failures = self.with_state(|state| {
            !state.unlisted.is_empty() || state.failed.keys().any(|name| !state.claimed.contains(name))
        });
        schedule.lock().on_end(clock.monotonic(), has_failures, entropy);
    }

    /// Moves the changed tags to the pending ones, and returns them. Claimed ones wait for the end of their task.
    fn take_changed(&self) -> Vec<Name> {
        self.with_state(|state| {
            let mut changed = self.changed.lock();
            let all = std::mem::take(&mut changed.tags).into_iter();
            let taken: BTreeMap<Name, u64>;
            (changed.tags, taken) = all.partition(|(name, _)| state.claimed.contains(name));
            for (name, since_ms) in &taken {
                state.pending.entry(name.clone()).or_insert(*since_ms);
            }
            taken.into_keys().collect()
        })
    }

    fn tasks(&self, names: Vec<Name>) -> Vec<Task> {
        let task = |(from, tag): Name| match self.rule.images.route(&from) {
            Ok(route) => Some(Task { route: Arc::new(route), tag, is_due: true, is_unlisted: false }),
            Err(error) => {
                self.with_state(|state| state.failed.insert((from, tag), error.to_string().into()));
                None
            }
        };
        names.into_iter().filter_map(task).collect()
    }

    /// Looks at some tags.
    async fn catch_up(&self, names: Vec<Name>) {
        let pass = Pass::new(self, false, self.with_state(|state| state.is_following));
        // Only a comparison reports the deletions that wait.
        if self.finish(&pass, self.tasks(names), None, || ()).await.unconfirmed > 0 {
            self.note_unknown();
        }
    }

    /// Looks at all tags.
    async fn compare(&self, request: Option<u64>, due_since_ms: Option<u64>, schedule: &Mutex<Schedule>) {
        let answered = |state: &mut State| state.comparison.as_ref().map_or(0, |last| last.request);
        let answered_before = self.with_state(answered);
        let since_ms = due_since_ms.unwrap_or_else(|| self.runtime.clock.unix_ms());
        self.changed.lock().are_unknown = false;
        self.take_changed();
        let pass = Pass::new(self, request.is_some(), self.with_state(|state| state.is_following));
        let confirmed = self.rows.confirmed().unwrap_or(0);
        let is_confirmed =
            request.is_some_and(|request| (answered_before + 1..=request).contains(&confirmed));
        let (mut tasks, unlisted) = Box::pin(pass.all_tasks(is_confirmed)).await;
        for why in &unlisted {
            tracing::warn!(
                rule = self.rule.name,
                error = why,
                "cannot list the images to replicate; trying again later"
            );
        }
        let others = self.with_state(|state| {
            let mut others = state.pending.clone();
            for task in &mut tasks {
                let name = (task.route.from.clone(), task.tag.clone());
                task.is_due |= others.remove(&name).is_some();
                if task.is_due {
                    state.pending.entry(name).or_insert(since_ms);
                }
            }
            state.unlisted_since_ms =
                state.unlisted_since_ms.or(Some(since_ms)).filter(|_| !unlisted.is_empty());
            state.unlisted = unlisted;
            others
        });
        tasks.extend(self.tasks(others.into_keys().collect()));
        self.store(Changes::new()).await;
        let on_all_begun = || {
            schedule.lock().on_all_begun(self.runtime.clock.monotonic().saturating_add(self.rule.every));
        };
        let comparison = self.finish(&pass, tasks, Some(since_ms), on_all_begun).await;
        let finished_ms = self.runtime.clock.unix_ms();
        let is_idle = self.with_state(|state| {
            if !state.unconfirmed.is_empty() || state.unlisted.is_empty() {
                let (name, count) = (&self.rule.name, state.unconfirmed.len());
                let problem = UNCONFIRMED
                    .with(format_args!("{count} deletions of the rule `{name}` wait for a confirmation"));
                state
                    .reporter
                    .get_or_insert_with(|| self.runtime.reporter())
                    .set(Some(problem).filter(|_| count > 0));
            }
            // The result that a user has asked for stays.
            if request.is_some() || answered(state) == answered_before {
                let request = answered(state).max(request.unwrap_or(0));
                state.comparison = Some(Comparison { finished_ms, request, ..comparison });
            }
            state.is_following = state.pending.is_empty() && state.unlisted.is_empty();
            state.is_following && state.claimed.is_empty()
        });
        if is_idle && let Err(error) = self.rows.forget_uploads().await {
            tracing::debug!(%error, "cannot delete the state of former uploads; trying again later");
        }
    }

    /// Deals with a tag; `None` if another pass does. A requested comparison waits for that one.
    async fn settle(&self, pass: &Pass<'_>, task: &Task) -> Option<Result<Done, SourceError>> {
        while !self.with_state(|state| state.claimed.insert((task.route.from.clone(), task.tag.clone()))) {
            if !pass.is_thorough {
                return None;
            }
            self.runtime.clock.sleep(CLAIM_EVERY).await;
        }
        Some(pass.settle(task).await)
    }

    /// Runs tasks, and stores their records as they end. A tag that fails has been due since `since_ms`, or now.
    async fn finish(
        &self,
        pass: &Pass<'_>,
        tasks: Vec<Task>,
        since_ms: Option<u64>,
        on_all_begun: impl Fn() + Send,
    ) -> Comparison {
        let run = |task: Task| async move { Some((self.settle(pass, &task).await?, task)) }.boxed();
        let end = stream::poll_fn(move |_| {
            on_all_begun();
            Poll::Ready(None)
        });
        let running = stream::iter(tasks).chain(end).map(run).buffer_unordered(IMAGES_AT_ONCE);
        let mut ended = running.ready_chunks(STORED_AT_ONCE).boxed();
        let (mut counts, mut reason) = (Comparison::default(), Arc::<str>::from(""));
        while let Some(chunk) = ended.next().await {
            let (mut changes, mut results) = (Changes::new(), Vec::new());
            for (result, Task { route, tag, .. }) in chunk.into_iter().flatten() {
                let result = match result {
                    Ok(done) => {
                        let inner = self.rule.images.inner(&route.from).unwrap_or_default();
                        if self.rows.record(inner, &tag).as_ref() != Ok(&done.record) {
                            self.rows.set_record(&mut changes, inner, &tag, done.record.as_ref());
                        }
                        self.rows.end_intent(&mut changes, inner, &tag);
                        record_copy(self, &mut changes, inner, &tag, &done);
                        if matches!(done.outcome, Outcome::Copied | Outcome::Deleted) {
                            tracing::info!(rule = self.rule.name, repository = %route.to, %tag, outcome = ?done.outcome, bytes = done.bytes, "replicated a tag");
                        }
                        count(&mut counts, done.outcome, &route.to, &tag);
                        self.with_state(|state| {
                            state.note_outcome((route.from.clone(), tag.clone()), done.outcome)
                        });
                        Ok(done.bytes)
                    }
                    Err(error) => {
                        if pass.is_move()
                            && let Err(error) = self.rows.reserve_name(&mut changes, &route.to)
                        {
                            tracing::debug!(repository = %route.to, %error, "reserving a name failed; the next comparison repeats it");
                        }
                        // In an outage, all tags fail for one reason.
                        if *reason != error.to_string() {
                            reason = error.to_string().into();
                            tracing::warn!(rule = self.rule.name, repository = %route.from, %tag, %error, "replicating a tag failed; trying again later");
                        }
                        Err(reason.clone())
                    }
                };
                results.push(((route.from.clone(), tag), result));
            }
            if !changes.is_empty() {
                count_work(self, &mut changes);
                self.store(changes).await;
            }
            let since_ms = since_ms.unwrap_or_else(|| self.runtime.clock.unix_ms());
            self.with_state(|state| {
                results.into_iter().for_each(|(name, result)| state.end(name, result, since_ms))
            });
        }
        counts
    }

    /// Stores records together with the status.
    async fn store(&self, mut changes: Changes) {
        self.rows.set_status(&mut changes, &self.with_state(|state| self.status_of(state)));
        self.store_rows(&changes).await;
    }

    async fn store_rows(&self, changes: &Changes) {
        if let Err(error) = self.rows.store(changes).await {
            tracing::warn!(rule = self.rule.name, %error, "cannot store the progress of a replication rule; the next comparison repeats it");
        }
    }
}

fn count(counts: &mut Comparison, outcome: Outcome, repository: &RepositoryName, tag: &Tag) {
    let name = |count: &mut u64, names: &mut Vec<String>| {
        *count += 1;
        names.extend((names.len() < NAMED_MAX).then(|| format!("{repository}:{tag}")));
    };
    match outcome {
        Outcome::Equal => counts.equal += 1,
        Outcome::Copied => counts.copied += 1,
        Outcome::Deleted => counts.deleted += 1,
        Outcome::Withheld => counts.withheld += 1,
        Outcome::Absent => {}
        Outcome::Kept => name(&mut counts.kept, &mut counts.kept_tags),
        Outcome::Unconfirmed => name(&mut counts.unconfirmed, &mut counts.unconfirmed_tags),
    }
}
