//! The errors of reading a part of a layer.
//!
//! The *index* of a layer divides it into *spans*, which can be fetched and verified one by one. A *source* is a place
//! to fetch them from, such as another node or an upstream registry.

use std::io;
use std::sync::Arc;

use dockless_index::IndexError;
use dockless_oci::Digest;
use dockless_runtime::TaskLost;
use dockless_store::StoreError;

/// Why a part of a layer cannot be read. The messages are for clients.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SpanError {
    /// Neither this node nor a source has the layer's index.
    #[error("no source has an index of the layer {0}")]
    Unindexed(Digest),
    /// The layer has a format that cannot be indexed.
    #[error("the layer {layer} {source}; the image can only be pulled as a whole")]
    Unsupported {
        layer: Digest,
        /// What is wrong with the layer.
        source: IndexError,
    },
    /// The layer is not the one that the image's configuration lists.
    #[error("the layer {layer} has the diff ID {actual}, but the configuration of the image says {listed}")]
    WrongDiffId {
        layer: Digest,
        /// The digest of its tar archive.
        actual: Box<Digest>,
        /// The digest in the configuration.
        listed: Box<Digest>,
    },
    /// The index or a span does not match its checksum.
    #[error("the layer {0} {cause}: try again", cause = IndexError::Damaged)]
    Damaged(Digest),
    /// The index came from another node, and does not match the layer.
    #[error("the index of the layer {0} was wrong: mount the image again")]
    WrongIndex(Digest),
    /// A span did not arrive within the read timeout.
    #[error("a part of the layer {layer} is unreachable: {source}")]
    Unreachable {
        layer: Digest,
        /// Why the last attempt failed.
        source: Arc<SpanError>,
    },
    /// There is no source that both has the whole layer and supports range requests.
    #[error("no source sends parts of the layer {0}")]
    NoSource(Digest),
    /// The layer needs a login, and the node has only a client's login, which it remembers for a short time.
    #[error("the layer {0} needs a login, and this node has none of its own for that registry")]
    NeedsClientLogin(Digest),
    /// No source answered within the read timeout.
    #[error("no source answered in time")]
    Timeout,
    /// A span is not cached, and cannot be fetched because the node is not running.
    #[error("the node does not run")]
    Offline,
    /// A span was fetched, but not written to the cache.
    #[error("a span of the layer {0} could not be written to the span cache")]
    NotCached(Digest),
    /// The registry runs in memory, so it has no directory for indexes and spans.
    #[error("this registry has no data directory")]
    NoDataDirectory,
    /// The disk is full.
    #[error("the disk of the span cache is full")]
    DiskFull,
    /// Reading or writing a file failed.
    #[error("reading or writing the span cache failed; the log of the registry says why")]
    Disk(#[source] Arc<io::Error>),
    /// The node is shutting down.
    #[error("the registry is stopping: try again in a moment")]
    Stopping,
    /// Reading the layer's blob failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A method of [`Repository`](crate::Repository) failed.
    #[error(transparent)]
    Repository(Arc<dyn std::error::Error + Send + Sync>),
}

impl From<TaskLost> for SpanError {
    fn from(_: TaskLost) -> Self {
        Self::Stopping
    }
}

pub(crate) fn index_error(layer: &Digest, error: &IndexError) -> SpanError {
    match error {
        IndexError::Damaged => SpanError::Damaged(layer.clone()),
        _ => SpanError::Unsupported { layer: layer.clone(), source: error.clone() },
    }
}

pub(crate) fn disk_error(error: io::Error) -> SpanError {
    if error.kind() == io::ErrorKind::StorageFull {
        return SpanError::DiskFull;
    }
    tracing::error!(%error, "reading or writing an index or the span cache failed; the request that needed it fails");
    SpanError::Disk(Arc::new(error))
}
