//! Reads stored blobs in order.

use bytes::Bytes;
use dockless_oci::Digest;
use dockless_registry::{BlobContent, ClientInfo, Error, Gate, RequestContext};

/// A stored blob that is read from its begin.
pub(super) struct LayerInput {
    content: BlobContent,
    at: u64,
}

impl LayerInput {
    pub(super) async fn open(
        gate: Gate<'_>,
        context: &RequestContext,
        layer: &Digest,
    ) -> Result<Self, Error> {
        Ok(Self { content: gate.blob(context, layer, ClientInfo::default()).await?.0, at: 0 })
    }

    pub(super) fn size(&self) -> u64 {
        self.content.size
    }

    /// The next bytes; `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        if self.at >= self.content.size {
            return Ok(None);
        }
        let bytes = self.content.read(self.at).await?;
        self.at += bytes.len() as u64;
        Ok(Some(bytes))
    }
}
