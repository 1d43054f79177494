//! The commands for what a node stores: usage, cleaning, checks and backups.
pub(crate) mod backup;
mod brief_node;
pub(crate) mod du;
pub(crate) mod fsck;
pub(crate) mod garbage_collect;
pub(crate) mod gc;
mod long_copy;
pub(crate) mod prune;
pub(crate) mod restore;
pub(crate) mod storage;
