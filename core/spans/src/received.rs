//! Gets the index of a stored layer from the node that has built it, so that a registry builds each index once.
//!
//! A received index is trusted no more than the index of a layer that this node does not store. It is used only for the
//! repositories that share one [directory of the span cache](Layers::span_directory), and a mount checks it against the
//! layer. The span cache holds the parts of layers that were fetched from sources, such as other nodes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::Digest;
use dockless_runtime::timeout;

use crate::Layers;
use crate::error::SpanError;
use crate::repository::Repository;
use crate::request::{LayerPart, PartRequest};
use crate::secret::Cipher;

/// The minimum size of a layer whose index is requested. Indexing a smaller layer takes about as long as a request.
const ASKED_BYTES_MIN: u64 = 1 << 20;

/// The bytes of a gzip layer that one core indexes in a second, roughly.
const INDEXED_PER_SECOND: u64 = 100 << 20;

/// A reader waits for another node as long as a local build would take, plus this margin.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// If no reader waits for the index, the time limit is multiplied by this factor, because the other node works at low
/// priority.
const BACKGROUND_PATIENCE: u32 = 60;

/// The index of a layer that is not encrypted.
pub(crate) struct PlainIndex {
    pub(crate) file: Bytes,
    /// Whether this node has built it.
    pub(crate) is_own: bool,
}

impl Layers {
    /// The file of a received index, for a directory of the span cache.
    pub(crate) fn received_path(&self, digest: &Digest, span_directory: &Path) -> Result<PathBuf, SpanError> {
        let name = span_directory.file_name().unwrap_or_default().to_string_lossy();
        // The name is `DIGEST-SCOPE`. The scope is a hash of the upstream registry and the encryption key.
        let scope = name.rsplit('-').next().unwrap_or_default();
        Ok(self.index_directory(digest)?.join(format!("received-{scope}")))
    }

    /// The built or received index that this node already has for a stored layer. Builds and fetches nothing.
    pub(crate) async fn held_index(
        &self,
        repository: &dyn Repository,
        digest: &Digest,
    ) -> Result<Option<PlainIndex>, SpanError> {
        if let Some(file) = self.intact_index(self.index_path(digest, None)?, &Cipher(None)).await? {
            return Ok(Some(PlainIndex { file, is_own: true }));
        }
        let path = self.received_path(digest, &self.span_directory(repository, digest, None)?)?;
        Ok(self.intact_index(path, &Cipher(None)).await?.map(|file| PlainIndex { file, is_own: false }))
    }

    /// The index of a layer; `None` if the repository does not have the layer in this node's store.
    ///
    /// The index of a large layer is built only if no source sends it in time. `is_urgent` says that a reader waits.
    pub(crate) async fn plain_index(
        self: &Arc<Self>,
        repository: &Arc<dyn Repository>,
        digest: &Digest,
        is_urgent: bool,
    ) -> Result<Option<PlainIndex>, SpanError> {
        let _awaited = is_urgent.then(|| self.note_awaited(digest));
        let Some(size) = repository.stored_blob(digest).await?.map(|blob| blob.size) else { return Ok(None) };
        if let Some(index) = self.held_index(&**repository, digest).await? {
            return Ok(Some(index));
        }
        let directory = self.span_directory(&**repository, digest, None)?;
        // Ask other nodes, unless the layer is small or `refusals` records that an earlier index of it was wrong.
        if size >= ASKED_BYTES_MIN && self.refusals.get(&directory).is_none() {
            let path = self.received_path(digest, &directory)?;
            let layers = self.clone();
            let repository = repository.clone();
            let digest = digest.clone();
            let receiving = self.receiving.join(path.clone(), || {
                Box::pin(async move { layers.receive(&*repository, &digest, size, path, is_urgent).await })
            });
            let limit = ANSWER_WITHIN + Duration::from_secs(size / INDEXED_PER_SECOND);
            let limit = if is_urgent { limit } else { limit * BACKGROUND_PATIENCE };
            if let Ok(Some(file)) = timeout(&*self.runtime.clock, limit, receiving).await {
                return Ok(Some(PlainIndex { file, is_own: false }));
            }
        }
        let built = self.own_index(repository, digest, &Cipher(None)).await?;
        Ok(built.map(|file| PlainIndex { file, is_own: true }))
    }

    /// Asks the sources for an index, and stores it at `path`.
    async fn receive(
        &self,
        repository: &dyn Repository,
        digest: &Digest,
        size: u64,
        path: PathBuf,
        is_urgent: bool,
    ) -> Option<Bytes> {
        let request = PartRequest::new(repository, digest, LayerPart::PreparedIndex { is_urgent });
        let is_valid = |file: &Bytes| {
            Cipher(None).open(file).is_ok_and(|index| index.head.digest == *digest && index.head.size == size)
        };
        let file = match self.ask_sources(repository, &request, &is_valid).await {
            Ok(file) => file?,
            Err(error) => {
                tracing::debug!(layer = %digest, %error, "receiving the index of a layer failed; this node builds it");
                return None;
            }
        };
        // Ignore an error: an index that cannot be stored is requested again.
        let _: Result<(), SpanError> = self.store_index(repository, digest, path, &file).await;
        self.count_index("received");
        Some(file)
    }
}
