//! Rules that copy images to and from other registries ([ADR](../../../docs/internals/adr/0019-replication.md)).
//!
//! There is no queue. For each tag, [`rows`] has what was last copied, so the difference to the source is the work that
//! is left, after any restart or outage. [`changes`] only tells a [`runner`] where to look first.

mod changes;
mod fall_through;
mod losses;
mod metrics;
mod origin;
mod pass;
mod rows;
mod runner;
mod schedule;
mod stand_ins;
mod trial;

use std::sync::Arc;
use std::time::Duration;

use dockless_meta::Ledger;
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_registry::{Error, GuessedTimes, InternalRegistry, RemoteEndpoint, Source};
use dockless_rest::replication::{RuleStatus, RunRule};
use dockless_runtime::{MetricRegistry, Runtime, ShutdownTrigger, shutdown};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::fall_through::FallThrough;
use self::rows::Rows;
use self::runner::Runner;
use crate::copy::ImageSet;

/// The beginning of the names under which rules are offered to other members.
const JOB_PREFIX: &str = "replication/";

/// Which way a rule copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// To the other registry.
    Push,
    /// From the other registry.
    Pull,
    /// From the other registry, without changing what was pushed or deleted here. Pulls fall through to it.
    MoveIn,
}

/// A replication rule.
pub struct Rule {
    /// Unique among the rules.
    pub name: String,
    /// Which way it copies.
    pub direction: Direction,
    /// The other registry.
    pub remote: Arc<dyn RemoteEndpoint>,
    pub images: ImageSet,
    /// Platforms such as `linux/amd64`; without any, all of them.
    pub platforms: Vec<String>,
    /// The time between comparisons of all tags.
    pub every: Duration,
    /// Whether it also copies each push at once.
    pub is_on_push: bool,
    /// The limit in bytes per second.
    pub bandwidth: Option<u64>,
    /// Whether deletions of tags are passed on.
    pub deletes: bool,
}

impl Rule {
    /// The same for all rules between the same repositories, in either direction.
    fn ends(&self) -> String {
        let (from, to) = self.images.prefixes();
        let (own, other) = if self.direction == Direction::Push { (from, to) } else { (to, from) };
        format!("{own} {}/{other}", self.remote.name())
    }

    /// Names the records of its tags. Rules with the same ends share them, so that one does not send back what the other
    /// has brought. A move has its own, which outlast a change of the address.
    fn scope(&self) -> String {
        let text = match self.direction {
            Direction::MoveIn => format!("move {} {}", self.name, self.images.prefixes().1),
            Direction::Push | Direction::Pull => self.ends(),
        };
        format!("{:.16}", Digest::sha256(text.as_bytes()).hex())
    }

    fn job(&self) -> String {
        format!("{JOB_PREFIX}{}", self.name)
    }

    /// What it does, in words.
    #[must_use]
    pub fn description(&self) -> String {
        let ((from, to), remote) = (self.images.prefixes(), self.remote.name());
        let text = match self.direction {
            Direction::Push => format!("pushes to {remote}/{to}"),
            Direction::Pull => format!("pulls from {remote}/{from}"),
            Direction::MoveIn => format!("moves in from {remote}/{from}"),
        };
        text.trim_end_matches('/').to_owned()
    }

    /// Whether it copies from or into this repository of the registry.
    #[must_use]
    pub fn covers(&self, repository: &RepositoryName) -> bool {
        match self.direction {
            Direction::Push => self.images.inner(repository).is_some(),
            Direction::Pull | Direction::MoveIn => self.images.source_of(repository).is_some(),
        }
    }
}

/// A rule that runs until this is dropped.
struct Started {
    runner: Arc<Runner>,
    fall_through: Option<Arc<dyn Source>>,
    _stop: ShutdownTrigger,
}

/// The replication rules of a node.
pub struct Replication {
    runtime: Runtime,
    registry: InternalRegistry,
    ledger: Arc<dyn Ledger>,
    is_serving: watch::Receiver<bool>,
    is_live: watch::Receiver<bool>,
    started: Mutex<Vec<Started>>,
}

