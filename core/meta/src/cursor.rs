//! Cursors of webhooks: the number of the last command that each webhook has delivered.
//!
//! The record format is frozen, so the cursors are rows of the table that holds the accounts, under keys of their own.

use crate::{AccountChange, Command, LedgerError, View};

const PREFIX: &str = crate::RowKind::WebhookCursor.prefix();

/// The cursor of one webhook.
#[derive(Clone, Debug)]
pub struct WebhookCursor(String);

impl WebhookCursor {
    /// The cursor of the webhook with this address.
    #[must_use]
    pub fn new(url: &str) -> Self {
        Self(format!("{PREFIX}{url}"))
    }

    /// The last command that was delivered; `None` for a new webhook.
    pub fn position(&self, view: &View) -> Result<Option<u64>, LedgerError> {
        Ok(view.row(&self.0)?.and_then(|value| value.parse().ok()))
    }

    /// The command that moves the cursor. It is refused if the cursor has moved since `view`.
    pub fn move_to(&self, view: &View, index: u64) -> Result<Command, LedgerError> {
        let change =
            AccountChange { key: self.0.clone(), before: view.row(&self.0)?, after: Some(index.to_string()) };
        Ok(Command::ChangeAccounts { changes: vec![change] })
    }

    /// The command that deletes the cursor; `None` if there is none.
    pub fn delete(&self, view: &View) -> Result<Option<Command>, LedgerError> {
        let Some(before) = view.row(&self.0)? else { return Ok(None) };
        let change = AccountChange { key: self.0.clone(), before: Some(before), after: None };
        Ok(Some(Command::ChangeAccounts { changes: vec![change] }))
    }
}
