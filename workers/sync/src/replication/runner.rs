//! Runs one rule while this member is the chosen one: decides when to look at which tags, and keeps its status.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dockless_oci::{RepositoryName, Tag};
use dockless_registry::{Error, InternalRegistry};
use dockless_rest::replication::{Comparison, RuleStatus};
use dockless_runtime::{Backoff, Runtime, timeout};
use futures_util::FutureExt as _;
use futures_util::stream::{self, StreamExt as _};
use serde_json::json;
use tokio::sync::{Notify, watch};

use super::changes::Offer;
use super::pass::{Outcome, Pass, Task, is_attachment};
use super::rows::{Changes, Rows};
use super::{Rule, lock};
use crate::copy::{Holders, IMAGES_AT_ONCE};
use crate::{ANNOUNCED_WITHIN, CHECK_EVERY, is_chosen};

/// The delays before failed tags are tried again.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));

/// How often a registry that does not answer is asked whether it is back.
const PROBE_EVERY: Duration = Duration::from_secs(5);

/// The wait after a push, in which its signatures and further tags arrive. It varies, so that two registries that copy
/// to each other get out of step.
const GATHER: Backoff = Backoff::new(Duration::from_millis(300), Duration::from_millis(300));

/// The changed tags that are remembered. After more, all tags are compared.
const CHANGED_MAX: usize = 100_000;

/// The failures, and the kept tags, that the status names.
const NAMED_MAX: usize = 100;

/// The tags whose records are stored in one command.
const STORED_AT_ONCE: usize = 200;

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
    /// The tags that the running pass has not finished and those that failed, each with the time since which it is due.
    pending: BTreeMap<Name, u64>,
    failed: BTreeMap<Name, Arc<str>>,
    /// The lists that the latest comparison could not read, and since when that has been so.
    unlisted: Vec<String>,
    unlisted_since_ms: Option<u64>,
    bytes: u64,
    comparison: Option<Comparison>,
}

pub(super) struct Runner {
    pub(super) runtime: Runtime,
    pub(super) registry: InternalRegistry,
    pub(super) rule: Arc<Rule>,
    pub(super) rows: Rows,
    /// The rows of the moves from the registry to which this rule pushes.
    pub(super) moves: Mutex<Vec<Rows>>,
    pub(super) holders: Holders,
    changed: Mutex<Changed>,
    wake: Notify,
    /// `None` unless this member runs the rule.
    state: Mutex<Option<State>>,
}

impl Runner {
    pub(super) fn new(runtime: Runtime, registry: InternalRegistry, rule: Arc<Rule>, rows: Rows) -> Self {
        let (moves, holders, changed, wake, state) = Default::default();
        Self { runtime, registry, rule, rows, moves, holders, changed, wake, state }
    }

    /// Whether this member runs the rule now.
    pub(super) fn is_running(&self) -> bool {
        lock(&self.state).is_some()
    }

    /// Notes changed tags of a repository of this registry.
    pub(super) fn note(&self, repository: &RepositoryName, tags: impl IntoIterator<Item = Tag>) {
        let images = &self.rule.images;
        if images.inner(repository).is_none()
            || !(self.registry.holds_own_images(repository) || images.names(repository))
        {
            return;
        }
        let (mut changed, now_ms) = (lock(&self.changed), self.runtime.clock.unix_ms());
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
        lock(&self.changed).are_unknown = true;
    }

    /// Stores a request for a comparison, and returns its number.
    pub(super) async fn request(&self) -> Result<u64, Error> {
        let answered = self.status().comparison.map_or(0, |comparison| comparison.request);
        let request = self.runtime.clock.unix_ms().max(self.rows.request()?.max(answered) + 1);
        self.rows.store_request(request).await?;
        self.wake.notify_one();
        Ok(request)
    }

    pub(super) fn status(&self) -> RuleStatus {
        let own = lock(&self.state).as_ref().map(|state| self.status_of(state));
        let status = own.unwrap_or_else(|| self.rows.status().unwrap_or_default());
        RuleStatus { name: self.rule.name.clone(), description: self.rule.description(), ..status }
    }

