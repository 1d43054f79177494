//! Stores accounts as key-value rows in the ledger, which is the node's metadata database. The submodules define the
//! formats of the rows, and the in-memory tables that are built from the rows.

pub(crate) mod directory;
pub(crate) mod groups;
pub(crate) mod record;
pub(crate) mod store;
