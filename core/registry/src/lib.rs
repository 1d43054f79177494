//! The operations of a registry, without HTTP: push, pull, tag, delete, list.
//!
//! [`Registry`] builds on the crates `dockless-local` (this node's storage), `dockless-fetch` (downloads) and
//! `dockless-contents` (queries). It adds the operations that change content, and the trust policy, which decides which
//! images may be served. This crate also re-exports what servers need from those crates. The module [`access`]
//! identifies callers and decides what they may do.
//!
//! Clients get content through a [`Gate`], which checks permissions and the trust policy. The node's own tasks use an
//! [`InternalRegistry`], which checks neither.
//!
//! There are two ways to query a registry. [`Contents`] covers the whole registry, and asks other nodes as needed.
//! [`Stored`] covers only this node. [`Pusher`], [`Deleter`] and the other parts each do one kind of work.
//!
//! The *ledger* is the metadata store, with repositories, tags and manifests. A *source* is another place that has
//! content: an upstream registry, a container engine, or the other nodes (*members*) of a swarm or cluster. The members
//! of a *cluster* replicate one ledger, whereas each member of a *swarm* has its own.

mod accounts;
mod cached_copies;
mod dated_tags;
mod decryption;
mod delete;
mod deleted;
mod gate;
pub mod guests;
mod immutable;
mod internal;
mod layer_source;
mod layer_urls;
mod layers;
mod layout;
mod operations;
mod policy;
mod prefetch;
mod pulled_images;
mod push;
mod push_observer;
mod readiness;
mod recent_pushes;
mod registry;
mod replaced_tag;
mod replica;
mod reservation;
mod reserved_names;
mod retention;
mod running;
mod scan_writer;
mod session;
mod settings;
mod signatures;
mod sources;
mod start;
#[cfg(test)]
mod tests;

pub use accounts::LedgerAccounts;
pub use delete::{Deleter, Removed};
pub use deleted::{
    Bin, BinContents, BinCursor, CacheReport, CachedContent, CompleteRound, DeletedImage, Deletions,
    PurgeNotice, PurgeQuery, Purged, Restored, UnconfirmedCaches,
};
pub use gate::decrypted::{DECRYPTED_PREFIX, Decrypted};
pub use gate::{Gate, Meaning, MemberRegistry, ReadBack};
pub use immutable::conflicts::TagConflict;
pub use immutable::votes::{Attempt, Vote};
pub use immutable::{Attestation, ReceivedChange, TagGuard};
pub use internal::InternalRegistry;
pub use internal::joining::JoinPreparation;
pub use internal::withdrawal::{WITHDRAWN_PREFIX, Withdrawal};
pub use layer_urls::LayerUrls;
pub use layers::Indexer;
pub use layout::LayoutFile;
pub use operations::holds::Renamed;
pub use policy::{Encryption, SignatureReport, TrustPolicy, TrustReport, Verdict};
pub use prefetch::{
    ImagePattern, ImagePatternError, ImagePlan, Matches, PlannedBlob, PrefetchProgress, Prefetcher,
    Selection, may_be as may_be_platform,
};
pub use pulled_images::PulledImage;
pub use push::{Pusher, PutDone, PutRequest, TAGS_PER_PUT_MAX};
pub use push_observer::PushObserver;
pub use readiness::{DiskSpace, STOPPING};
pub use registry::{Parts, Registry};
pub use replaced_tag::ReplacedTag;
pub use replica::Replicas;
pub use replica::copies::Lifetime;
pub use retention::RetentionRules;
pub use running::{Place, RunningImage, RunningImages, RunningList, machine_names};
pub use scan_writer::ScanWriter;
pub use session::{Session, Sessions};
pub use settings::{DecryptionRule, PolicyMode, PolicyRule, ScanException, ScanPolicy, Settings};

pub use dockless_access::{
    self as access, Access, Action, Caller, Credentials, IssuedToken, Principal, Refusal, Resource, Rule,
    Scope,
};
pub use dockless_contents::scans::ScanScope;
pub use dockless_contents::{
    Author, Authors, BACKUP_JOB, ChangesPage, Classifier, ClientInfo, Contents, Delivery, DiskContent,
    DiskUsage, Doubt, Elsewhere, ImageSummary, ListOrder, ListQuery, Listed, Lookup, MOVE_JOB, NotInBucket,
    PULLS_MAX, PastChange, Pull, PullCount, PulledContent, REFERRERS_PAGE_BYTES_MAX, REGISTRY_ID_FILE,
    ReferrersPage, RepositorySize, RepositoryView, Resolver, SearchTerms, Settled, Stored, Superseded,
    TagUse, TaggedImage, UnconfirmedAnswer, UnconfirmedAnswers, Unknown, jobs, kind, scans,
};
pub use dockless_fetch::{
    ArrivingFile, BlobSender, BlobStream, BlobUpload, CopyEndpoint, CopyTarget, DELETED_HEADER,
    DELTA_BASES_MAX, DELTA_BYTES_MAX, DELTA_MEDIA_TYPE, DELTA_SUFFIX, Deletion, DeltaAnswer, DeltaRequest,
    ERROR_HEADER, EXPIRED_HEADER, INCOMPLETE_HEADER, IncomingLayer, LayerDelta, LayerKeeper, LinkMemory,
    LinkSamples, LinkSpeed, MOVE_IN_VIA, ONE_OF_TWO, PUSHED_HEADER, Permission, PushedLayers,
    REPLICATION_AGENT, RemoteEndpoint, ReplicationEndpoint, RequestContext, SIMILAR_SUFFIX, STILL_AWAITED,
    STORED_HEADER, SUPERSEDED_HEADER, Source, SourceBlob, SourceError, SourceKind, SourceReport,
    SourceStatus, SourceTraits, StreamedBlob, TagPast, UNCONFIRMED_HEADER, UNVERIFIED_HEADER, Upstream,
    UpstreamName, WITH_EARLIER, conformance, deletion_placeholder, fits_unconfirmed, public_name,
    whole_windows,
};
pub use dockless_index::{self as index, INDEX_BYTES_MAX};
pub use dockless_local::gc::eviction::ReplicaHolders;
pub use dockless_local::similar::similar_layers;
pub use dockless_local::{
    Actor, AnnouncedChange, AwaitedImage, BackupTimes, BlobBody, BlobContent, BlobLink, Checked, Collector,
    Completeness, Copies, DeletedTags, Error, Freshness, FrozenVolumes, GuessedTimes, ImmutableTags,
    LatestBuild, Manifest, ManifestHead, Membership, Missing, Names, NamesError, PAGE_ITEMS_MAX, Page, Quota,
    QuotaUse, Requester, SMALL_BYTES_MAX, ScrubStatus, SharedKeys, StorageSettings, TagAnswers, Uploads,
    VolumeSize, VolumeStorage, fleet, gc, is_bucket, scan, signature_subject, signature_tags,
};
pub use dockless_local::{KeptLists, Survey, VolumeOfMember};
pub use dockless_meta::BinScope;
pub use dockless_meta::command::TagCondition;
pub use dockless_spans::{
    IfUnindexed, ImageProgress, ImageRecord, IndexSettings, IndexesFor, LayerPart, LazyImage,
    PART_MEDIA_TYPE, PartRequest, SPAN_RANGE_BYTES_MAX, SpanError,
};
pub use dockless_store::PackedTotals;
pub use dockless_store::{Blob, BlobRead, StoreError, UploadId, UploadStatus, UploadWriter};
pub use dockless_trust::signatures::SIGNATURE_BYTES_MAX;
pub use signatures::with_signatures;
