//! Keeps the accounts and settings that a member shares with its swarm (the shared rows) in sync with the other
//! members.
//!
//! A *rotation* replaces the swarm's secret, and may *exclude* members. A signing key is *exposed* if an excluded
//! member knows it. A member's *session* lasts until it restarts or returns after an absence.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use dockless_accounts::{ASKED_AT_ONCE, Exchange, ExchangeError, SEARCH, Search};
use dockless_meta::{LedgerError, NodeId};
use dockless_runtime::{Lru, Worker, timeout};
use dockless_transport::Member;
use futures_util::future::join_all;
use tokio::sync::watch;

use crate::connection::Connection;
use crate::rotation::{News, ROTATION_DELAY};
use crate::rotator::Rotator;

/// How often the process records that it is not paused, and how often it looks for work if nothing wakes it.
const TICK: Duration = Duration::from_millis(500);

/// How long a member waits after connecting before it replaces exposed keys. The wait lets the member that made the
/// exclusion replace them first.
const KEYS_REPLACED_WITHIN: Duration = Duration::from_secs(5);

/// The size of a swarm up to which all members are connected to each other.
const ALL_CONNECTED_UP_TO: usize = 49;

/// The number of members whose session is remembered: more than a node knows.
const GREETED_MAX: usize = 2_048;

/// Keeps the shared rows current, for as long as the process runs.
pub(crate) struct AccountUpkeep {
    connection: Arc<Connection>,
    rotator: Arc<Rotator>,
}

impl AccountUpkeep {
    /// Starts the tasks that keep the shared rows current.
    pub(crate) fn start(connection: Arc<Connection>, rotator: Arc<Rotator>) {
        let runtime = connection.runtime.clone();
        Worker::every(&runtime, "detecting pauses of the process", TICK).spawn(
            &connection.accounts,
            async |accounts| {
                accounts.freshness.tick();
                Ok::<_, Infallible>(())
            },
        );
        runtime.spawn("shared accounts", Self { connection, rotator }.keep_accounts_current());
    }

    async fn keep_accounts_current(self) {
        let clock = &*self.connection.runtime.clock;
        let greeted = Lru::new(GREETED_MAX);
        let mut worker = Worker::every(&self.connection.runtime, "updating the shared accounts", TICK);
        let mut membership = None;
        while worker.next_round_or(self.until_woken(membership.take())).await {
            // Reconnect if the members have an outdated description of this node.
            if self.connection.is_misannounced() {
                // Wait before reconnecting: the response to the member that caused the change may use the old
                // connection.
                clock.sleep(ROTATION_DELAY).await;
                if let Err(error) = self.connection.announce_anew().await {
                    tracing::error!(%error, "reconnecting to the swarm with other logins failed; restart the node");
                }
            }
            let mut result = Ok(None);
            if let Some(exchange) = self.connection.accounts.exchange() {
                membership = Some(exchange.peers.discovery.changes());
                let maintaining = Box::pin(self.maintain(&exchange, &greeted));
                result = exchange.peers.until_stopped(maintaining).await.unwrap_or(Ok(None));
            }
            worker.record(&result);
            if let Ok(Some(news)) = result {
                self.rotator.act_on(news).await;
            }
        }
    }

    /// Waits until the accounts need work, or the membership changes.
    async fn until_woken(&self, membership: Option<watch::Receiver<impl Send + Sync>>) {
        tokio::select! {
            () = self.connection.accounts.wake.notified() => {}
            Some(()) = async { membership?.changed().await.ok() } => {}
        }
    }

