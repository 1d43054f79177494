//! Accounts in the ledger.

use std::sync::Arc;

use dockless_access::{AccountStore, RowChange, RowError, Rows};
use dockless_meta::command::{Command, Rejection};
use dockless_meta::{AccountChange, HISTORY_ROWS, Ledger, WebhookCursor};
use dockless_runtime::async_trait;

/// Rows read at once.
const ROWS_AT_ONCE: usize = 200;

/// The first character of the rows in which a swarm keeps its merge records. They sort after all others.
const MERGE_STATE: char = '~';

/// The prefixes of rows that are no accounts, and are as many as there are tags.
const SKIPPED: [&str; 2] = [HISTORY_ROWS, "job/replication/"];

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
        let mut after = String::new();
        loop {
            let page = view.accounts("", Some(&after), ROWS_AT_ONCE).map_err(RowError::store)?;
            let (mut is_last, mut skip_to) = (page.len() < ROWS_AT_ONCE, None);
            for (key, value) in page {
                skip_to = SKIPPED.iter().find(|prefix| key.starts_with(**prefix));
                if key.starts_with(MERGE_STATE) {
                    is_last = true;
                    break;
                }
                after.clone_from(&key);
                if skip_to.is_none() && !WebhookCursor::is_key(&key) && key != crate::scans::KEY_ROW {
                    rows.rows.insert(key, value);
                }
            }
            if is_last {
                return Ok(rows);
            }
            if let Some(prefix) = skip_to {
                after = format!("{prefix}{}", char::MAX);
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