    fn status_of(&self, state: &State) -> RuleStatus {
        let changed = lock(&self.changed);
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
        change(lock(&self.state).get_or_insert_default())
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
            *lock(&self.state) = None;
            *lock(&self.changed) = Changed::default();
            clock.sleep(CHECK_EVERY).await;
        }
    }

    async fn work(&self) {
        let (clock, entropy) = (&*self.runtime.clock, &*self.runtime.entropy);
        let Ok(stored) = self.rows.status() else { return };
        let mut answered = stored.comparison.as_ref().map_or(0, |comparison| comparison.request);
        *lock(&self.state) =
            Some(State { bytes: stored.bytes, comparison: stored.comparison, ..State::default() });
        // What was left before a restart has been due since then.
        let mut due_since_ms = stored.behind_since_ms;
        let (mut compare_at, mut retry_at, mut backoff) = (Duration::ZERO, None::<Duration>, RETRY);
        loop {
            let (now, request) = (clock.monotonic(), self.rows.request().unwrap_or(answered));
            let mut is_retry = retry_at.is_some_and(|at| at <= now);
            if is_retry && self.rule.remote.check().await.is_err() {
                (is_retry, retry_at) = (false, Some(clock.monotonic() + PROBE_EVERY));
            }
            let is_requested = request > answered;
            let is_whole = is_requested
                || compare_at <= now
                || lock(&self.changed).are_unknown
                || (is_retry && self.with_state(|state| !state.unlisted.is_empty()));
            if is_whole {
                self.compare(request.max(answered), is_requested, due_since_ms.take()).await;
                (answered, compare_at) =
                    (request.max(answered), clock.monotonic().saturating_add(self.rule.every));
            } else if is_retry || !lock(&self.changed).tags.is_empty() {
                clock.sleep({ GATHER }.next_delay(entropy)).await;
                self.catch_up(is_retry).await;
            } else {
                let _elapsed = timeout(clock, CHECK_EVERY, self.wake.notified()).await;
                continue;
            }
            self.store(Changes::new()).await;
            if self.with_state(|state| state.failed.is_empty() && state.unlisted.is_empty()) {
                (retry_at, backoff) = (None, RETRY);
            } else if is_retry || retry_at.is_none() {
                retry_at = Some(clock.monotonic() + backoff.next_delay(entropy));
            }
        }
    }

    /// Moves the changed tags to the pending ones, and returns them.
    fn take_changed(&self) -> Vec<Name> {
        self.with_state(|state| {
            let changed = std::mem::take(&mut lock(&self.changed).tags);
            for (name, since_ms) in &changed {
                state.pending.entry(name.clone()).or_insert(*since_ms);
            }
            changed.into_keys().collect()
        })
    }

    fn tasks(&self, names: Vec<Name>) -> Vec<Task> {
        let task = |(from, tag): Name| match self.rule.images.route(&from) {
            Ok(route) => Some(Task { route: Arc::new(route), tag, is_due: true }),
            Err(error) => {
                self.with_state(|state| state.failed.insert((from, tag), error.to_string().into()));
                None
            }
        };
        names.into_iter().filter_map(task).collect()
    }

    /// Looks at the tags that have changed, and with `is_retry` at those that have failed.
    async fn catch_up(&self, is_retry: bool) {
        let mut names = self.take_changed();
        if is_retry {
            names = self.with_state(|state| state.pending.keys().cloned().collect());
        }
        self.finish(&Pass::new(self, false), self.tasks(names), None).await;
    }

    /// Looks at all tags.
    async fn compare(&self, request: u64, is_thorough: bool, due_since_ms: Option<u64>) {
        let since_ms = due_since_ms.unwrap_or_else(|| self.runtime.clock.unix_ms());
        lock(&self.changed).are_unknown = false;
        self.take_changed();
        let pass = Pass::new(self, is_thorough);
        let (mut tasks, unlisted) = Box::pin(pass.all_tasks()).await;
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
        let comparison = self.finish(&pass, tasks, Some(since_ms)).await;
        let finished_ms = self.runtime.clock.unix_ms();
        self.with_state(|state| state.comparison = Some(Comparison { finished_ms, request, ..comparison }));
    }

    /// Runs tasks, and stores their records as they end. A tag that fails has been due since `since_ms`, or now.
    async fn finish(&self, pass: &Pass<'_>, tasks: Vec<Task>, since_ms: Option<u64>) -> Comparison {
        let run = |task: Task| async move { (pass.settle(&task).await, task) }.boxed();
        let mut ended =
            stream::iter(tasks).map(run).buffer_unordered(IMAGES_AT_ONCE).ready_chunks(STORED_AT_ONCE);
        let (mut counts, mut reason) = (Comparison::default(), Arc::<str>::from(""));
        while let Some(chunk) = ended.next().await {
            let (mut changes, mut is_news) = (Changes::new(), false);
            for (result, Task { route, tag, .. }) in chunk {
                let name = (route.from.clone(), tag.clone());
                let done = match result {
                    Ok(done) => done,
                    Err(error) => {
                        // In an outage, all tags fail for one reason.
                        if *reason != error.to_string() {
                            reason = error.to_string().into();
                            tracing::warn!(rule = self.rule.name, repository = %route.from, %tag, %error, "replicating a tag failed; trying again later");
                        }
                        self.with_state(|state| {
                            state
                                .pending
                                .entry(name.clone())
                                .or_insert(since_ms.unwrap_or_else(|| self.runtime.clock.unix_ms()));
                            state.failed.insert(name, reason.clone());
                        });
                        continue;
                    }
                };
                let inner = self.rule.images.inner(&route.from).unwrap_or_default();
                if self.rows.record(inner, &tag).as_ref() != Ok(&done.record) {
                    self.rows.set_record(&mut changes, inner, &tag, done.record.as_ref());
                    is_news = true;
                }
                if matches!(done.outcome, Outcome::Copied | Outcome::Deleted) {
                    tracing::info!(rule = self.rule.name, repository = %route.to, %tag, outcome = ?done.outcome, bytes = done.bytes, "replicated a tag");
                }
                count(&mut counts, done.outcome, &route.to, &tag);
                self.with_state(|state| {
                    state.bytes += done.bytes;
                    state.pending.remove(&name);
                    state.failed.remove(&name);
                });
            }
            if is_news {
                self.store(changes).await;
            }
        }
        counts
    }

    /// Stores records together with the status.
    async fn store(&self, mut changes: Changes) {
        self.rows.set_status(&mut changes, &self.with_state(|state| self.status_of(state)));
        if let Err(error) = self.rows.store(&changes).await {
            tracing::warn!(rule = self.rule.name, %error, "cannot store the progress of a replication rule; the next comparison repeats it");
        }
    }
}

fn count(counts: &mut Comparison, outcome: Outcome, repository: &RepositoryName, tag: &Tag) {
    match outcome {
        Outcome::Equal => counts.equal += 1,
        Outcome::Copied => counts.copied += 1,
        Outcome::Deleted => counts.deleted += 1,
        Outcome::Withheld => counts.withheld += 1,
        Outcome::Absent => {}
        Outcome::Kept => {
            counts.kept += 1;
            if counts.kept_tags.len() < NAMED_MAX {
                counts.kept_tags.push(format!("{repository}:{tag}"));
            }
        }
    }
}
