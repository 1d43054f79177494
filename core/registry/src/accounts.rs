//! Stores accounts as rows of the ledger, the registry's metadata store.

use std::sync::Arc;

use dockless_access::{AccountStore, RowChange, RowError, Rows};
use dockless_meta::command::{Command, Rejection};
use dockless_meta::{AccountChange, Ledger, RowKind};
use dockless_runtime::async_trait;

/// Keeps accounts in a ledger.
pub struct LedgerAccounts(pub Arc<dyn Ledger>);

#[async_trait]
impl AccountStore for LedgerAccounts {
    fn revision(&self) -> Result<u64, RowError> {
        self.0.view().and_then(|view| view.revision(&RowKind::ACCOUNTS)).map_err(RowError::store)
    }

    fn rows(&self) -> Result<Rows, RowError> {
        let view = self.0.view().map_err(RowError::store)?;
        let revision = view.revision(&RowKind::ACCOUNTS).map_err(RowError::store)?;
        let mut rows = Rows { revision, ..Rows::default() };
        for kind in RowKind::ACCOUNTS {
            rows.rows.append(&mut view.rows_below(kind.prefix()).map_err(RowError::store)?);
        }
        Ok(rows)
    }

    fn row(&self, key: &str) -> Result<Option<String>, RowError> {
        self.0.view().and_then(|view| view.row(key)).map_err(RowError::store)
    }

    async fn catch_up(&self) -> Result<bool, RowError> {
        // If the ledger is replicated, submit an empty change, because that brings this node's replica up to date.
        Ok(self.0.is_replicated() && self.change(Vec::new()).await?)
    }

    async fn change(&self, changes: Vec<RowChange>) -> Result<bool, RowError> {
        let change = |RowChange { key, before, after }| AccountChange { key, before, after };
        let command = Command::ChangeAccounts { changes: changes.into_iter().map(change).collect() };
        match self.0.submit(command).await.map_err(RowError::store)?.outcome {
            Ok(_) => Ok(true),
            // A row no longer has the value `before` that the caller expected, so nothing was changed.
            Err(Rejection::AccountChanged { .. }) => Ok(false),
            Err(rejection) => Err(RowError::store(rejection)),
        }
    }
}
