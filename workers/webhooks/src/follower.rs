//! Follows the ledger for one URL, and has each change delivered before it turns to the next.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dockless_meta::{CommandChanges, LedgerError, NodeId, Origin, View, WebhookCursor};
use dockless_registry::jobs::{Topology, Unanswered, Worker, Workers};
use dockless_runtime::{Backoff, ProblemKind, timeout};
use serde::Deserialize as _;

use crate::notification::Change;
use crate::webhook::Filter;
use crate::webhooks::{DeliveryState, OwnEvent, PROGRESS, SEND, SendChange, Webhooks};

/// The delays after a request that failed.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));

/// The delays between the requests whether another member has delivered its change.
const ASK_AGAIN: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// How often a node that does not deliver looks whether it has to.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The commands that are read at once.
const COMMANDS_AT_ONCE: usize = 200;

/// Replication brings a change within this time. A later one came with a pull or a new replica, and is no news.
const REPLICATED_WITHIN_MS: u64 = 60_000;

/// How long a member may be unreachable before another one delivers its changes. A restart takes less.
const TAKE_OVER_AFTER: Duration = Duration::from_secs(15);

/// How long a webhook may be in the settings of no member before its place in the ledger is forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(10);

/// The delay with which the cursor moves past changes that other members delivered.
const SAVE_AFTER: Duration = Duration::from_secs(2);

const UNDELIVERED: ProblemKind = ProblemKind::warning(
    "webhook",
    "cannot deliver an event to a webhook",
    "its later events wait, and the oldest are dropped in the end",
    "repair the receiver, or correct or remove the webhook",
);

/// The position of a follower that has not read its cursor.
pub(crate) const NO_POSITION: u64 = u64::MAX;

/// Why a follower stops reading.
enum Ended {
    /// Another member of the cluster delivers now, or no member has the webhook.
    Inactive,
    /// The ledger has ended, or cannot be read at present.
    Ledger(LedgerError),
}

impl From<LedgerError> for Ended {
    fn from(error: LedgerError) -> Self {
        Self::Ledger(error)
    }
}

/// Has the changes of this ledger delivered to one URL, which may be in the settings of other members only.
pub(crate) struct Follower {
    webhooks: Arc<Webhooks>,
    job: String,
    /// The last command that is done.
    position: Arc<AtomicU64>,
    /// The URL, if it has been in the settings of this node.
    url: Option<String>,
    /// Whether `position` counts the commands of a cluster.
    is_of_cluster: bool,
    /// Since when members have not answered about their changes.
    silent: HashMap<NodeId, Duration>,
}

impl Follower {
    pub(crate) fn new(webhooks: Arc<Webhooks>, job: String, position: Arc<AtomicU64>) -> Self {
        Self { webhooks, job, position, url: None, is_of_cluster: false, silent: HashMap::new() }
    }

    /// Runs until the ledger ends, or no member has the webhook any more.
    pub(crate) async fn run(mut self) {
        let (runtime, mut backoff) = (self.webhooks.runtime.clone(), RETRY);
        let mut offered_at = runtime.clock.monotonic();
        loop {
            let (was_active, ended) = (self.workers().is_ok(), self.follow().await);
            let pause = match ended {
                Ok(()) | Err(Ended::Ledger(LedgerError::Stopped)) => return,
                Err(Ended::Inactive) => LOOK_EVERY,
                Err(Ended::Ledger(error)) => {
                    let pause = backoff.next_delay(&*runtime.entropy);
                    tracing::warn!(webhook = self.name(), %error, again_in = ?pause, "cannot read the changes for a webhook");
                    pause
                }
            };
            let (workers, now) = (self.webhooks.jobs.workers(), runtime.clock.monotonic());
            let may_be_offered = !workers.is_settled || !workers.knows_all_offers();
            if was_active || may_be_offered || workers.all().any(|one| self.is_offered_by(one)) {
                offered_at = now;
            } else if offered_at + FORGET_AFTER <= now {
                return self.forget().await;
            }
            runtime.clock.sleep(pause).await;
        }
    }

    /// Its name in the log.
    fn name(&self) -> String {
        self.url.as_deref().map_or_else(|| self.job.clone(), crate::without_secret)
    }

    fn is_offered_by(&self, worker: &Worker) -> bool {
        !worker.details(&self.job).is_empty()
    }

