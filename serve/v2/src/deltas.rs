//! Deltas between layers, for other nodes.

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::{ErrorCode, Reference, RepositoryName};
use dockless_registry::access::Action;
use dockless_registry::{DELTA_BASES_MAX, DELTA_MEDIA_TYPE, DeltaAnswer, Gate, RequestContext};
use dockless_runtime::BoxFuture;
use http::{HeaderValue, Response, StatusCode, header};

use super::{Answer, meant};

/// `GET /v2/<name>/blobs/<digest>.delta?base=<digest>&offset=<n>`: 200 with windows, 202 until they are ready, or 204.
pub(super) async fn get(
    call: &Call<'_>,
    gate: Gate<'_>,
    repository: &RepositoryName,
    digest: &str,
) -> Answer {
    call.require(repository, Action::Pull)?;
    let digest = super::digest(digest)?;
    let bases =
        call.query.all("base").take(DELTA_BASES_MAX).map(super::digest).collect::<Result<Vec<_>, _>>()?;
    let offset = call.query.get("offset").map_or(Ok(0), str::parse).map_err(|_| {
        ApiError::new(StatusCode::BAD_REQUEST, ErrorCode::RangeInvalid, "`offset` must be a number of bytes")
    })?;
    let (wanted, bases) = (&digest, &bases);
    let read = |context: RequestContext| -> BoxFuture<'_, _> {
        Box::pin(async move { gate.delta(&context, wanted, bases, offset).await })
    };
    let response = match meant::read(call, repository, Some(&Reference::Digest(digest.clone())), read).await?
    {
        DeltaAnswer::Windows(windows) => reply::content(StatusCode::OK, DELTA_MEDIA_TYPE, windows),
        DeltaAnswer::Pending => reply::content(StatusCode::ACCEPTED, DELTA_MEDIA_TYPE, Default::default()),
        DeltaAnswer::Declined | DeltaAnswer::Unsupported => reply::empty(StatusCode::NO_CONTENT),
    };
    Ok(uncached(response))
}

/// `GET /v2/<name>/blobs/<digest>.similar`: the possible bases, for a copier that looks for them in its target.
pub(super) async fn similar(
    call: &Call<'_>,
    gate: Gate<'_>,
    repository: &RepositoryName,
    digest: &str,
) -> Answer {
    call.require(repository, Action::Pull)?;
    let digest = &super::digest(digest)?;
    let read = |context: RequestContext| -> BoxFuture<'_, _> {
        Box::pin(async move { gate.similar_layers(&context, digest).await })
    };
    let layers = meant::read(call, repository, Some(&Reference::Digest(digest.clone())), read).await?;
    let lines: String = layers.iter().map(|layer| format!("{layer}\n")).collect();
    Ok(uncached(reply::content(StatusCode::OK, DELTA_MEDIA_TYPE, lines.into())))
}

fn uncached(mut response: Response<ResponseBody>) -> Response<ResponseBody> {
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
