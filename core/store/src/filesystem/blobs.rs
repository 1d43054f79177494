//! Reading blobs from their files, with verification.

mod buffers;
pub(crate) mod derived;
mod direct_reader;
pub(crate) mod files;
pub(crate) mod open_file;
pub(crate) mod reader;
mod sending;
mod verified;
