//! The operations of a registry, without HTTP: push, pull, tag, delete, list.
//!
//! [`Registry`] combines the metadata in a [`Ledger`](dockless_meta::ledger::Ledger) with the bytes in a
//! [`BlobStore`](dockless_store::BlobStore) and with sources such as container engines. [`access`] identifies callers
//! and decides what they may do.

mod accounts;
mod adopt;
mod backup;
mod cache;
mod catalog;
mod changes;
#[cfg(any(test, feature = "conformance"))]
pub mod conformance;
mod content;
mod copy;
mod delete;
mod error;
pub mod gc;
mod inner;
mod layout;
mod membership;
mod merge;
mod mirror;
mod mount;
mod names;
mod objects;
mod page;
mod prefetch;
mod pull;
mod pulled_images;
mod pulls;
mod push;
mod quota;
mod readiness;
mod references;
mod referrers;
mod registry;
mod replica;
mod scrub;
mod settings;
mod settle;
mod signatures;
mod source;
mod statistics;
mod sweep;
mod tag;
#[cfg(test)]
mod tests;
mod upload;
mod upstream;

pub use accounts::LedgerAccounts;
pub use backup::REGISTRY_ID_FILE;
pub use catalog::SearchTerms;
pub use changes::{ChangesPage, PastChange};
pub use content::{BlobBody, BlobContent, Manifest, ManifestHead};
pub use delete::Removed;
pub use error::Error;
pub use gc::copies::Lifetime;
pub use layout::LayoutFile;
pub use membership::Membership;
pub use mirror::report::SourceReport;
pub use names::{Freshness, Names};
pub use page::{PAGE_ITEMS_MAX, Page};
pub use prefetch::{ImagePattern, ImagePlan, PlannedBlob, Progress, Selection};
pub use pulled_images::PulledImage;
pub use pulls::{ClientInfo, Delivery, PULLS_MAX, Pull, PulledContent};
pub use push::{PutDone, PutRequest, TAGS_PER_PUT_MAX};
pub use quota::{Quota, QuotaUse};
pub use readiness::{DiskSpace, Reason};
pub use referrers::{REFERRERS_PAGE_BYTES_MAX, ReferrersPage};
pub use registry::{Parts, Registry};
pub use scrub::ScrubStatus;
pub use settings::{ImmutableTags, Settings};
pub use settle::Settled;
pub use signatures::signature_subject;
pub use source::{
    ArrivingFile, Principal, RequestContext, Source, SourceBlob, SourceError, SourceKind, SourceStatus,
    SourceTraits, StreamedBlob,
};
pub use upload::SMALL_BYTES_MAX;
pub use upstream::{Upstream, UpstreamName};

pub use dockless_access::{
    self as access, Access, Action, Caller, Credentials, IssuedToken, Refusal, Resource, Rule, Scope,
};
pub use dockless_meta::command::TagCondition;
pub use dockless_store::{Blob, StoreError, UploadId, UploadStatus, UploadWriter};
