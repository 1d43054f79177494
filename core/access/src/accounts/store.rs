//! The trait [`AccountStore`]: where accounts are kept.

use std::collections::BTreeMap;

use async_trait::async_trait;

/// A change of one row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowChange {
    /// The key of the row.
    pub key: String,
    /// What the row must be at this moment; `None` if it must not exist.
    pub before: Option<String>,
    /// What it becomes; `None` deletes it.
    pub after: Option<String>,
}

/// All rows at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rows {
    /// See [`AccountStore::revision`].
    pub revision: u64,
    /// Values by their keys.
    pub rows: BTreeMap<String, String>,
}

/// Keeps rows of text, durably.
#[async_trait]
pub trait AccountStore: Send + Sync {
    /// A number that changes with every change of a row. Asked for each request.
    ///
    /// # Errors
    /// Why it cannot be read.
    fn revision(&self) -> Result<u64, String>;

    /// All rows. Blocks.
    ///
    /// # Errors
    /// Why they cannot be read.
    fn rows(&self) -> Result<Rows, String>;

    /// The value of one row.
    ///
    /// # Errors
    /// Why it cannot be read.
    fn row(&self, key: &str) -> Result<Option<String>, String> {
        Ok(self.rows()?.rows.remove(key))
    }

    /// Makes all changes, or none: `false` if a row is not what it must be.
    ///
    /// # Errors
    /// Why it is unknown whether they were made.
    async fn change(&self, changes: Vec<RowChange>) -> Result<bool, String>;
}
