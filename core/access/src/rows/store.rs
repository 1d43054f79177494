//! The trait [`AccountStore`], which stores accounts as key-value rows.

use std::collections::BTreeMap;

use dockless_runtime::async_trait;

use crate::pattern::PatternError;

/// Maximum number of attempts at a change that conflicts with concurrent changes.
pub(crate) const ATTEMPTS_MAX: usize = 10;

/// Why rows cannot be read or changed.
#[derive(Debug, thiserror::Error)]
pub enum RowError {
    /// The store failed. If this happened during a change, the change may or may not have been applied.
    #[error(transparent)]
    Store(Box<dyn std::error::Error + Send + Sync>),
    /// The store is not open yet.
    #[error("the node is still starting")]
    Starting,
    /// Every attempt conflicted with another change.
    #[error("too many concurrent changes of the accounts: try again")]
    Contended,
    /// The value of the row with this key is invalid.
    #[error("the account {0} cannot be read: {1}")]
    Damaged(String, #[source] serde_json::Error),
    /// The pattern in this key is invalid.
    #[error("the account {0}: {1}")]
    Pattern(String, #[source] PatternError),
    /// A later release wrote the row.
    #[error("the account {key} has format {version}, which a later release wrote: use that one")]
    LaterFormat {
        /// The key of the row.
        key: String,
        /// The version of its format.
        version: u32,
    },
}

impl RowError {
    /// Wraps the error of a store.
    pub fn store(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Store(Box::new(error))
    }
}

/// A change of one row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowChange {
    /// The key of the row.
    pub key: String,
    /// The expected current value; `None` if the row must not exist.
    pub before: Option<String>,
    /// The new value; `None` deletes the row.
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

/// A durable store for rows whose keys and values are text.
#[async_trait]
pub trait AccountStore: Send + Sync {
    /// A number that changes whenever [`AccountStore::rows`] changes. This method is called for each request.
    fn revision(&self) -> Result<u64, RowError>;

    /// All rows: users, organisations, tokens, public repositories, and repositories that only administrators may
    /// access. Blocks.
    fn rows(&self) -> Result<Rows, RowError>;

    /// Waits until this node has all changes that its cluster has acknowledged. Returns `false` if the store is not in
    /// a cluster.
    async fn catch_up(&self) -> Result<bool, RowError> {
        Ok(false)
    }

    /// The value of one row.
    fn row(&self, key: &str) -> Result<Option<String>, RowError> {
        Ok(self.rows()?.rows.remove(key))
    }

    /// Applies all changes or none. Returns `false` if a row differs from its `before` value.
    ///
    /// # Errors
    /// The store failed, and the changes may or may not have been applied.
    async fn change(&self, changes: Vec<RowChange>) -> Result<bool, RowError>;
}
