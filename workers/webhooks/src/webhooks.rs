//! All webhooks that a node knows of, and the requests about them between the members of a swarm.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_meta::event::EVENTS_PAGE_MAX;
use dockless_meta::{CommandChanges, Ledger, LedgerError, Origin};
use dockless_oci::RepositoryName;
use dockless_registry::jobs::{Jobs, RepositoryQuestion, Topology, Unanswered};
use dockless_registry::{Author, Authors};
use dockless_runtime::{Lru, Runtime, Worker};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::deliveries::{Deliveries, Delivery};
use crate::follower::{Follower, NO_POSITION};
use crate::notification::{Change, event_id};
use crate::webhook::{JOB_PREFIX, Receiver, SendError};

/// Makes a member send a change to its receiver, for which it may wait 30 seconds.
pub(crate) const SEND: RepositoryQuestion<SendChange, ()> =
    RepositoryQuestion::new("webhook/send", Duration::from_secs(40));

/// Asks whether a member has delivered an event of its own. It is asked several times before another member takes over.
pub(crate) const PROGRESS: RepositoryQuestion<OwnEvent, DeliveryState> =
    RepositoryQuestion::new("webhook/progress", Duration::from_secs(5));

/// How often the node looks for new webhooks of other members.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The URLs of other members that are served. Each reads the ledger by itself.
const FOREIGN_MAX: usize = 100;

/// The accepted events of one URL that are remembered, to drop repetitions.
const ACCEPTED_MAX: usize = 10_000;

/// Tells whether a repository is a cache of another registry.
pub type IsMirrored = Box<dyn Fn(&RepositoryName) -> bool + Send + Sync>;

#[derive(Serialize, Deserialize)]
pub(crate) struct SendChange {
    pub(crate) job: String,
    pub(crate) change: Change,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct OwnEvent {
    pub(crate) job: String,
    pub(crate) id: String,
}

/// Whether the member that made a change has delivered it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DeliveryState {
    Done,
    Pending,
    /// It does not know the webhook.
    Unknown,
}

/// The state for one URL, while it has a follower.
struct Followed {
    position: Arc<AtomicU64>,
    /// The ids of the latest accepted events. Locked during a request, so the receiver gets one at a time.
    accepted: tokio::sync::Mutex<Lru<String, ()>>,
}

/// The webhooks of this node and of the other members of its swarm.
pub struct Webhooks {
    pub(crate) runtime: Runtime,
    pub(crate) ledger: Arc<dyn Ledger>,
    pub(crate) jobs: Arc<Jobs>,
    authors: Weak<Authors>,
    pub(crate) is_mirrored: IsMirrored,
    /// As in [`Webhooks::start`].
    pub(crate) since_ms: u64,
    deliveries: Arc<Deliveries>,
    receivers: Mutex<Vec<Arc<Receiver>>>,
    followed: Mutex<HashMap<String, Arc<Followed>>>,
}

impl Webhooks {
    /// Starts to serve the webhooks of other members, until the ledger ends. Changes that are dated before `since_ms`
    /// cause no events: the registry that this node replaces has reported them.
    pub fn start(
        runtime: Runtime,
        ledger: Arc<dyn Ledger>,
        jobs: Arc<Jobs>,
        authors: Weak<Authors>,
        is_mirrored: IsMirrored,
        since_ms: u64,
    ) -> Arc<Self> {
        let ((receivers, followed), deliveries) = (Default::default(), Deliveries::new(&jobs));
        let webhooks = Arc::new(Self {
            runtime,
            ledger,
            jobs,
            authors,
            is_mirrored,
            since_ms,
            deliveries,
            receivers,
            followed,
        });
        SEND.answer(&webhooks.jobs, &webhooks, |this, asker, SendChange { job, change }| async move {
            if change.repository != asker.repository {
                return Err(Unanswered::Refused);
            }
            // A member without that upstream takes the tags in the cache for pushes.
            if (this.is_mirrored)(&change.repository) {
                return Ok(());
            }
            this.send(&job, &change).await
        });
        PROGRESS.answer(&webhooks.jobs, &webhooks, |this, _, OwnEvent { job, id }| async move {
            this.progress(&job, &id).map_err(Unanswered::failed)
        });
        webhooks.runtime.spawn("webhooks of members", webhooks.clone().follow_members());
        webhooks
    }

    /// The latest attempt for each URL, at any member.
    pub async fn latest_deliveries(&self, urls: &[&str]) -> Vec<Option<Delivery>> {
        self.deliveries.latest(&self.jobs, urls).await
    }

