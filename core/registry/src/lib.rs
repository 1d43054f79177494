//! The operations of a registry, without HTTP: push, pull, tag, delete, list.
//!
//! [`Registry`] combines the metadata in a [`Ledger`](dockless_meta::ledger::Ledger) with the bytes in a
//! [`BlobStore`](dockless_store::BlobStore) and with sources such as container engines. [`access`] identifies callers
//! and decides what they may do.
//!
//! Clients get content through a [`Gate`], the node's own work through an [`InternalRegistry`].
//!
//! Its parts own their state, and each uses only those before it: `LocalStorage`, `Quotas`, `Mirror`, then `Scrubber` and
//! `GarbageCollector`. The other files implement the operations of [`Registry`] with them.

mod accounts;
mod backup;
mod cache;
mod catalog;
mod changes;
pub mod conformance;
mod content;
mod decryption;
mod delete;
mod deltas;
mod endpoint;
mod error;
mod gate;
pub mod gc;
mod history;
mod internal;
pub mod jobs;
pub mod kind;
mod layers;
mod layout;
mod list_check;
mod listing;
mod local;
mod maintenance;
mod mirror;
mod name_cache;
mod names;
mod objects;
mod page;
mod policy;
mod prefetch;
mod pull;
mod pull_counts;
mod pulled_images;
mod pulls;
mod push;
mod quota;
mod readiness;
mod referrers;
mod registry;
mod replica;
pub mod scans;
mod scrub;
mod settings;
mod shared_rows;
mod signature_tag;
mod signatures;
mod source;
mod statistics;
mod sweep;
mod tag;
mod tag_order;
#[cfg(test)]
mod tests;
mod upload;
mod usage;
mod volumes;

pub use accounts::LedgerAccounts;
pub use backup::{BACKUP_JOB, NotInBucket, REGISTRY_ID_FILE};
pub use catalog::SearchTerms;
pub use changes::{ChangesPage, PastChange};
pub use content::{BlobBody, BlobContent, Manifest, ManifestHead};
pub use decryption::{DECRYPTED_PREFIX, Decrypted};
pub use delete::Removed;
pub use deltas::{
    DELTA_BASES_MAX, DELTA_BYTES_MAX, DELTA_MEDIA_TYPE, DELTA_SUFFIX, DeltaAnswer, DeltaRequest, LinkSamples,
    SIMILAR_SUFFIX, similar_layers,
};
pub use endpoint::{BlobUpload, CopyEndpoint, MOVE_IN_VIA, STORED_HEADER, WITH_EARLIER};
pub use error::Error;
pub use gate::{Gate, MemberRegistry, ReadBack};
pub use gc::eviction::ReplicaHolders;
pub use history::TaggedImage;
pub use internal::InternalRegistry;
pub use layout::LayoutFile;
pub use list_check::{ListCheck, ListOf};
pub use listing::{ListOrder, ListQuery, Listed};
pub use local::Membership;
pub use maintenance::{MOVE_JOB, Settled};
pub use mirror::report::SourceReport;
pub use names::{Freshness, Names, NamesError};
pub use page::{PAGE_ITEMS_MAX, Page};
pub use policy::{Encryption, SignatureReport, TrustReport, Verdict};
pub use prefetch::may_be as may_be_platform;
pub use prefetch::{ImagePattern, ImagePatternError, ImagePlan, Matches, PlannedBlob, Progress, Selection};
pub use pull_counts::PullCount;
pub use pulled_images::PulledImage;
pub use pulls::{ClientInfo, Delivery, PULLS_MAX, Pull, PulledContent};
pub use push::{PutDone, PutRequest, TAGS_PER_PUT_MAX};
pub use quota::QuotaUse;
pub use readiness::{DiskSpace, STOPPING};
pub use referrers::{REFERRERS_PAGE_BYTES_MAX, ReferrersPage};
pub use registry::{Parts, Registry};
pub use replica::copies::Lifetime;
pub use replica::immutable::conflicts::TagConflict;
pub use replica::immutable::{Attestation, ReceivedChange, TagGuard};
pub use replica::links::BlobLink;
pub use replica::withdrawal::{WITHDRAWN_PREFIX, Withdrawal};
pub use scrub::ScrubStatus;
pub use settings::{
    DecryptionRule, ImmutableTags, PolicyMode, PolicyRule, Quota, ScanException, ScanPolicy, ScanScope,
    Settings,
};
pub use shared_rows::{Session, SharedKeys};
pub use signature_tag::{signature_subject, signature_tags};
pub use source::{
    ArrivingFile, BlobSender, BlobStream, Principal, RequestContext, Source, SourceBlob, SourceError,
    SourceKind, SourceStatus, SourceTraits, StreamedBlob, Upstream, UpstreamName, fits_unconfirmed,
};
pub use upload::SMALL_BYTES_MAX;
pub use usage::{DiskContent, DiskUsage};
pub use volumes::{FrozenVolumes, VolumeSize, VolumeStorage};

pub use dockless_access::{
    self as access, Access, Action, Caller, Credentials, IssuedToken, Refusal, Resource, Rule, Scope,
};
pub use dockless_index::{self as index, INDEX_BYTES_MAX};
pub use dockless_meta::command::TagCondition;
pub use dockless_spans::{
    IfUnindexed, ImageProgress, ImageRecord, IndexSettings, IndexesFor, LayerPart, LazyImage,
    PART_MEDIA_TYPE, PartRequest, SPAN_RANGE_BYTES_MAX, SpanError,
};
pub use dockless_store::{Blob, BlobRead, StoreError, UploadId, UploadStatus, UploadWriter};
pub use dockless_trust::signatures::{SIGNATURE_BYTES_MAX, merge_cosign_manifests};
