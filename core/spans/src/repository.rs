//! The trait [`Repository`]: where layers, their keys and their parts come from.
//!
//! The parts of a layer include its index and ranges of its bytes. A source is a place from which a repository fetches
//! content that this node does not store, such as another node or an upstream registry.

use std::sync::Arc;

use bytes::Bytes;
use dockless_oci::{Descriptor, Digest, RepositoryName};
use dockless_runtime::{BoxFuture, async_trait};
use dockless_store::Blob;
use dockless_trust::encryption::LayerKey;

use crate::error::SpanError;
use crate::request::{LayerPart, PartRequest};

/// Verifies the bytes that a source sent.
pub type PartCheck<'a> = &'a (dyn for<'b> Fn(&'b Bytes) -> bool + Sync);

/// A part of a layer from a source.
pub struct ReceivedPart {
    /// The label of the source, for metrics.
    pub source: String,
    pub bytes: Bytes,
}

/// A repository of the registry, as one user sees it.
#[async_trait]
pub trait Repository: Send + Sync {
    fn name(&self) -> &RepositoryName;

    /// Identifies the user who reads. Two users have the same id only if the sources give both the same content.
    fn reader_id(&self) -> String;

    /// Whether the repository mirrors an upstream registry.
    fn is_mirrored(&self) -> bool;

    /// Whether a source shows content to some users only.
    fn has_private_sources(&self) -> bool;

    /// Whether the sources require the credentials of a client. The node keeps such credentials only for a short time.
    fn needs_client_login(&self) -> bool;

    /// Whether the layer entered the registry at this node. If so, this node obtains the layer's index for all members
    /// of the cluster.
    fn is_indexer(&self, layer: &Digest) -> bool;

    /// Whether this node indexes layers even if no reader waits for the index.
    fn indexes_in_background(&self) -> bool;

    /// Other repositories whose manifests reference the layer. The list may be incomplete, and is empty unless the user
    /// owns the node.
    async fn others_with(&self, layer: &Digest) -> Result<Vec<Arc<dyn Repository>>, SpanError>;

    /// Whether one of its manifests references the layer.
    fn references(&self, layer: &Digest) -> Result<bool, SpanError>;

    /// The key of an encrypted layer; `None` for a plain one.
    async fn key_of(&self, layer: &Descriptor) -> Result<Option<LayerKey>, SpanError>;

    /// The layer, if the repository has it in this node's store.
    async fn stored_blob(&self, layer: &Digest) -> Result<Option<Blob>, SpanError>;

    /// The layer, from the store or from a source.
    async fn blob(&self, layer: &Digest) -> Result<Blob, SpanError>;

    /// Asks the sources in turn. Fails only if no source had the part and at least one did not answer.
    async fn ask_sources(
        &self,
        request: &PartRequest,
        is_valid: PartCheck<'_>,
    ) -> Result<Option<ReceivedPart>, SpanError>;

    /// Runs `work` if the store has the layer's file, and keeps garbage collection from deleting the file meanwhile.
    async fn while_stored(&self, layer: &Digest, work: BoxFuture<'_, ()>) -> Result<(), SpanError>;
}

impl PartRequest {
    pub(crate) fn new(repository: &dyn Repository, digest: &Digest, part: LayerPart) -> Self {
        Self { repository: repository.name().clone(), digest: digest.clone(), part }
    }
}
