//! Asks sources (such as other nodes) for the parts of layers, and answers the same requests from other nodes.
//!
//! A part is the index of a layer, a range of its bytes, or its order. The index divides the layer into spans, which
//! can be fetched one by one, and the order lists the spans that containers read first. This node answers from its blob
//! store if it has the whole layer, and otherwise from its cache of fetched spans.

use std::sync::Arc;

use bytes::Bytes;
use dockless_index::Layout;
use dockless_oci::Digest;
use dockless_runtime::Disk;

use crate::error::SpanError;
use crate::layer::{Layer, read_range};
use crate::repository::{PartCheck, ReceivedPart, Repository};
use crate::request::{LayerPart, PartRequest};
use crate::secret::Cipher;
use crate::{Layers, order};

/// The maximum length of a requested range, which equals the maximum length of a span.
const RANGE_BYTES_MAX: u64 = 16 << 20;

/// Which indexes another node gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexesFor {
    /// The other node trusts the sources of this node, so it also gets the indexes that this node received from those
    /// sources.
    SameTrust,
    /// The other node may trust fewer nodes, and gets only indexes that this node has built or checked.
    LessTrust,
}

impl Layers {
    /// Calls [`Repository::ask_sources`], and counts the received bytes.
    pub(crate) async fn ask_sources(
        &self,
        repository: &dyn Repository,
        request: &PartRequest,
        is_valid: PartCheck<'_>,
    ) -> Result<Option<Bytes>, SpanError> {
        let Some(ReceivedPart { source, bytes }) = repository.ask_sources(request, is_valid).await? else {
            return Ok(None);
        };
        self.shared.received.get_or_create(&[("source", source)]).inc_by(bytes.len() as u64);
        Ok(Some(bytes))
    }

