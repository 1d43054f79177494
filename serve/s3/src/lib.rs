//! Object storage: buckets and objects by the protocol of Amazon S3, kept by the registry.
//!
//! The crate `s3s` speaks the protocol: signatures, XML, errors. [`S3Service`] implements its operations. A bucket is the
//! repository `s3/BUCKET`. An object is a manifest there: its data are blobs, and its name and headers are annotations
//! (`record.rs`), from which the ledger keeps the list of names. So objects are replicated, backed up and
//! garbage-collected like images, and the rules for repositories decide who may read and write them.
//!
//! A request passes `gate.rs`, which verifies and decodes it, and then the allow-list of `allowed.rs`.

mod acl;
mod allowed;
mod attributes;
mod bucket;
mod caller;
mod checksum;
mod condition;
mod copy;
mod cors;
mod delete;
mod download;
mod error;
mod expire;
mod form;
pub mod fuzz;
mod gate;
mod host;
mod input;
mod lifecycle;
mod listing;
mod locks;
mod multipart;
mod name;
mod older;
mod operations;
mod payload;
mod record;
mod request;
mod service;
mod signature;
mod store;
#[cfg(test)]
mod tests;
mod upload;
mod version;

pub use caller::AccessKey;
pub use expire::Expired;
pub use service::{Answer, ChangedKeys, Data, RequestBody, S3Service};
pub use store::Parts;