    fn filters<'a>(&self, worker: &'a Worker) -> impl Iterator<Item = Filter> + use<'a> {
        worker.details(&self.job).iter().filter_map(|details| Filter::deserialize(details).ok())
    }

    /// The members that may deliver, if this node has to follow its ledger now.
    fn workers(&self) -> Result<Workers, Ended> {
        if self.webhooks.ledger.check() == Err(LedgerError::Stopped) {
            return Err(LedgerError::Stopped.into());
        }
        let mut workers = self.webhooks.jobs.workers();
        let is_active = if workers.topology == Topology::Cluster {
            let ranked = workers.ranked(&self.job, |one| self.is_offered_by(one));
            let is_chosen = ranked.first().is_some_and(|first| workers.is_own(first));
            workers.others.clear();
            is_chosen && workers.is_settled
        } else {
            workers.all().any(|one| self.is_offered_by(one))
        };
        if is_active { Ok(workers) } else { Err(Ended::Inactive) }
    }

    async fn follow(&mut self) -> Result<(), Ended> {
        let webhooks = self.webhooks.clone();
        let (clock, workers) = (&*webhooks.runtime.clock, self.workers()?);
        let mut applied = webhooks.ledger.applied();
        let (mut after, mut save_at) = (self.begin(&workers).await?, None);
        loop {
            self.position.store(after, Ordering::Relaxed);
            // A node that joins a cluster gets another ledger.
            if (self.workers()?.topology == Topology::Cluster) != self.is_of_cluster {
                return Err(Ended::Inactive);
            }
            if save_at.take_if(|at| *at <= clock.monotonic()).is_some() {
                self.save(after).await?;
            }
            applied.mark_unchanged();
            let read = webhooks.ledger.view()?.changes_after(after, COMMANDS_AT_ONCE);
            let commands = match read {
                Err(LedgerError::Trimmed { first }) => {
                    tracing::warn!(
                        webhook = self.name(),
                        "a webhook was unreachable for too long; older events are no longer kept and were not delivered"
                    );
                    after = first.saturating_sub(1);
                    continue;
                }
                read => read?,
            };
            if commands.is_empty()
                && matches!(timeout(clock, LOOK_EVERY, applied.changed()).await, Ok(Err(_)))
            {
                return Ok(());
            }
            for command in commands {
                after = command.index;
                if self.deliver_all(command, &mut save_at).await? {
                    self.save(after).await?;
                }
                self.position.store(after, Ordering::Relaxed);
            }
        }
    }

    /// Has the changes of one command delivered; returns whether this node delivered any.
    async fn deliver_all(
        &mut self,
        command: CommandChanges,
        save_at: &mut Option<Duration>,
    ) -> Result<bool, Ended> {
        let mut has_delivered = false;
        for (number, (change, origin)) in command.changes.iter().enumerate() {
            let arrived_ms = command.time_ms.unwrap_or_default();
            let is_old = matches!(origin, Origin::Merged(stamp) if stamp.time_ms.saturating_add(REPLICATED_WITHIN_MS) < arrived_ms);
            if is_old
                || arrived_ms < self.webhooks.since_ms
                || (self.webhooks.is_mirrored)(&change.repository)
            {
                continue;
            }
            let change = Change::new(&command, change, *origin, &self.webhooks.ledger.view()?)?;
            if let Origin::Merged(stamp) = origin {
                save_at.get_or_insert(self.webhooks.runtime.clock.monotonic() + SAVE_AFTER);
                if !self.must_take_over(&change, stamp.node).await? {
                    continue;
                }
            }
            let workers = self.workers()?;
            if workers.all().any(|one| self.wants(&workers, one, &change)) {
                let change = change.by(self.webhooks.author(&command, number).await);
                has_delivered |= self.deliver(&change).await?;
            }
        }
        Ok(has_delivered)
    }

    /// Whether a member has a webhook for a change, and may learn of it.
    fn wants(&self, workers: &Workers, worker: &Worker, change: &Change) -> bool {
        self.filters(worker).any(|filter| filter.wants(change))
            && (workers.is_own(worker) || self.webhooks.jobs.shares_with(&worker.id, &change.repository))
    }

    /// Waits until the member that made a change has delivered it, or must be assumed not to. That also keeps the
    /// events for one tag in order.
    async fn must_take_over(&mut self, change: &Change, origin: NodeId) -> Result<bool, Ended> {
        let (webhooks, member, mut backoff) = (self.webhooks.clone(), origin.to_string(), ASK_AGAIN);
        let clock = &webhooks.runtime.clock;
        loop {
            let workers = self.workers()?;
            if member == workers.own.id || !workers.all().any(|one| self.wants(&workers, one, change)) {
                return Ok(false);
            }
            let asked_at = clock.monotonic();
            let request = OwnEvent { job: self.job.clone(), id: change.id.clone() };
            let progress = match PROGRESS.ask(&webhooks.jobs, &member, &change.repository, &request).await {
                // A member that refuses passes on nothing.
                Err(Unanswered::Refused) => return Ok(true),
                answer => answer.unwrap_or(DeliveryState::Unknown),
            };
            if progress != DeliveryState::Unknown {
                self.silent.remove(&origin);
            } else if *self.silent.entry(origin).or_insert(asked_at) + TAKE_OVER_AFTER <= clock.monotonic() {
                return Ok(true);
            }
            if progress == DeliveryState::Done {
                return Ok(false);
            }
            clock.sleep(backoff.next_delay(&*webhooks.runtime.entropy)).await;
        }
    }

    /// Has a change sent until it is accepted; returns false if no webhook wants it. All members turn to the same one
    /// first, which therefore can drop repetitions.
    async fn deliver(&self, change: &Change) -> Result<bool, Ended> {
        let (webhooks, mut backoff, mut failures) = (&self.webhooks, RETRY, 0);
        let (mut refusing, reporter) = (Vec::<String>::new(), webhooks.runtime.reporter());
        loop {
            let workers = self.workers()?;
            let wants = |one: &Worker| self.wants(&workers, one, change) && !refusing.contains(&one.id);
            if !workers.all().any(wants) {
                return Ok(false);
            }
            // The next member may reach a receiver that this one does not.
            let ranked = workers.ranked(&self.job, wants);
            let sent = match ranked.get(failures % ranked.len().max(1)).copied() {
                None => Err(Unanswered::failed("the members with this webhook are unreachable")),
                Some(member) if workers.is_own(member) => webhooks.send(&self.job, change).await,
                Some(member) => {
                    let request = SendChange { job: self.job.clone(), change: change.clone() };
                    let sent = SEND.ask(&webhooks.jobs, &member.id, &change.repository, &request).await;
                    if matches!(sent, Err(Unanswered::Refused)) {
                        refusing.push(member.id.clone());
                        continue;
                    }
                    sent
                }
            };
            let Err(error) = sent else { return Ok(true) };
            failures += 1;
            let pause = backoff.next_delay(&*webhooks.runtime.entropy);
            tracing::warn!(webhook = self.name(), problem = %error, again_in = ?pause, "cannot deliver an event to a webhook; retrying");
            reporter.replace([UNDELIVERED.with(format_args!("{}: {error}", self.name()))]);
            webhooks.runtime.clock.sleep(pause).await;
        }
    }

    /// The cursors under which the position may be stored: by URL, if this node knows it, and by job. The first counts.
    fn cursors(&mut self) -> Vec<WebhookCursor> {
        if self.url.is_none() {
            self.url = self.webhooks.receivers(&self.job).first().map(|one| one.settings.url.clone());
        }
        self.url.iter().chain([&self.job]).map(|name| WebhookCursor::new(name)).collect()
    }

    /// The last command that is done.
    async fn begin(&mut self, workers: &Workers) -> Result<u64, Ended> {
        let was_of_cluster =
            std::mem::replace(&mut self.is_of_cluster, workers.topology == Topology::Cluster);
        if was_of_cluster != self.is_of_cluster {
            self.position.store(NO_POSITION, Ordering::Relaxed);
        }
        let begin = {
            // The cursor is behind by the changes that no webhook wanted.
            let mut stored = Some(self.position.load(Ordering::Relaxed)).filter(|at| *at != NO_POSITION);
            let view = self.webhooks.ledger.view()?;
            for cursor in self.cursors() {
                stored = stored.max(cursor.position(&view)?);
            }
            if let Some(stored) = stored {
                return Ok(stored);
            }
            self.first_position(workers, &view)?
        };
        self.save(begin).await?;
        Ok(begin)
    }

    /// Where a new webhook begins. This node learns of those of other members a moment after they were started.
    fn first_position(&self, workers: &Workers, view: &View) -> Result<u64, LedgerError> {
        let mut position = view.index();
        let (own, is_cluster) = (self.webhooks.receivers(&self.job), workers.topology == Topology::Cluster);
        // A node that joins a cluster gets another ledger, so there its own webhooks go by their time too.
        let own_times = own.iter().filter(|_| is_cluster).map(|one| one.filter.since_ms);
        let times = workers.others.iter().flat_map(|one| self.filters(one)).map(|one| one.since_ms);
        if let Some(since_ms) = times.chain(own_times).min() {
            let now_ms = self.webhooks.runtime.clock.unix_ms();
            let since_ms = since_ms.max(now_ms.saturating_sub(REPLICATED_WITHIN_MS));
            let past = view.past_commands(None, usize::MAX)?.commands;
            let first = past.iter().take_while(|command| command.time_ms >= Some(since_ms)).last();
            position = first.map_or(position, |command| command.index - 1);
        }
        Ok(own.iter().filter(|_| !is_cluster).map(|one| one.begun_after).fold(position, u64::min))
    }

    async fn save(&mut self, index: u64) -> Result<(), Ended> {
        let cursor = self.cursors().remove(0);
        let command = cursor.move_to(&self.webhooks.ledger.view()?, index)?;
        match self.webhooks.ledger.submit(command).await {
            Err(LedgerError::Stopped) => Err(LedgerError::Stopped.into()),
            Err(error) => {
                tracing::debug!(%error, "cannot store the progress of a webhook; some events may be delivered twice");
                Ok(())
            }
            Ok(_) => Ok(()),
        }
    }

    /// Deletes the cursors, so that a later webhook with this URL is a new one.
    async fn forget(&mut self) {
        for cursor in self.cursors() {
            let command = self.webhooks.ledger.view().and_then(|view| cursor.delete(&view));
            if let Ok(Some(command)) = command
                && let Err(error) = self.webhooks.ledger.submit(command).await
            {
                tracing::debug!(%error, "cannot delete the progress of a removed webhook; it continues there if it returns");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use dockless_meta::{Applied, Command, Event, Ledger, MemoryLedger};
    use dockless_runtime::Runtime;

    use super::*;
    use crate::{Settings, Webhook};

    /// A ledger whose first view fails, as while its node joins a cluster.
    struct Joining(Arc<MemoryLedger>, AtomicBool);

    #[dockless_runtime::async_trait]
    impl Ledger for Joining {
        async fn submit_at(&self, command: Command, time_ms: Option<u64>) -> Result<Applied, LedgerError> {
            self.0.submit_at(command, time_ms).await
        }

        fn check(&self) -> Result<(), LedgerError> {
            self.0.check()
        }

        fn view(&self) -> Result<View, LedgerError> {
            if self.1.swap(true, Ordering::Relaxed) {
                self.0.view()
            } else {
                Err(LedgerError::Unavailable("joining".to_owned()))
            }
        }

        fn applied(&self) -> tokio::sync::watch::Receiver<u64> {
            self.0.applied()
        }

        async fn events(&self, after: u64, limit: usize) -> Result<Vec<(u64, Event)>, LedgerError> {
            self.0.events(after, limit).await
        }

        async fn stop(&self) -> Result<(), LedgerError> {
            self.0.stop().await
        }
    }

    #[tokio::test]
    async fn a_webhook_continues_after_an_error_of_the_ledger() {
        let (runtime, ledger, url) = (Runtime::real(), MemoryLedger::new(), "http://127.0.0.1:1/hook");
        let mut applied = ledger.applied();
        let joining = Arc::new(Joining(ledger.clone(), AtomicBool::new(false)));
        let settings = Settings { url: url.to_owned(), ..Settings::default() };
        let webhooks = Webhooks::start(
            runtime.clone(),
            joining,
            dockless_registry::jobs::Jobs::new(runtime.clock.clone()),
            std::sync::Weak::new(),
            Box::new(|_| false),
            0,
        );
        let webhook = Webhook::new(&webhooks, settings).unwrap();
        runtime.spawn("webhook", webhook.run());
        timeout(&*runtime.clock, Duration::from_secs(60), applied.changed()).await.unwrap().unwrap();
        assert!(WebhookCursor::new(url).position(&ledger.view().unwrap()).unwrap().is_some());
    }
}