    /// A part of a layer from this node, or else from a source.
    pub async fn find_part(
        self: &Arc<Self>,
        repository: &Arc<dyn Repository>,
        digest: &Digest,
        part: LayerPart,
    ) -> Result<Option<Bytes>, SpanError> {
        if part == (LayerPart::Index { key_id: None }) {
            match self.plain_index(repository, digest, true).await {
                Ok(Some(index)) => return Ok(Some(index.file)),
                Ok(None) | Err(SpanError::Unsupported { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        if let Some(bytes) = self.own_part(repository, digest, &part, IndexesFor::SameTrust).await? {
            return Ok(Some(bytes));
        }
        self.ask_sources(&**repository, &PartRequest::new(&**repository, digest, part), &|_| true).await
    }

    /// A part of a layer from the store or the span cache; `None` if this node does not have it.
    pub async fn own_part(
        self: &Arc<Self>,
        repository: &Arc<dyn Repository>,
        digest: &Digest,
        part: &LayerPart,
        asker: IndexesFor,
    ) -> Result<Option<Bytes>, SpanError> {
        let Some(content) = repository.stored_blob(digest).await? else {
            return self.cached_part(&**repository, digest, part).await;
        };
        let directory = self.index_directory(digest)?;
        match part {
            LayerPart::Order => {
                // Send two orders: the reads of local containers, which are in the span cache, and the reads of other
                // nodes, which are recorded beside the index.
                let cached = self.span_directory(&**repository, digest, None)?;
                let read_both_orders = move |disk: &dyn Disk| {
                    Ok([order::read(disk, &cached), order::read(disk, &directory)].concat().into())
                };
                self.on_disk(read_both_orders).await.map(Some)
            }
            LayerPart::Index { key_id: None } | LayerPart::PreparedIndex { .. } => {
                match self.index_for_member(repository, digest, part, asker).await {
                    Err(SpanError::Unsupported { .. }) => Ok(None),
                    index => index,
                }
            }
            LayerPart::Index { key_id: Some(id) }
                if id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()) =>
            {
                self.stored_index(digest, Some(id)).await
            }
            LayerPart::Range { range, is_urgent }
                if range.start < range.end
                    && range.end <= content.size
                    && range.end - range.start <= RANGE_BYTES_MAX =>
            {
                let bytes = read_range(&content, range.clone()).await?;
                let offset = range.start;
                // A reader on the other node waits for this span, so add the span to the order. The order is only a
                // hint, so an error is ignored.
                if *is_urgent {
                    let _: Result<(), SpanError> =
                        self.on_disk(move |disk| order::append(disk, &directory, &[offset])).await;
                }
                Ok(Some(bytes))
            }
            LayerPart::Index { .. } | LayerPart::Range { .. } => Ok(None),
        }
    }

    /// The index of a stored layer, for another node. Only the layer's indexer may request the index from yet another
    /// node.
    ///
    /// The indexer is the node at which the layer entered the registry. It never asks a member of its own cluster.
    async fn index_for_member(
        self: &Arc<Self>,
        repository: &Arc<dyn Repository>,
        digest: &Digest,
        part: &LayerPart,
        asker: IndexesFor,
    ) -> Result<Option<Bytes>, SpanError> {
        // Every request is urgent, except a background request for a prepared index.
        let is_urgent = *part != (LayerPart::PreparedIndex { is_urgent: false });
        let index = if repository.is_indexer(digest) && (is_urgent || repository.indexes_in_background()) {
            self.plain_index(repository, digest, is_urgent).await?
        } else {
            self.held_index(&**repository, digest).await?
        };
        match index.filter(|index| index.is_own || asker == IndexesFor::SameTrust) {
            // There is no index that the other node may get. An `Index` request makes this node build one, whereas a
            // `PreparedIndex` request does not.
            None if matches!(part, LayerPart::Index { .. }) => {
                let _awaited = self.note_awaited(digest);
                self.own_index(repository, digest, &Cipher(None)).await
            }
            index => Ok(index.map(|index| index.file)),
        }
    }

    /// A part of a layer from the span cache. A range is returned only if it is exactly one cached span.
    async fn cached_part(
        &self,
        repository: &dyn Repository,
        digest: &Digest,
        part: &LayerPart,
    ) -> Result<Option<Bytes>, SpanError> {
        let Some(layer) = self.cached_layer(repository, digest, part).await? else { return Ok(None) };
        let index = layer.index();
        let moved_layer = layer.clone();
        match part {
            LayerPart::Order => {
                self.on_disk(move |disk| Ok(Some(order::read(disk, &moved_layer.cached.directory).into())))
                    .await
            }
            LayerPart::Index { .. } | LayerPart::PreparedIndex { .. } if layer.record.lock().is_verified => {
                self.on_disk(move |_| moved_layer.cached.index_file().map(Some)).await
            }
            LayerPart::Range { range, .. } if index.layout == Layout::Seekable => {
                let span = index.span_at_stored(range.start);
                if span == index.span_count() || index.stored_range(span) != *range {
                    return Ok(None);
                }
                Ok(layer
                    .read_cached(span)
                    .await?
                    .map(|plain| layer.cached.data_cipher.apply(range.start, plain)))
            }
            LayerPart::Index { .. } | LayerPart::PreparedIndex { .. } | LayerPart::Range { .. } => Ok(None),
        }
    }

    /// A layer that the span cache has for the repository. An encrypted layer can be read only while it is open.
    async fn cached_layer(
        &self,
        repository: &dyn Repository,
        digest: &Digest,
        part: &LayerPart,
    ) -> Result<Option<Arc<Layer>>, SpanError> {
        let plain = self.span_directory(repository, digest, None)?;
        let layer = match part {
            LayerPart::Index { key_id: Some(id) } => {
                self.open_now(&self.span_directory(repository, digest, Some(id))?)
            }
            LayerPart::Index { key_id: None } | LayerPart::PreparedIndex { .. } => {
                self.open_cached(&plain, &Cipher(None)).await?
            }
            _ => match self.open_cached(&plain, &Cipher(None)).await? {
                Some(layer) => Some(layer),
                None => {
                    let open: Vec<_> =
                        self.open.lock().values().filter_map(std::sync::Weak::upgrade).collect();
                    open.into_iter().find(|layer| layer.index().digest == *digest && !layer.is_rejected())
                }
            },
        };
        // Check the reference again: the image may have been deleted since the layer was cached.
        let is_in_use = repository.references(digest)?;
        let Some(layer) = layer else { return Ok(None) };
        if !is_in_use || !layer.record.lock().repositories.contains(repository.name()) {
            return Ok(None);
        }
        self.recent.insert(layer.cached.directory.clone(), layer.clone());
        Ok(Some(layer))
    }
}
