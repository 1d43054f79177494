//! The cursors of webhooks. A cursor is the number of the last command whose events a webhook has delivered.
//!
//! A command is a numbered change of the ledger, the node's metadata database. The ledger's file formats cannot change,
//! so the cursors are stored in the existing table of accounts, under their own key prefix.

use crate::{AccountChange, Command, LedgerError, View};

const PREFIX: &str = crate::RowKind::WebhookCursor.prefix();

/// The cursor of one webhook. The string is the key of its row.
#[derive(Clone, Debug)]
pub struct WebhookCursor(String);

impl WebhookCursor {
    /// The cursor of the webhook with this address.
    #[must_use]
    pub fn new(url: &str) -> Self {
        Self(format!("{PREFIX}{url}"))
    }

    /// The number of the last command whose events were delivered; `None` for a new webhook.
    pub fn position(&self, view: &View) -> Result<Option<u64>, LedgerError> {
        Ok(view.row(&self.0)?.and_then(|value| value.parse().ok()))
    }

    /// The command that moves the cursor. It is refused if the cursor has moved since `view`.
    pub fn move_to(&self, view: &View, index: u64) -> Result<Command, LedgerError> {
        let change =
            AccountChange { key: self.0.clone(), before: view.row(&self.0)?, after: Some(index.to_string()) };
        Ok(Command::ChangeAccounts { changes: vec![change] })
    }

    /// The command that deletes the cursor; `None` if the cursor does not exist.
    pub fn delete(&self, view: &View) -> Result<Option<Command>, LedgerError> {
        let Some(before) = view.row(&self.0)? else { return Ok(None) };
        let change = AccountChange { key: self.0.clone(), before: Some(before), after: None };
        Ok(Some(Command::ChangeAccounts { changes: vec![change] }))
    }
}
