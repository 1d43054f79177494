//! Reads the rows of each [`RowKind`], and their revisions.
//!
//! All these rows are key-value pairs in the accounts table, which also holds data other than accounts. The prefix of a
//! key identifies the row's kind.

use std::collections::BTreeMap;

use super::View;
use crate::error::LedgerError;
use crate::row_kind::RowKind;
use crate::rows;
use crate::rows::revision::{read_revisions, revisions_in};
use crate::tables::Table;

/// The number of rows that are read at once.
const PAGE: usize = 1_000;

impl View {
    /// A number that changes whenever [`Command::ChangeAccounts`](crate::Command::ChangeAccounts) changes a row of
    /// these kinds.
    ///
    /// Commands are numbered in sequence. No row of these kinds has changed after the command with the returned number.
    pub fn revision(&self, kinds: &[RowKind]) -> Result<u64, LedgerError> {
        // The first value is the last command that may have changed any kind, so it is a lower bound. The text lists
        // the later revisions of single kinds as `PREFIX=NUMBER`.
        let (any_kind_revision, revisions_text) = read_revisions(self.tables())?;
        let kind_revisions = revisions_in(&revisions_text)
            .filter(|(prefix, _)| kinds.iter().any(|kind| kind.prefix() == *prefix));
        Ok(kind_revisions.map(|(_, revision)| revision).fold(any_kind_revision, u64::max))
    }

    /// The value of one row.
    pub fn row(&self, key: &str) -> Result<Option<String>, LedgerError> {
        let value = self.tables().get(Table::Accounts, key.as_bytes())?;
        Ok(value.map(|value| rows::text(&value)).transpose()?)
    }

    /// All rows whose keys begin with `prefix`.
    pub fn rows_below(&self, prefix: &str) -> Result<BTreeMap<String, String>, LedgerError> {
        let mut rows = BTreeMap::<String, String>::new();
        loop {
            let page = self.accounts(prefix, rows.last_key_value().map(|(key, _)| key.as_str()), PAGE)?;
            let is_last = page.len() < PAGE;
            rows.extend(page);
            if is_last {
                return Ok(rows);
            }
        }
    }
}