    /// Compares the rows with those of members that have returned, or whose rows are known to differ. If it turns out
    /// that the swarm's secret was replaced, returns a member's news of that rotation.
    async fn maintain(
        &self,
        exchange: &Exchange,
        greeted: &Lru<NodeId, (u64, u64)>,
    ) -> Result<Option<News>, LedgerError> {
        if !exchange.peers.client.confirmed().await {
            return Ok(None);
        }
        let store = &self.connection.accounts.store;
        let freshness = &self.connection.accounts.freshness;
        if self.connection.accounts.is_unconfirmed() {
            let Some(running) = self.connection.running() else { return Ok(None) };
            exchange.confirm_swarm(&running.token).await;
        }
        if !store.is_sharing() {
            return Ok(None);
        }
        if store.is_distrusted() && !exchange.begin_again(&exchange.sharers()).await {
            return Ok(None);
        }
        let now_ms = self.connection.runtime.clock.unix_ms();
        let needs_tidying = store.read(|table| table.has_expired_tombstones(now_ms)).await != Some(false);
        // A failure does not end the round, because the requests of clients wait for the steps below.
        let mut result = Ok(());
        if needs_tidying {
            result = store.edit(move |table, _| table.forget_tombstones(now_ms)).await.map(drop);
        }

        // Choose the members to compare with. For each member, `greeted` has the member's session and this node's
        // instance id from when the member was last considered.
        let mut due = self.connection.accounts.take_differing();
        let own_instance = exchange.peers.discovery.instance();
        let members = exchange.sharers();
        // In a large swarm, lookups meet new members all the time, and gossip has already brought these members up to
        // date. So compare only with members that have returned, unless this node was out of touch.
        let greets_all = members.len() < ALL_CONNECTED_UP_TO || freshness.is_out_of_touch();
        // A member has returned if its session began more than a second after this node first met it.
        let has_returned = |member: &Member| member.session_ms > member.met_ms + 1_000;
        for member in members.iter().filter(|member| member.is_ready()) {
            if greeted.get(&member.node) != Some((member.session_ms, own_instance)) {
                greeted.insert(member.node, (member.session_ms, own_instance));
                let is_due = due.len() < ASKED_AT_ONCE && (greets_all || has_returned(member));
                if is_due {
                    due.insert(member.node);
                }
            }
        }
        if !due.is_empty() && freshness.is_out_of_touch() {
            freshness.doubt();
        }

        // If the rows may be stale and requests are waiting for current ones, search for members to catch up with.
        if let Some(doubts) = freshness.pending() {
            match exchange.search().await {
                Search::Interrupted => return Ok(None),
                // No member answered, perhaps because the secret was replaced. Ask for news of a rotation.
                Search::Alone => {
                    let Some(secrets) = self.connection.running().map(|running| running.secrets.clone())
                    else {
                        return Ok(None);
                    };
                    if let Ok(Some(news)) =
                        timeout(&*self.connection.runtime.clock, SEARCH, secrets.ask(0)).await
                    {
                        return Ok(Some(news));
                    }
                }
                Search::Done => {}
            }
            exchange.add_missing_rows(self.connection.exclusions()).await;
            exchange.note_isolation();
            freshness.clear(doubts);
        }

        let repairs = due.iter().map(|node| async move {
            match exchange.repair(node).await {
                Ok((changed, _)) => drop(exchange.pass_on(changed, Vec::new(), Duration::ZERO)),
                Err(error) => {
                    tracing::debug!(member = ?node, %error, "comparing the accounts with a member failed");
                    // Pause: each comparison makes the member compare too, so a full disk would keep both nodes busy.
                    if matches!(error, ExchangeError::Unstored(_)) {
                        self.connection.runtime.clock.sleep(TICK).await;
                    }
                }
            }
        });
        join_all(repairs).await;
        // Replace exposed keys: the other side of a partition may have made its keys without knowing of all exclusions.
        let has_waited = exchange
            .peers
            .joined_at
            .is_none_or(|at| self.connection.runtime.clock.monotonic() > at + KEYS_REPLACED_WITHIN);
        if has_waited {
            result =
                result.and(self.connection.accounts.replace_exposed_keys(self.connection.exclusions()).await);
        }
        exchange.add_missing_rows(self.connection.exclusions()).await;
        exchange.note_isolation();
        result.map(|()| None)
    }
}
