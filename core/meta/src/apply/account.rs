//! Applies changes to the accounts table, whose key-value rows hold users, tokens and other shared state.

use super::Outcome;
use crate::account::AccountChange;
use crate::command::Rejection;
use crate::rows::revision;
use crate::tables::{Table, TableError, TableWrite};

/// Applies all changes, or none if any row differs from its expected value. `index` is the sequence number of the
/// command.
pub(super) fn change(
    tables: &mut dyn TableWrite,
    index: u64,
    changes: &[AccountChange],
) -> Result<Outcome, TableError> {
    for AccountChange { key, before, .. } in changes {
        let current = tables.get(Table::Accounts, key.as_bytes())?;
        if current.as_deref() != before.as_deref().map(str::as_bytes) {
            return Ok(Err(Rejection::AccountChanged { key: key.clone() }));
        }
    }
    for AccountChange { key, after, .. } in changes {
        match after {
            Some(after) => tables.put(Table::Accounts, key.as_bytes(), after.as_bytes())?,
            None => drop(tables.delete(Table::Accounts, key.as_bytes())?),
        }
    }
    if !changes.is_empty() {
        // Record this command as the latest one that changed these kinds of rows, so that readers know when to reload.
        revision::note_changes(tables, index, changes.iter().map(|change| change.key.as_str()))?;
    }
    Ok(Ok(Vec::new()))
}
