//! The rows of accounts in the ledger: their formats, and the tables that are read from them.

pub(crate) mod directory;
pub(crate) mod groups;
pub(crate) mod record;
pub(crate) mod store;
