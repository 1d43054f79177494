//! Answers a client's request for a small range of a layer that this node does not store.
//!
//! The index of a layer divides it into spans. Only the spans of the requested range are fetched from a source, such as
//! another node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_index::Layout;
use dockless_oci::Digest;
use dockless_runtime::{async_trait, timeout};
use dockless_store::{Blob, BlobRead, StoreError};
use parking_lot::Mutex;

use crate::Layers;
use crate::layer::Layer;
use crate::open::IfUnindexed;
use crate::origin::Origin;
use crate::repository::Repository;
use crate::secret::Cipher;

/// The maximum length of a range that is answered from spans. A client that asks for more is pulling the layer.
pub const SPAN_RANGE_BYTES_MAX: u64 = 8 << 20;

/// How long a source may take to provide the index.
const INDEX_WITHIN: Duration = Duration::from_secs(10);

impl Layers {
    /// Opens a layer as a blob that is fetched span by span. Returns `None` if no source provides an index in time, or
    /// if the layer is not seekable.
    pub async fn blob_in_spans(
        self: &Arc<Self>,
        repository: &Arc<dyn Repository>,
        digest: &Digest,
    ) -> Option<Blob> {
        let open = self.open_layer(repository, digest, &Cipher(None), IfUnindexed::Fail);
        let layer = timeout(&*self.runtime.clock, INDEX_WITHIN, open).await.ok().and_then(Result::ok);
        let layer = layer.filter(|layer| layer.index().layout == Layout::Seekable)?;
        let size = layer.index().size;
        let origin = self.origin(repository, digest).await;
        Some(Blob::new(size, Arc::new(Spans { layer, origin, last: Mutex::default() })))
    }
}

struct Spans {
    layer: Arc<Layer>,
    origin: Origin,
    /// The offset and the bytes of the span that was read last.
    last: Mutex<(u64, Bytes)>,
}

#[async_trait]
impl BlobRead for Spans {
    fn try_read(&self, offset: u64, max: usize) -> Option<Result<Bytes, StoreError>> {
        let (start, bytes) = &*self.last.lock();
        let from = usize::try_from(offset.checked_sub(*start)?).ok().filter(|from| *from < bytes.len())?;
        Some(Ok(bytes.slice(from..bytes.len().min(from + max))))
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        if let Some(read) = self.try_read(offset, max) {
            return read;
        }
        let span = self.layer.index().span_at_stored(offset);
        let bytes = self.layer.read_stored(Some(&self.origin), span).await;
        let start = self.layer.index().stored_range(span).start;
        let bytes = bytes.map_err(|error| StoreError::Io(error.to_string()))?;
        *self.last.lock() = (start, bytes.clone());
        let from = (offset - start) as usize;
        Ok(bytes.slice(from..bytes.len().min(from + max)))
    }
}
