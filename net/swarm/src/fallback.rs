//! The rest of a blob from its upstream registry, when the members that were sending it are gone.

use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use dockless_oci::Digest;
use dockless_registry::{RequestContext, Source, SourceBlob, SourceError};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _, future};

pub(crate) type Rest = BoxStream<'static, Result<Bytes, SourceError>>;

/// The registry that a repository mirrors, and the request for it.
pub(crate) struct Fallback {
    pub(crate) upstream: Arc<dyn Source>,
    pub(crate) context: RequestContext,
}

impl Fallback {
    /// The bytes from `offset`; `None` if the registry does not send the blob. Those before are downloaded and dropped.
    pub(crate) async fn rest(self, digest: &Digest, offset: u64) -> Option<Rest> {
        let found = self.upstream.blob(&self.context, digest).await;
        let found = found.inspect_err(|error| tracing::info!(%digest, %error, "the upstream sends no rest"));
        let bytes = match found.ok()?? {
            SourceBlob::Streamed(blob) => blob.bytes,
            SourceBlob::Foreign { bytes, .. } => bytes,
            SourceBlob::InPlace(_) => return None,
        };
        let mut left = usize::try_from(offset).ok()?;
        let rest = bytes.try_filter_map(move |mut part| {
            let dropped = left.min(part.len());
            left -= dropped;
            part.advance(dropped);
            future::ready(Ok(Some(part).filter(|part| !part.is_empty())))
        });
        Some(rest.boxed())
    }
}
