//! Deltas between layers, from a registry that is Dockless.

use std::sync::Arc;

use dockless_registry::{BlobStream, DeltaAnswer, DeltaRequest, SourceError};
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, Method, header};

use crate::client::{Request, STALL_MAX, UpstreamClient};

/// Asks for a delta in `repository`, as the registry names it.
pub(crate) async fn get(
    client: &Arc<UpstreamClient>,
    repository: &str,
    request: &DeltaRequest,
) -> Result<DeltaAnswer<BlobStream>, SourceError> {
    let (rest, headers) = (request.path(), HeaderMap::new());
    // Other registries take the path for an invalid digest, and their error says nothing about their health.
    let answer = client.exchange(&Request { method: Method::GET, repository, rest: &rest, headers }).await?;
    let (status, content_type) = (answer.status(), answer.headers().get(header::CONTENT_TYPE).cloned());
    let body = stream::try_unfold((client.clone(), answer), |(client, mut answer)| async move {
        let next = client.next(&mut answer, STALL_MAX).await.map_err(|why| client.unavailable(&why))?;
        Ok(next.map(|bytes| (bytes, (client, answer))))
    });
    Ok(DeltaAnswer::of_response(status.as_u16(), content_type.as_ref().map(AsRef::as_ref), body.boxed()))
}