    /// The author of a change in a command. An event goes out without one rather than late.
    pub(crate) async fn author(&self, command: &CommandChanges, number: usize) -> Author {
        let Some(authors) = self.authors.upgrade() else { return Author::default() };
        Box::pin(authors.of_change(command, number)).await.unwrap_or_default()
    }

    async fn follow_members(self: Arc<Self>) {
        let mut worker = Worker::every(&self.runtime, "following the webhooks of members", LOOK_EVERY);
        while worker.next_round().await && self.ledger.check() != Err(LedgerError::Stopped) {
            let workers = self.jobs.workers();
            let others = if workers.topology == Topology::Swarm { &workers.others[..] } else { &[] };
            let offered =
                others.iter().filter_map(|one| one.offers.as_ref()).flat_map(|offers| offers.keys());
            let jobs: BTreeSet<String> = offered.filter(|job| job.starts_with(JOB_PREFIX)).cloned().collect();
            // Also the own ones, in case one was added while its former follower ended.
            let own: Vec<String> = self.receivers.lock().iter().map(|one| one.job.clone()).collect();
            for job in jobs.into_iter().take(FOREIGN_MAX).chain(own) {
                self.follow(job);
            }
        }
    }

    /// Starts the follower for a URL, unless it runs.
    fn follow(self: &Arc<Self>, job: String) {
        let mut followed = self.followed.lock();
        if followed.contains_key(&job) {
            return;
        }
        let position = Arc::new(AtomicU64::new(NO_POSITION));
        let follower = Follower::new(self.clone(), job.clone(), position.clone());
        followed
            .insert(job.clone(), Arc::new(Followed { position, accepted: Lru::new(ACCEPTED_MAX).into() }));
        let this = self.clone();
        self.runtime.spawn("webhook", async move {
            follower.run().await;
            this.followed.lock().remove(&job);
            this.deliveries.0.lock().remove(&job);
        });
    }

    pub(crate) fn add(self: &Arc<Self>, receiver: &Arc<Receiver>) {
        self.receivers.lock().push(receiver.clone());
        self.follow(receiver.job.clone());
    }

    pub(crate) fn remove(&self, receiver: &Arc<Receiver>) {
        self.receivers.lock().retain(|other| !Arc::ptr_eq(other, receiver));
    }

    /// The entries for one URL in the settings of this node.
    pub(crate) fn receivers(&self, job: &str) -> Vec<Arc<Receiver>> {
        self.receivers.lock().iter().filter(|one| one.job == job).cloned().collect()
    }

    fn followed(&self, job: &str) -> Option<Arc<Followed>> {
        self.followed.lock().get(job).cloned()
    }

    /// Sends a change to a receiver of this node, unless that has accepted it before.
    pub(crate) async fn send(&self, job: &str, change: &Change) -> Result<(), Unanswered> {
        let receiver = self.receivers(job).into_iter().find(|one| one.filter.wants(change));
        let Some((receiver, followed)) = receiver.zip(self.followed(job)) else {
            return Err(Unanswered::failed("the settings of the webhook have changed"));
        };
        let accepted = followed.accepted.lock().await;
        if accepted.get(&change.id).is_none() {
            let sent = receiver.send(&self.runtime, change).await;
            let (at_ms, problem) =
                (self.runtime.clock.unix_ms(), sent.as_ref().err().map(SendError::explained));
            self.deliveries.0.lock().insert(job.to_owned(), Delivery { at_ms, problem });
            match sent {
                // Another attempt would get the same answer, and the receiver may have acted on this one.
                Err(error @ SendError::Redirect(..)) => {
                    let webhook = crate::without_secret(&receiver.settings.url);
                    tracing::warn!(webhook, problem = %error, "a webhook has not confirmed an event; it is not sent again");
                }
                sent => sent.map_err(Unanswered::failed)?,
            }
            accepted.insert(change.id.clone(), ());
        }
        Ok(())
    }

    /// Only the next commands are searched. An event behind them counts as done, so that two members never wait for
    /// each other.
    fn progress(&self, job: &str, id: &str) -> Result<DeliveryState, LedgerError> {
        let position = self.followed(job).map_or(NO_POSITION, |one| one.position.load(Ordering::Relaxed));
        if position == NO_POSITION {
            return Ok(DeliveryState::Unknown);
        }
        let commands = self.ledger.view()?.changes_after(position, EVENTS_PAGE_MAX)?;
        let is_pending = commands.iter().any(|command| {
            let mut own = command.changes.iter().filter(|(_, origin)| matches!(origin, Origin::Own(_)));
            own.any(|(change, origin)| event_id(command, change, *origin) == id)
        });
        Ok(if is_pending { DeliveryState::Pending } else { DeliveryState::Done })
    }
}