impl GuessedTimes for Replication {
    fn is_guessed(&self, repository: &RepositoryName, tag: &Tag, digest: &Digest) -> Result<bool, Error> {
        for runner in self.runners().iter().filter(|runner| runner.rule.direction != Direction::Push) {
            let record = runner.rows.record_of_target(&runner.rule, repository, tag)?;
            if record.is_some_and(|record| record.digest == *digest && record.is_guessed) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Replication {
    /// Starts to follow the ledger, until that ends. Rules wait until the node `is_serving`. Until it `is_live`, it does
    /// not even offer to run them.
    pub fn start(
        runtime: Runtime,
        registry: InternalRegistry,
        ledger: Arc<dyn Ledger>,
        metrics: &MetricRegistry,
        is_serving: watch::Receiver<bool>,
        is_live: watch::Receiver<bool>,
    ) -> Arc<Self> {
        let this =
            Arc::new(Self { runtime, registry, ledger, is_serving, is_live, started: Mutex::default() });
        changes::answer_members(&this);
        this.registry.retention().set_guessed_times(Arc::<Self>::downgrade(&this));
        metrics.register_collector(Box::new(metrics::RuleCollector(Arc::downgrade(&this))));
        this.runtime.spawn("follow changes for replication", changes::follow(this.clone()));
        this
    }

    /// Stops the rules that are not among these, and starts the new ones. Returns the sources for pulls of images that
    /// have not been moved in yet.
    pub fn replace(&self, rules: &[Arc<Rule>]) -> Vec<Arc<dyn Source>> {
        let mut started = self.started.lock();
        started.retain(|one| rules.iter().any(|rule| Arc::ptr_eq(rule, &one.runner.rule)));
        for rule in rules {
            if !started.iter().any(|one| Arc::ptr_eq(rule, &one.runner.rule)) {
                started.push(self.start_rule(rule.clone()));
            }
        }
        for Started { runner, .. } in
            started.iter().filter(|one| one.runner.rule.direction == Direction::Push)
        {
            let inbound = rules.iter().filter(|rule| rule.direction != Direction::Push);
            *runner.inbound.lock() =
                inbound.map(|rule| (rule.clone(), Rows::new(self.ledger.clone(), rule))).collect();
        }
        started.iter().filter_map(|one| one.fall_through.clone()).collect()
    }

    fn start_rule(&self, rule: Arc<Rule>) -> Started {
        let rows = Rows::new(self.ledger.clone(), &rule);
        let fall_through = (rule.direction == Direction::MoveIn)
            .then(|| Arc::new(FallThrough::new(rule.clone(), rows.clone())) as Arc<dyn Source>);
        let runner = Arc::new(Runner::new(self.runtime.clone(), self.registry.clone(), rule, rows));
        let ((stop, stopping), running) = (shutdown(), Box::pin(runner.clone().run(self.is_serving.clone())));
        let mut is_live = self.is_live.clone();
        let running = async move {
            if is_live.wait_for(|is_live| *is_live).await.is_ok() {
                running.await;
            }
        };
        self.runtime.spawn("replication rule", async move {
            tokio::select! {
                biased;
                () = stopping.requested() => {}
                () = running => {}
            }
        });
        Started { runner, fall_through, _stop: stop }
    }

    fn runners(&self) -> Vec<Arc<Runner>> {
        self.started.lock().iter().map(|one| one.runner.clone()).collect()
    }

    /// The state of each rule, whichever member runs it.
    pub fn statuses(&self) -> Vec<RuleStatus> {
        self.runners().iter().map(|runner| runner.status()).collect()
    }

    /// Has all tags of a rule compared and copied now. Returns the number of the request; `None` without such a rule.
    ///
    /// # Errors
    /// If the request cannot be stored.
    pub async fn request(&self, run: &RunRule) -> Result<Option<u64>, Error> {
        let Some(runner) = self.runners().into_iter().find(|runner| runner.rule.name == run.name) else {
            return Ok(None);
        };
        runner.request(run.confirm_deletions).await.map(Some)
    }
}
