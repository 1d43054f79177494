//! Decides a node's standing: whether it shares the accounts of its swarm, and whether its copy is current.
//!
//! A node must not admit a client based on accounts that its swarm may have changed. So it answers clients only while
//! its [`Standing`] is `Current`. In any other standing a request waits for the catch-up, and is refused if that fails.
//!
//! Example: a user is removed while a member is off. After its start the member is `Behind`, and that user's pull waits.
//! Once the member has the changes of the others, it is `Current`, and refuses the login.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dockless_meta::LedgerError;
use dockless_peers::fingerprint;
use dockless_registry::access::merge::Table;
use dockless_runtime::timeout;
use dockless_transport::SwarmToken as Token;

use super::SharedAccounts;
use crate::accounts::Announced;
use crate::accounts::freshness::NotCaughtUp;

/// How long a request waits for a catch-up.
const WAIT_MAX: Duration = Duration::from_secs(15);

/// Whether a node may use its copy of the accounts to admit clients, and if not, why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// The accounts are current, or the node is in no swarm.
    Current,
    /// The node has not yet told the members that it has started or stopped requiring logins or sharing accounts.
    Unannounced,
    /// The node may have missed changes.
    Behind,
    /// The swarm needs logins, and this node has not switched them on yet.
    WithoutLogins,
    /// The node knows that it cannot rely on its accounts.
    Refusing(NotCaughtUp),
}

impl SharedAccounts {
    /// Whether this node has the accounts, settings, keys and jobs of its swarm.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        self.store.is_sharing()
    }

    /// Whether clients can be answered without [`SharedAccounts::catch_up`].
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        self.standing() == Standing::Current
    }

    fn standing(&self) -> Standing {
        let Some(announced) = *self.announced.lock() else { return Standing::Current };
        if announced != self.to_announce() {
            return Standing::Unannounced;
        }
        let follows_swarm = self.is_shared() || self.is_unconfirmed();
        if follows_swarm && self.freshness.pending().is_some() {
            return Standing::Behind;
        }
        if self.store.needs_logins() && self.access.accounts().is_none() {
            return Standing::WithoutLogins;
        }
        self.problem().map_or(Standing::Current, Standing::Refusing)
    }

    /// Waits until this node has applied the changes of accounts and settings that it may have missed.
    pub async fn catch_up(&self) -> Result<(), NotCaughtUp> {
        let clock = &self.runtime.clock;
        let until = clock.monotonic() + WAIT_MAX;
        self.wake.notify_one();
        loop {
            // Subscribe before the check, so that no later change is missed.
            let changed = self.changed.notified();
            if self.is_caught_up() {
                return Ok(());
            }
            let problem = self.problem();
            // Keep waiting while the accounts are distrusted (they may have changes from an excluded machine), because
            // the accounts of another member can replace them.
            // A new member that is fetching its first rows will soon have them.
            let is_fetching = problem == Some(NotCaughtUp::Unreached) && self.freshness.pending().is_some();
            let is_lasting =
                !is_fetching && problem.is_some_and(|problem| problem != NotCaughtUp::Distrusted);
            let left = until.saturating_sub(clock.monotonic());
            if is_lasting || left.is_zero() {
                return Err(problem.unwrap_or(NotCaughtUp::Behind));
            }
            let _checked_again = timeout(&**clock, left, changed).await;
        }
    }

    /// Why this node refuses clients for now.
    pub fn problem(&self) -> Option<NotCaughtUp> {
        if self.is_shared() && self.freshness.is_unreached() {
            return Some(NotCaughtUp::Unreached);
        }
        if !self.is_shared() || !self.access.required() {
            return None;
        }
        if self.store.is_distrusted() {
            return Some(NotCaughtUp::Distrusted);
        }
        self.freshness.problem()
    }

    /// What the node would tell the members now.
    pub fn to_announce(&self) -> Announced {
        Announced { has_logins: self.access.required(), shares_accounts: self.is_shared() }
    }

    /// Waits until enough members have stored a change of the shared rows `keys`: as many as must store a pushed image.
    pub async fn acknowledge_rows(self: &Arc<Self>, keys: &BTreeSet<String>) -> Result<(), LedgerError> {
        let clock = &self.runtime.clock;
        let until = clock.monotonic() + WAIT_MAX;
        // Retry in a loop: the node may reconnect meanwhile, even because of this change.
        loop {
            let changed = self.changed.notified();
            if !self.is_shared() {
                return Ok(());
            }
            let spreading = self.spreading.read().await;
            if let Some(exchange) = self.exchange()
                && let Some(outcome) = exchange.peers.until_stopped(exchange.acknowledge(keys)).await
            {
                return outcome;
            }
            drop(spreading);
            let left = until.saturating_sub(clock.monotonic());
            if left.is_zero() {
                let why = "this node is reconnecting to its swarm; the change is made here, and reaches the others later";
                return Err(LedgerError::Unavailable(why.to_owned()));
            }
            let _checked_again = timeout(&**clock, left, changed).await;
        }
    }

    /// Decides whether the node shares the accounts of the swarm that it is about to connect to. `before_first` runs
    /// just before a new member starts sharing.
    pub async fn enter(
        &self,
        token: &Token,
        is_founder: bool,
        was_member: bool,
        before_first: impl Future<Output = ()>,
    ) -> Result<(), LedgerError> {
        let store = &self.store;
        // The fingerprint identifies the swarm by a hash of its secret.
        let swarm = fingerprint(token);
        // A node in the agent role never shares accounts. An unconfirmed node must first ask a member whether its new
        // secret belongs to the same swarm.
        if self.is_agent || self.is_unconfirmed() {
            return Ok(());
        }
        if store.is_sharing() {
            if let Err(error) = store.set_marker(Some(&swarm)).await {
                tracing::warn!(%error, "recording the new secret with the accounts failed; the next start asks a member");
            }
            return Ok(());
        }
        self.freshness.doubt();
        self.freshness.set_unreached(false);
        self.is_awaiting_rows.store(!is_founder, Ordering::SeqCst);
        // The marker is the fingerprint of the swarm with which this node last shared its accounts.
        match store.marker()? {
            _ if is_founder => store.begin(Table::default(), swarm, |_| true).await?,
            Some(known) if known == swarm => {
                // Only log the error: a node with a full disk must start, so that space can be freed.
                if let Err(error) = store.resume().await {
                    tracing::error!(%error, "loading the shared accounts failed; retrying");
                }
            }
            Some(_) => self.set_unconfirmed(true),
            // A node that was a member without sharing, or that has its own accounts, keeps its accounts separate.
            None if was_member || store.has_own_state()? => {}
            None => {
                before_first.await;
                store.begin(Table::default(), swarm, |_| true).await?;
            }
        }
        Ok(())
    }

    /// Ends the sharing, when the node leaves its swarm.
    pub async fn leave(&self) -> Result<(), LedgerError> {
        self.store.end().await?;
        *self.announced.lock() = None;
        self.set_unconfirmed(false);
        Ok(())
    }
}
