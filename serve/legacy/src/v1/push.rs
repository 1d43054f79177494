//! Pushes over V1: images one by one, then tags, then the list of images, which makes the tags visible.

use bytes::Bytes;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::{ErrorCode, Reference, RepositoryName, Tag};
use dockless_registry::access::Action;
use dockless_registry::{Error, PutRequest};
use dockless_runtime::Runtime;
use http::{HeaderName, StatusCode};
use serde::Deserialize;
use serde_json::json;

use super::session::Push;
use super::{Answer, chains, images, json_reply, repositories, token};
use crate::formats::docker_v1::{
    DESCRIPTION_BYTES_MAX, Description, ImageId, LayerError, LayerImage, LayerReader, PushError, PushStage,
    PushedImage, compose,
};
use crate::store::{NewBlob, store};
use crate::{Legacy, malformed};

/// The largest list of images: an entry has 150 bytes, and `docker push` lists all tags with all their layers.
const LIST_BYTES_MAX: usize = 4 << 20;

/// An id in quotes.
const ID_BYTES_MAX: usize = 1024;

/// How much of a layer is hashed at once in another thread.
const HASHED_AT_ONCE: usize = 1 << 20;

/// `X-Docker-Checksum`, the checksum of older clients, which depends on how their tar library worked.
const OLD_CHECKSUM: HeaderName = HeaderName::from_static("x-docker-checksum");

/// An entry of the list of images. The tags come in requests of their own.
#[derive(Deserialize)]
struct Listed {
    #[serde(rename = "id")]
    _id: ImageId,
}

/// `PUT repositories/<name>/`: the client is about to push these images.
pub(super) async fn begin(call: &mut Call<'_>, repository: &RepositoryName) -> Answer {
    may_push(call, repository)?;
    read_list(call).await?;
    token::grant(call, json_reply(StatusCode::OK, &json!(true)), repository, "write")
}

/// `PUT repositories/<name>/images`: everything was sent. Sets the tags.
pub(super) async fn finish(legacy: &Legacy, call: &mut Call<'_>, repository: &RepositoryName) -> Answer {
    may_push(call, repository)?;
    read_list(call).await?;
    let push = Push::of(call, repository);
    for (tag, id) in push.tags()? {
        set_tag(legacy, call, repository, tag, id).await?;
    }
    push.end().await?;
    token::grant(call, reply::empty(StatusCode::NO_CONTENT), repository, "write")
}

async fn read_list(call: &mut Call<'_>) -> Result<(), ApiError> {
    let body = call.body.collect(LIST_BYTES_MAX).await?;
    let read = serde_json::from_slice::<Vec<Listed>>(&body);
    read.map(drop).map_err(|error| malformed(format!("the body is not a list of images with ids: {error}")))
}

/// `PUT images/<id>/json`
pub(super) async fn describe(legacy: &Legacy, call: &mut Call<'_>, id: &str) -> Answer {
    let id = images::parse(id)?;
    let repository = pushed_repository(call)?;
    let body = call.body.collect(DESCRIPTION_BYTES_MAX).await?;
    let json = String::from_utf8(body.into()).map_err(|_| malformed("the description is not UTF-8"))?;
    let parent = Description::read(&json).map_err(|error| push_error(error.into()))?.parent;
    let mut existing = Vec::new();
    for wanted in [Some(id), parent].into_iter().flatten() {
        if chains::find(legacy, call, &repository, wanted).await?.is_some() {
            existing.push(wanted);
        }
    }
    let image = PushedImage::begin(id, json, |id| existing.contains(&id)).map_err(push_error)?;
    Push::of(call, &repository).store(id, &image).await?;
    Ok(json_reply(StatusCode::OK, &json!(true)))
}

/// `PUT images/<id>/layer`
pub(super) async fn layer(call: &mut Call<'_>, id: &str) -> Answer {
    let id = images::parse(id)?;
    let repository = pushed_repository(call)?;
    let push = Push::of(call, &repository);
    let json = match push.progress(id)? {
        PushStage::Partial(json) => json,
        PushStage::Complete(_) => return Err(push_error(PushError::Exists)),
        PushStage::Unknown => return Err(push_error(PushError::NotBegun)),
    };
    let mut blob = NewBlob::begin(call, &repository).await?;
    let mut reader = LayerReader::new(&json);
    let (mut waiting, mut waiting_bytes) = (Vec::new(), 0);
    while let Some(bytes) = call.body.next().await.transpose()? {
        waiting_bytes += bytes.len();
        waiting.push(bytes.clone());
        blob.write(bytes).await?;
        if waiting_bytes >= HASHED_AT_ONCE {
            reader = hash(call.runtime, reader, std::mem::take(&mut waiting)).await?;
            waiting_bytes = 0;
        }
    }
    let facts = hash(call.runtime, reader, waiting).await?.finish().map_err(layer_error)?;
    blob.finish(&facts.layer.digest).await?;
    let mut image = push.image(id)?.ok_or_else(|| push_error(PushError::NotBegun))?;
    image.add_layer(&json, facts).map_err(push_error)?;
    push.store(id, &image).await?;
    Ok(json_reply(StatusCode::OK, &json!(true)))
}

