//! Fetches parts of layers from other members, and serves such parts to them. A node needs the parts when it mounts an
//! image before it has copied the blobs. A part is, for example, the index of a layer's files, or a span (a byte range
//! of the layer).

use std::time::Duration;

use bytes::Bytes;
use dockless_registry::{IndexesFor, PartRequest, SourceError};

use crate::copies::BlobCopies;
use crate::message::{Answer, Request};
use crate::peers::Repeat;

/// How long a node may take to send a span.
const SPAN_WITHIN: Duration = Duration::from_secs(10);
/// How long a node may take to send an index, which it may have to build first.
const INDEX_WITHIN: Duration = Duration::from_secs(120);
/// The size limit of a part. A larger index does not fit into a message, so the requesting node has to wait for the
/// whole layer.
const PART_BYTES_MAX: usize = 30 << 20;

impl BlobCopies {
    /// Asks the other members in turn for a part of a layer. `is_right` verifies the received bytes. Returns `None` if
    /// no member has the part.
    pub(crate) async fn fetch_layer_part(
        &self,
        part: &PartRequest,
        is_right: &(dyn Fn(&Bytes) -> bool + Sync),
    ) -> Result<Option<Bytes>, SourceError> {
        let limit = if part.part.is_index() { INDEX_WITHIN } else { SPAN_WITHIN };
        let request = Request::LayerPart(part.clone());
        let mut failure = None;
        // Do not ask for a blob that the repository does not list yet. The blobs of a mirrored image are listed only
        // after their download, and until then no other node has more of them than this node.
        if !self.member.replica.view().blob(&part.repository, &part.digest).is_ok_and(|size| size.is_some()) {
            return Ok(None);
        }
        for node in self.member.others().into_values() {
            let why = match self.member.peers.exchange(&node, &request, &[], limit, Repeat::Allowed).await {
                Ok((Answer::Done, mut parts)) => match parts.pop() {
                    None => continue,
                    Some(bytes) if is_right(&bytes) => return Ok(Some(bytes)),
                    Some(_) => "it sent wrong bytes".to_owned(),
                },
                Ok(_) => "it refused the request".to_owned(),
                Err(error) => error.to_string(),
            };
            failure = Some(SourceError::Unavailable(format!("{}: {why}", node.name)));
        }
        match failure {
            Some(failure) => Err(failure),
            None => Ok(None),
        }
    }

    /// Returns the requested part as the only element. The result is empty if this node does not have the part, or the
    /// part is too large.
    pub(crate) async fn answer_layer_part(&self, request: &PartRequest) -> Vec<Bytes> {
        let Some(content) = self.member.content.get() else { return Vec::new() };
        match content.registry.layer_part(request, IndexesFor::SameTrust).await {
            Ok(Some(bytes)) if bytes.len() <= PART_BYTES_MAX => vec![bytes],
            _ => Vec::new(),
        }
    }
}
