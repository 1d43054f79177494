//! Measures whether a swarm is safe, that is, whether everything is copied to members that answer now.
//!
//! The result is used for the status, the list of problems and a metric, and when the node leaves or stops. A replica
//! counts once its member has confirmed it. The `share` module uses the same confirmations to decide when a new member
//! is ready.

pub(crate) mod share;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::RepositoryName;
use dockless_peers::{Locator, Peers, label};
use dockless_registry::Error;
use dockless_runtime::Worker;
use dockless_runtime::metric::Gauge;
use dockless_transport::Member;
use parking_lot::Mutex;

use crate::heartbeats::Heartbeats;
use crate::replication::{Replication, UnderReplicated};

pub(crate) use self::share::{Newcomers, Share};
/// The pause between two counts of the replicas. It grows by this much for every `COUNTED_AT_ONCE` repositories.
const COUNTED_EVERY: Duration = Duration::from_secs(4);
const COUNTED_AT_ONCE: usize = 10_000;

/// The maximum number of members that get a heartbeat before a count. Those that have been quiet longest are chosen.
const QUIET_MAX: usize = 4;

/// A machine without power may count as connected for this long.
const LOSS_NOTICED_WITHIN_MS: u64 = 60_000;

/// How long a stopping node waits for members to copy what only it has. Service managers must allow for it.
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(120);
const POLL_EVERY: Duration = Duration::from_millis(100);
const LOGGED_EVERY: Duration = Duration::from_secs(5);

/// Counts the replicas of what this node has.
pub(crate) struct Safety {
    pub(crate) peers: Arc<Peers>,
    pub(crate) heartbeats: Arc<Heartbeats>,
    pub(crate) locator: Arc<Locator>,
    pub(crate) replication: Arc<Replication>,
    pub(crate) newcomers: Newcomers,
    pub(crate) missing: Mutex<Missing>,
    /// The number of repositories in [`Missing::lasting`].
    pub(crate) metric: Gauge,
}

/// The repositories that lack replicas. Every push causes a brief shortage, so only a lasting shortage is a problem.
#[derive(Default)]
pub(crate) struct Missing {
    at_last_count: BTreeSet<RepositoryName>,
    /// The repositories that lacked replicas at the last two counts.
    lasting: BTreeSet<RepositoryName>,
}

/// The result of a count.
pub(crate) struct Census {
    /// `swarm.copies`, or the number of storage members if that is lower.
    pub(crate) wanted: usize,
    /// The repositories with fewer than `swarm.copies` replicas.
    pub(crate) short: Vec<UnderReplicated>,
    /// Whether too few members have the accounts and settings of this node.
    pub(crate) lacks_accounts: bool,
    /// The number of other storage members that have them.
    pub(crate) account_holders: usize,
}

impl Census {
    /// The repositories with fewer replicas than the swarm can have.
    pub(crate) fn missing(&self) -> impl Iterator<Item = &UnderReplicated> {
        self.short.iter().filter(|entry| entry.replicas.answering < self.wanted)
    }

    pub(crate) fn is_copied(&self) -> bool {
        self.missing().next().is_none() && !self.lacks_accounts
    }

    /// The repositories that, without this node, would lack more than one of their wanted replicas or have none left.
    pub(crate) fn relying_on_this_node(&self) -> impl Iterator<Item = &UnderReplicated> {
        self.short
            .iter()
            .filter(|entry| entry.replicas.others_answering < self.wanted.saturating_sub(1).max(1))
    }
}

impl Safety {
    /// Sends heartbeats and then counts the replicas, so that the result is fresh enough to decide whether a machine
    /// may be switched off.
    pub(crate) async fn measure(&self) -> Result<Census, Error> {
        let own = usize::from(!self.peers.is_cache());
        let wanted = self.wanted();
        // A sharer is a storage member that shares the accounts and settings with this node.
        let is_sharer = |member: &Member| {
            self.peers.sharing.shares_accounts && member.shares_accounts && !member.is_cache
        };
        let mut called = self.partners();
        let sharers = self
            .peers
            .connected()
            .into_iter()
            .filter(|member| is_sharer(member) && self.peers.answers(member));
        called.extend(sharers.take(wanted).map(|member| member.node));
        let answers = self.heartbeats.call(called).await;
        let account_holders = answers
            .iter()
            .filter(|(node, has_same)| **has_same && is_sharer(&self.peers.member(node)))
            .count();
        let known_sharers = self.peers.discovery.select(|member| is_sharer(member).then_some(())).len();
        let census = Census {
            wanted,
            lacks_accounts: account_holders < known_sharers.min(wanted.saturating_sub(own).max(1)),
            account_holders,
            short: self.replication.under_replicated(Some(&answers.into_keys().collect()))?,
        };
        // Clear the shortages that have ended. Only the regular count adds new ones.
        let short_now = BTreeSet::from_iter(census.missing().map(|entry| &entry.repository));
        let mut missing = self.missing.lock();
        missing.at_last_count.retain(|name| short_now.contains(name));
        missing.lasting.retain(|name| short_now.contains(name));
        self.metric.set(missing.lasting.len() as i64);
        Ok(census)
    }