/// Hashes and decompresses a part of a layer where that does not delay other requests.
pub(super) async fn hash(
    runtime: &Runtime,
    mut reader: LayerReader,
    bytes: Vec<Bytes>,
) -> Result<LayerReader, ApiError> {
    let work = move || {
        for bytes in &bytes {
            reader.update(bytes)?;
        }
        Ok::<_, LayerError>(reader)
    };
    runtime.blocking("layer hash", work).await.map_err(Error::from)?.map_err(layer_error)
}

/// `PUT images/<id>/checksum`
pub(super) async fn checksum(call: &Call<'_>, id: &str) -> Answer {
    let id = images::parse(id)?;
    let repository = pushed_repository(call)?;
    let Some(checksum) = call.header(images::CHECKSUM) else {
        let why = match call.header(OLD_CHECKSUM) {
            Some(_) => "only X-Docker-Checksum was sent: use Docker 0.10 or later",
            None => "the header X-Docker-Checksum-Payload is missing",
        };
        return Err(ApiError::new(StatusCode::PRECONDITION_FAILED, ErrorCode::DigestInvalid, why));
    };
    let push = Push::of(call, &repository);
    let mut image = push.image(id)?.ok_or_else(|| push_error(PushError::NotBegun))?;
    let verified = image.verify(checksum);
    push.store(id, &image).await?;
    verified.map_err(push_error)?;
    Ok(json_reply(StatusCode::OK, &json!(true)))
}

/// `PUT repositories/<name>/tags/<tag>`. The tag of an image that is being pushed is set at the end of the push.
pub(super) async fn tag(
    legacy: &Legacy,
    call: &mut Call<'_>,
    repository: &RepositoryName,
    tag: &str,
) -> Answer {
    may_push(call, repository)?;
    let tag = repositories::parse(tag)?;
    let body = call.body.collect(ID_BYTES_MAX).await?;
    let id: ImageId = serde_json::from_slice(&body).map_err(|_| {
        malformed("the body is not the id of an image: a JSON string of 64 hexadecimal digits")
    })?;
    let push = Push::of(call, repository);
    match push.progress(id)? {
        PushStage::Complete(_) => push.tag(&tag, id).await?,
        PushStage::Partial(_) => return Err(malformed("Image is being uploaded, retry later")),
        PushStage::Unknown => set_tag(legacy, call, repository, tag, id).await?,
    }
    Ok(json_reply(StatusCode::OK, &json!(true)))
}

/// Sets a tag to an image of which all layers are here.
async fn set_tag(
    legacy: &Legacy,
    call: &Call<'_>,
    repository: &RepositoryName,
    tag: Tag,
    id: ImageId,
) -> Result<(), ApiError> {
    let tagged = chains::known_to_pusher(legacy, call, repository).await?;
    if let Some(existing) = tagged.into_iter().find(|tagged| tagged.ids.last() == Some(&id)) {
        call.registry.pusher().set_tag(repository, &tag, &existing.digest).await?;
        return Ok(());
    }
    let mut chain = chains::find(legacy, call, repository, id).await?.ok_or_else(images::unknown)?;
    chain.reverse();
    let context = call.context(repository);
    for image in &chain {
        if let Err(error) = call.registry.resolver().blob_size(&context, &image.layer.digest).await {
            tracing::debug!(%repository, id = %image.id, %error, "a layer vanished during a push");
            Push::of(call, repository).forget(image.id).await?;
            return Err(malformed(format!("the layer of {} is no longer here: push again", image.id)));
        }
    }
    store_image(call, repository, tag, &chain).await
}

/// Stores a chain whose layers are in the repository, the lowest first, as an image with a tag.
pub(super) async fn store_image(
    call: &Call<'_>,
    repository: &RepositoryName,
    tag: Tag,
    chain: &[LayerImage],
) -> Result<(), ApiError> {
    let composed = compose(chain);
    store(call, repository, composed.configuration).await?;
    let request = PutRequest::new(Reference::Tag(tag), composed.media_type, composed.manifest.into());
    call.registry.pusher().put_manifest(&call.context(repository), request).await?;
    Ok(())
}

/// The repository that image requests of a push are about.
fn pushed_repository(call: &Call<'_>) -> Result<RepositoryName, ApiError> {
    let repository = token::repository(call)?.ok_or_else(images::no_repository)?;
    may_push(call, &repository)?;
    Ok(repository)
}

pub(super) fn may_push(call: &Call<'_>, repository: &RepositoryName) -> Result<(), ApiError> {
    call.require(repository, Action::Push)?;
    dockless_v2::check_not_mirrored(call, repository)
}

fn push_error(error: PushError) -> ApiError {
    let message = error.to_string();
    let (status, code) = match error {
        PushError::Exists => (StatusCode::CONFLICT, ErrorCode::Unsupported),
        PushError::NotBegun => (StatusCode::NOT_FOUND, ErrorCode::ManifestUnknown),
        PushError::Checksum(_) => (StatusCode::BAD_REQUEST, ErrorCode::DigestInvalid),
        PushError::Description(_)
        | PushError::OtherId { .. }
        | PushError::NoParent(_)
        | PushError::NoLayer => (StatusCode::BAD_REQUEST, ErrorCode::ManifestInvalid),
    };
    ApiError::new(status, code, message)
}

pub(super) fn layer_error(error: LayerError) -> ApiError {
    ApiError::bad(ErrorCode::BlobUploadInvalid, error.to_string())
}
