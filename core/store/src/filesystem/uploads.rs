//! Uploads: writing and hashing their data, continuing after a restart, and publishing them as blobs.

mod early_sync;
pub(crate) mod live_status;
pub(crate) mod marks;
pub(crate) mod publish;
pub(crate) mod reader;
pub(crate) mod restore;
pub(crate) mod session;
pub(crate) mod state_file;
pub(crate) mod work;
pub(crate) mod writer;