    /// The number of repositories that have lacked replicas for some seconds, and the first of them.
    pub(crate) fn lasting_shortage(&self) -> Option<(usize, RepositoryName)> {
        let lasting = &self.missing.lock().lasting;
        Some((lasting.len(), lasting.first()?.clone()))
    }

    fn wanted(&self) -> usize {
        self.peers.known_storage_members().clamp(1, self.peers.sharing.settings.copies.max(1))
    }

    /// The members that hold or get replicas of this node's repositories.
    fn partners(&self) -> BTreeSet<NodeId> {
        self.locator.replicas().partners().into_keys().collect()
    }

    /// Whether a storage member is silent, but not yet known to be down.
    fn may_return(&self, member: &Member) -> bool {
        let is_silent = member.connected && !member.is_cache && !self.peers.answers(member);
        is_silent && !self.peers.is_down(&member.node)
    }

    /// Counts regularly, until the node leaves the swarm.
    pub(crate) async fn keep_counting(self: Arc<Self>) {
        let period = || COUNTED_EVERY * (1 + self.replication.repository_count() / COUNTED_AT_ONCE) as u32;
        let mut worker =
            Worker::every(&self.peers.runtime, "counting replicas", period()).first_after(period());
        while worker.next_round().await {
            worker.record(&self.count().await);
            worker.set_period(period());
        }
    }

    async fn count(&self) -> Result<(), Error> {
        let mut quiet =
            Vec::from_iter(self.partners().into_iter().map(|node| (self.peers.quiet_for(&node), node)));
        quiet.retain(|(time, node)| *time > COUNTED_EVERY && self.peers.member(node).connected);
        quiet.sort_unstable();
        self.heartbeats.call(quiet.into_iter().rev().take(QUIET_MAX).map(|(_, node)| node).collect()).await;
        self.forget_replaced().await;
        let short = self.replication.under_replicated(None)?;
        let census = Census { wanted: self.wanted(), short, lacks_accounts: false, account_holders: 0 };
        let short_now = BTreeSet::from_iter(census.missing().map(|entry| entry.repository.clone()));
        let mut missing = self.missing.lock();
        *missing = Missing { lasting: &short_now & &missing.at_last_count, at_last_count: short_now };
        self.metric.set(missing.lasting.len() as i64);
        Ok(())
    }

    /// Forgets each lost member whose machine now answers under a new id, for example because its disk was replaced.
    async fn forget_replaced(&self) {
        let lost = self.peers.discovery.select(|member| (!member.is_reachable()).then(|| member.clone()));
        for old in lost.iter().filter(|old| !old.name.is_empty()) {
            let is_successor = |new: &Member| {
                new.connected
                    && new.name == old.name
                    && old.addresses.first().is_some_and(|address| new.addresses.contains(address))
                    && new.met_ms > old.met_ms
                    && new.met_ms + LOSS_NOTICED_WITHIN_MS >= old.seen_ms
            };
            let has_successor =
                !self.peers.discovery.select(|new| is_successor(new).then_some(())).is_empty();
            if has_successor && self.peers.registry.retention().note_lost_uses().await.is_ok() {
                tracing::info!(member = %label(old), "a new member has the name and address of a lost one, which is forgotten");
                self.peers.note_replacement(old);
            }
        }
    }

    /// Waits while members copy what only this node has. Returns the repositories that no other member has confirmed.
    pub(crate) async fn hand_over(&self) -> Result<Vec<RepositoryName>, Error> {
        let clock = &self.peers.runtime.clock;
        let until = clock.monotonic() + HANDED_OVER_WITHIN;
        let mut log_at = clock.monotonic() + LOGGED_EVERY / 5;
        loop {
            let mut unconfirmed = self.replication.under_replicated(None)?;
            unconfirmed.retain(|entry| entry.replicas.others == 0);
            let now = clock.monotonic();
            let is_interrupted = || self.peers.connected().iter().any(|member| self.may_return(member));
            let is_copying = unconfirmed.iter().any(|entry| entry.is_copying);
            let is_worth_waiting = is_copying || (!unconfirmed.is_empty() && is_interrupted());
            if now > until || !is_worth_waiting {
                return Ok(unconfirmed.into_iter().map(|entry| entry.repository).collect());
            }
            self.replication.hurry(unconfirmed.iter().map(|entry| &entry.repository));
            if now > log_at {
                log_at = now + LOGGED_EVERY;
                let repositories = unconfirmed.len();
                let first = &unconfirmed[0].repository;
                let seconds_left = until.saturating_sub(now).as_secs();
                tracing::info!(repositories, %first, seconds_left, "stopping: other members are copying what only this node has");
            }
            clock.sleep(POLL_EVERY).await;
        }
    }
}
