//! Wraps the ledger, the node's metadata store, for the rest of the node.
//!
//! While the node shares its accounts with a swarm, each change of a shared row also updates the row's *merge record*,
//! which has the versions that members exchange. The change is acknowledged only when enough members have stored it: as
//! many as must store a pushed image.

use std::sync::Arc;

use dockless_meta::record::check_limits;
use dockless_meta::{AccountChange, Applied, Command, Event, Ledger, LedgerError, Rejection, View};
use dockless_oci::RepositoryName;
use dockless_registry::access::merge;
use dockless_runtime::async_trait;
use tokio::sync::watch;

use super::SharedAccounts;
use super::store::unavailable;

struct SharedLedger {
    /// The wrapped ledger.
    own: Arc<dyn Ledger>,
    accounts: Arc<SharedAccounts>,
}

impl SharedAccounts {
    /// The ledger that all other parts of the node must use in place of `own`. Called once, before the node joins a swarm.
    pub fn ledger(self: &Arc<Self>, own: Arc<dyn Ledger>) -> Arc<dyn Ledger> {
        self.store.connect(own.clone());
        Arc::new(SharedLedger { own, accounts: self.clone() })
    }
}

impl SharedLedger {
    /// Applies changes of which at least one affects a shared row.
    async fn change_rows(&self, changes: Vec<AccountChange>) -> Result<Applied, LedgerError> {
        let store = &self.accounts.store;
        let command = Command::ChangeAccounts { changes: changes.clone() };
        if let Err(rejection) = check_limits(&command) {
            // The index is 0 because no command was submitted.
            return Ok(Applied { index: 0, outcome: Err(rejection) });
        }
        if let Some(applied) = store.unless_sharing(self.own.submit(command)).await {
            return applied;
        }
        // Refuse changes while the records may contain changes from a machine that was excluded from the swarm.
        if store.is_distrusted() {
            return Err(unavailable(super::NotCaughtUp::Distrusted));
        }
        let (shared, unshared): (Vec<_>, Vec<_>) =
            changes.iter().cloned().partition(|change| merge::is_shared(&change.key));
        let mut rows = shared.into_iter().map(|change| (change.key, change.after)).collect();
        store.add_signing_secrets(&mut rows);
        let changed = store.change(move |table, now, view| {
            // Reject the command if any row no longer has the value that the caller expects.
            for AccountChange { key, before, .. } in changes {
                if view.row(&key)? != before {
                    return Ok((Err(Rejection::AccountChanged { key }), Vec::new()));
                }
            }
            table.write(&rows, now).map_err(unavailable)?;
            Ok((Ok(Vec::new()), unshared))
        });
        let changed = changed.await?;
        if !changed.keys.is_empty() {
            self.accounts.acknowledge_rows(&changed.keys).await?;
        }
        Ok(Applied { index: changed.index, outcome: changed.value })
    }

    /// Before the first push to a repository, records which account owns its namespace.
    async fn claim(&self, repository: &RepositoryName) -> Result<(), LedgerError> {
        let store = &self.accounts.store;
        let repository = repository.to_string();
        // `None` means that the records cannot be read now, so try the edit in that case too.
        if store.read(|table| table.needs_claim(&repository)).await != Some(false) {
            let keys = store.edit(move |table, now| table.claim(&repository, now)).await?;
            if let Some(exchange) = self.accounts.exchange() {
                exchange.peers.clone().spawn("notice of a repository", async move {
                    exchange.announce(&keys).await;
                });
            }
        }
        Ok(())
    }
}

#[async_trait]
impl Ledger for SharedLedger {
    async fn submit_at(&self, command: Command, time_ms: Option<u64>) -> Result<Applied, LedgerError> {
        match command {
            Command::ChangeAccounts { changes }
                if changes.iter().any(|change| merge::is_shared(&change.key)) =>
            {
                self.change_rows(changes).await
            }
            Command::PutManifest(put) if self.accounts.is_shared() => {
                self.claim(&put.repository).await?;
                self.own.submit_at(Command::PutManifest(put), time_ms).await
            }
            other => self.own.submit_at(other, time_ms).await,
        }
    }

    async fn until_saved(&self) -> Result<(), LedgerError> {
        self.own.until_saved().await
    }

    fn check(&self) -> Result<(), LedgerError> {
        self.own.check()
    }

    fn view(&self) -> Result<View, LedgerError> {
        self.own.view()
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.own.applied()
    }

    async fn events(&self, after: u64, limit: usize) -> Result<Vec<(u64, Event)>, LedgerError> {
        self.own.events(after, limit).await
    }

    fn is_replicated(&self) -> bool {
        self.own.is_replicated()
    }

    async fn stop(&self) -> Result<(), LedgerError> {
        self.own.stop().await
    }
}
