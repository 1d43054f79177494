//! Converts the index of a layer to a ztoc, the format of soci-snapshotter.

use std::sync::Arc;

use dockless_index::{LayerIndex, soci};
use dockless_oci::Digest;

use crate::Layers;
use crate::error::{SpanError, index_error};
use crate::layer::read_range;
use crate::repository::Repository;
use crate::secret::Cipher;

impl Layers {
    /// The ztoc of a layer in this node's store; `None` if soci-snapshotter cannot read the layer lazily. The
    /// snapshotter pulls such a layer completely.
    pub async fn ztoc(
        self: &Arc<Self>,
        repository: &Arc<dyn Repository>,
        digest: &Digest,
    ) -> Result<Option<Vec<u8>>, SpanError> {
        let missing = || SpanError::Unindexed(digest.clone());
        let file = self.own_index(repository, digest, &Cipher(None)).await?.ok_or_else(missing)?;
        let index = LayerIndex::decode_head(&file).map_err(|error| index_error(digest, &error))?;
        if !soci::is_supported(&index) {
            return Ok(None);
        }
        let content = repository.stored_blob(digest).await?.ok_or_else(missing)?;
        // A ztoc contains the digest of each span, which is a range of the layer that can be decompressed by itself.
        let mut digests = Vec::new();
        for range in soci::span_ranges(&index) {
            let bytes = read_range(&content, range).await?;
            digests.push(self.runtime.blocking("hash a span", move || Digest::sha256(&bytes)).await?);
        }
        let ztoc = self.runtime.blocking("write a ztoc", move || soci::ztoc(&file, &digests)).await?;
        ztoc.map(Some).map_err(|error| index_error(digest, &error))
    }
}
