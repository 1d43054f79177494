//! The trait [`Tables`]: ordered maps of bytes, in memory or in a file.
//!
//! The tables hold the current state of a node's metadata database. Each change of that state is a numbered command.

pub mod memory;
pub mod redb;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;

/// The maximum number of rows that one call of [`TableRead::range`] returns.
pub const RANGE_ROWS_MAX: usize = 10_000;

/// One ordered map. `rows.rs` describes its keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Table {
    /// Single values: the number of the last command, the totals, the format.
    Meta,
    /// Repositories and their totals.
    Repositories,
    /// Repositories that have a manifest.
    Catalog,
    /// Tags of a repository.
    Tags,
    /// For each manifest, the tags that point to it, with the time at which each tag was set.
    Tagged,
    /// Manifests of a repository, without their bytes.
    Manifests,
    /// What was parsed from a manifest of a repository.
    Facts,
    /// The bytes of each manifest, stored once for all repositories.
    Contents,
    /// For each manifest, the repositories that have it.
    ContentHolders,
    /// For each blob or manifest in a repository, the manifests that reference it.
    References,
    /// For each subject in a repository, the manifests that refer to it.
    Referrers,
    /// Blobs of a repository.
    Links,
    /// For each blob, the repositories that have it.
    Holders,
    /// Blobs that at least one repository has.
    Blobs,
    /// Blobs that no repository has, but whose files may still exist.
    Orphans,
    /// The events that say what each command changed, by the number of the command.
    Events,
    /// The newest known change of each tag and manifest. Nodes that serve each other's images (a swarm) exchange these.
    Changes,
    /// Manifests and blobs of a repository that may be unused, with the time at which each was listed.
    Unused,
    /// When manifests of a repository were last pulled.
    Pulled,
    /// Accounts and other small state, by key. The row with the empty key has the number of the command that last
    /// changed another row.
    Accounts,
    /// The manifests that store objects of the S3 API, by the name of the object.
    Objects,
}

impl Table {
    /// All tables, in the order of their declaration.
    pub const ALL: [Self; 21] = [
        Self::Meta,
        Self::Repositories,
        Self::Catalog,
        Self::Tags,
        Self::Tagged,
        Self::Manifests,
        Self::Facts,
        Self::Contents,
        Self::ContentHolders,
        Self::References,
        Self::Referrers,
        Self::Links,
        Self::Holders,
        Self::Blobs,
        Self::Orphans,
        Self::Events,
        Self::Changes,
        Self::Unused,
        Self::Pulled,
        Self::Accounts,
        Self::Objects,
    ];

    /// The name of the table in a file.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Meta => "meta",
            Self::Repositories => "repositories",
            Self::Catalog => "catalog",
            Self::Tags => "tags",
            Self::Tagged => "tagged",
            Self::Manifests => "manifests",
            Self::Facts => "facts",
            Self::Contents => "contents",
            Self::ContentHolders => "content-holders",
            Self::References => "references",
            Self::Referrers => "referrers",
            Self::Links => "links",
            Self::Holders => "holders",
            Self::Blobs => "blobs",
            Self::Orphans => "doomed",
            Self::Events => "events",
            Self::Changes => "changes",
            Self::Unused => "unused",
            Self::Pulled => "pulled",
            Self::Accounts => "accounts",
            Self::Objects => "objects",
        }
    }

    /// Its place in [`Table::ALL`].
    pub(crate) const fn position(self) -> usize {
        self as usize
    }
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    pub key: Bytes,
    pub value: Bytes,
}

/// The tables at one moment.
pub trait TableRead {
    /// The value of a key.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError>;

    /// Returns the first `limit` rows (at most [`RANGE_ROWS_MAX`]) with keys in `from..until`, in byte order. If
    /// `until` is `None`, the range extends to the end of the table.
    fn range(
        &self,
        table: Table,
        from: &[u8],
        until: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, TableError>;
}

/// Tables that are being changed; reads see the changes.
pub trait TableWrite: TableRead {
    /// Sets the value of a key.
    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), TableError>;

    /// Deletes a key; false if it did not exist.
    fn delete(&mut self, table: Table, key: &[u8]) -> Result<bool, TableError>;
}

/// The function that one transaction runs.
pub type Work<'a> = &'a mut dyn FnMut(&mut dyn TableWrite) -> Result<(), TableError>;

/// A set of tables with one writer and any number of readers.
pub trait Tables: Send + Sync {
    /// The tables after the last transaction.
    fn read(&self) -> Result<Arc<dyn TableRead + Send + Sync>, TableError>;

    /// Runs `work` and keeps all of its changes, or none if it fails. Every later [`Tables::read`] sees them, but they
    /// survive a crash only after the next [`Tables::checkpoint`]. Waits while another transaction runs.
    ///
    /// # Errors
    /// If `work` or the tables fail. Tables that have failed may refuse further changes.
    fn write(&self, work: Work<'_>) -> Result<(), TableError>;

    /// Makes everything that was written durable.
    ///
    /// # Errors
    /// If the file cannot be written; the previous checkpoint stays valid.
    fn checkpoint(&self) -> Result<(), TableError>;

    /// Writes a last checkpoint and closes the file. Later calls fail, but closing again is allowed.
    ///
    /// # Errors
    /// If the file cannot be written; the previous checkpoint stays valid.
    fn close(&self) -> Result<(), TableError>;
}

/// Errors of the tables.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TableError {
    /// The file is damaged.
    #[error("damaged: {0}")]
    Damaged(String),
    /// The disk failed.
    #[error("{0}")]
    Io(String),
    /// The disk was full. The tables refuse changes until they are opened again; the last checkpoint is valid.
    #[error("the disk is full")]
    Full,
    /// The tables were closed.
    #[error("closed")]
    Closed,
}
