//! Bodies: what clients send, and what they are sent.

pub mod blob;
pub mod request;
pub mod response;
pub mod sendfile;

/// Any error of an underlying body.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
