//! Fetches what a node lacks from its sources: container engines, other nodes and upstream registries.
//!
//! A [`Source`] only reports which content it has and which machine can send that content. The [`Fetcher`] chooses
//! among the sources, verifies what they send, and stores it. The [`Mirror`] keeps the tags of upstream registries
//! current.

mod attempts;
mod compressor;
pub mod conformance;
mod deltas;
mod download;
mod endpoint;
mod engine_image;
mod fetcher;
mod lists;
mod lookup;
mod mirror;
pub mod public_name;
mod read_ahead;
mod source;
mod sources;
mod successors;
mod verified_stream;
mod visibility;

pub use compressor::ImageCompressor;
pub use deltas::link::{LinkMemory, LinkSamples, LinkSpeed};
pub use deltas::pushed::{IncomingLayer, LayerDelta, PushedLayers};
pub use deltas::{
    DELTA_BASES_MAX, DELTA_BYTES_MAX, DELTA_MEDIA_TYPE, DELTA_SUFFIX, DELTA_WINDOWS_MAX, DeltaAnswer,
    DeltaRequest, Deltas, SIMILAR_SUFFIX, whole_windows,
};
pub use download::kept::{KeptLayers, LayerKeeper};
pub use endpoint::{
    BlobUpload, CopyEndpoint, CopyTarget, DELETED_HEADER, Deletion, ERROR_HEADER, EXPIRED_HEADER,
    INCOMPLETE_HEADER, MOVE_IN_VIA, ONE_OF_TWO, POLICY_REFUSAL, PREVIOUS_IMAGE, PUSHED_HEADER, Permission,
    REPLICATION_AGENT, RemoteEndpoint, ReplicationEndpoint, STILL_AWAITED, STORED_HEADER, SUPERSEDED_HEADER,
    TagPast, UNCONFIRMED_HEADER, UNVERIFIED_HEADER, WITH_EARLIER, deletion_placeholder,
};
pub use engine_image::EngineImage;
pub use fetcher::Fetcher;
pub use mirror::Mirror;
pub use read_ahead::ReadAhead;
pub use source::LeftInPlace;
pub use source::{
    ArrivingFile, BlobSender, BlobStream, RequestContext, Source, SourceBlob, SourceError, SourceKind,
    SourceStatus, SourceTraits, StreamedBlob, Swept, Upstream, UpstreamName, fits_unconfirmed,
};
pub use sources::report::{STATUS_MAX, SourceReport};
pub use verified_stream::{OpenedStream, verified_blob};

pub use attempts::Attempts;
pub use dockless_access::Principal;
pub use dockless_local::{Checked, Freshness, Manifest, Page};
pub use dockless_spans::{LayerPart, PART_MEDIA_TYPE, PartRequest};
