//! The images in the storage of a CNCF distribution registry that a node replaces.
//!
//! [`OldRegistry`] serves them from where they are. Meanwhile, a [`Takeover`] adds their tags and manifests to the node's
//! own registry, and their layers by hard links where that is possible. Only a sweep changes the old storage, and it
//! removes only what was deleted, so the old registry can run on it again.

mod files;
mod record;
mod source;
mod storage;
mod sweep;
mod takeover;

pub use files::Files;
pub use record::TakeoverLog;
pub use source::OldRegistry;
pub use takeover::Takeover;
