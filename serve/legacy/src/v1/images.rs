//! Reads of images by id. Their content never changes.

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::{ErrorCode, RepositoryName};
use dockless_registry::access::Action;
use dockless_v2 as v2;
use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use serde_json::json;

use super::session::Push;
use super::{Answer, chains, malformed, token};
use crate::Legacy;
use crate::formats::docker_v1::{ImageId, LayerImage, PushStage};

/// `X-Docker-Size`: the bytes of the layer, for progress bars.
const SIZE: HeaderName = HeaderName::from_static("x-docker-size");
/// `X-Docker-Checksum-Payload`
pub(super) const CHECKSUM: HeaderName = HeaderName::from_static("x-docker-checksum-payload");

/// The modification time of everything that never changes.
const EPOCH: HeaderValue = HeaderValue::from_static("Thu, 01 Jan 1970 00:00:00 GMT");

/// `GET images/<id>/json`
pub(super) async fn json(legacy: &Legacy, call: &Call<'_>, id: &str) -> Answer {
    let (_, chain) = find(legacy, call, id).await?;
    let LayerImage { json, layer, checksum, .. } = &chain[0];
    let mut response = reply::json(StatusCode::OK, json.clone().into_bytes());
    reply::set(response.headers_mut(), SIZE, &layer.size.to_string());
    if let Some(checksum) = checksum {
        reply::set(response.headers_mut(), CHECKSUM, checksum.as_str());
    }
    Ok(immutable(call, response))
}

/// `GET images/<id>/ancestry`: the ids from this image down.
pub(super) async fn ancestry(legacy: &Legacy, call: &Call<'_>, id: &str) -> Answer {
    let (_, chain) = find(legacy, call, id).await?;
    let ids: Vec<ImageId> = chain.iter().map(|image| image.id).collect();
    Ok(immutable(call, reply::json(StatusCode::OK, json!(ids).to_string().into_bytes())))
}

/// `GET images/<id>/layer`: the stored layer, whole or in ranges.
pub(super) async fn layer(legacy: &Legacy, call: &Call<'_>, id: &str) -> Answer {
    let (repository, chain) = find(legacy, call, id).await?;
    let response = v2::blob(call, &repository, chain[0].layer.digest.as_str()).await?;
    Ok(immutable(call, response))
}

/// The image that a request names, with those below it, itself first; never empty.
async fn find(
    legacy: &Legacy,
    call: &Call<'_>,
    id: &str,
) -> Result<(RepositoryName, Vec<LayerImage>), ApiError> {
    let image_id = parse(id)?;
    let repository = token::repository(call)?.ok_or_else(no_repository)?;
    call.require(&repository, Action::Pull)?;
    if let Some(chain) = chains::find(legacy, call, &repository, image_id).await? {
        return Ok((repository, chain));
    }
    match Push::of(call, &repository).progress(image_id)? {
        PushStage::Partial(_) => Err(malformed("Image is being uploaded, retry later")),
        _ => Err(unknown()),
    }
}

/// The id in a path.
pub(super) fn parse(id: &str) -> Result<ImageId, ApiError> {
    let invalid = |_| ApiError::new(StatusCode::NOT_FOUND, ErrorCode::ManifestUnknown, "Invalid image ID");
    id.parse().map_err(invalid)
}

pub(super) fn unknown() -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, ErrorCode::ManifestUnknown, "Image not found")
}

/// `401`: clients ask for a token then.
pub(super) fn no_repository() -> ApiError {
    let message = "the request has no token for a repository: get one with GET /v1/repositories/NAME/images";
    ApiError::new(StatusCode::UNAUTHORIZED, ErrorCode::Unauthorized, message)
}

/// Marks an answer as one that never changes.
fn immutable(call: &Call<'_>, mut response: Response<ResponseBody>) -> Response<ResponseBody> {
    if call.headers.contains_key(header::IF_MODIFIED_SINCE) && response.status() == StatusCode::OK {
        response = reply::empty(StatusCode::NOT_MODIFIED);
    }
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, reply::immutable(call.is_private()));
    headers.insert(header::LAST_MODIFIED, EPOCH);
    response
}
