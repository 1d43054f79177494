//! How accounts are stored in the ledger, the node's metadata store: the row formats, and the tables built from them.

pub(crate) mod directory;
pub(crate) mod groups;
pub(crate) mod record;
pub(crate) mod store;
