//! Accounts in the ledger.

use std::sync::Arc;

use async_trait::async_trait;
use dockless_access::{AccountStore, RowChange, RowError, Rows};
use dockless_meta::command::{Command, Rejection};
use dockless_meta::{AccountChange, Ledger, WebhookCursor};

/// Rows read at once.
const ROWS_AT_ONCE: usize = 1_000;

/// The first character of the rows in which a swarm keeps its merge records. They sort after all others.
const MERGE_STATE: char = '~';

/// Keeps accounts in a ledger.
pub struct LedgerAccounts(pub Arc<dyn Ledger>);

#[async_trait]
impl AccountStore for LedgerAccounts {
    fn revision(&self) -> Result<u64, RowError> {
        let view = self.0.view().map_err(RowError::store)?;
        view.accounts_revision().map_err(RowError::store)
    }

    fn accounts_revision(&self) -> Result<u64, RowError> {
        self.0.accounts_revision().map_err(RowError::store)
    }

    fn rows(&self) -> Result<Rows, RowError> {
        let view = self.0.view().map_err(RowError::store)?;
        let revision = view.accounts_revision().map_err(RowError::store)?;
        let mut rows = Rows { revision, ..Rows::default() };
        loop {
            let after = rows.rows.last_key_value().map(|(key, _)| key.as_str());
            let page = view.accounts("", after, ROWS_AT_ONCE).map_err(RowError::store)?;
            let count = rows.rows.len();
            rows.rows.extend(page.into_iter().take_while(|(key, _)| !key.starts_with(MERGE_STATE)));
            let last = rows.rows.len() - count < ROWS_AT_ONCE;
            if last {
                rows.rows.retain(|key, _| !WebhookCursor::is_key(key) && key != crate::scans::KEY_ROW);
                return Ok(rows);
            }
        }
    }

    fn row(&self, key: &str) -> Result<Option<String>, RowError> {
        let first = self.0.view().and_then(|view| view.accounts(key, None, 1));
        let first = first.map_err(RowError::store)?.pop();
        Ok(first.filter(|(found, _)| found == key).map(|(_, value)| value))
    }

    async fn change(&self, changes: Vec<RowChange>) -> Result<bool, RowError> {
        let change = |RowChange { key, before, after }| AccountChange { key, before, after };
        let command = Command::ChangeAccounts { changes: changes.into_iter().map(change).collect() };
        match self.0.submit(command).await.map_err(RowError::store)?.outcome {
            Ok(_) => Ok(true),
            Err(Rejection::AccountChanged { .. }) => Ok(false),
            Err(rejection) => Err(RowError::store(rejection)),
        }
    }
}
