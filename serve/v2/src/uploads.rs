//! Blob uploads.

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::digest::Algorithm;
use dockless_oci::range::{Range, parse_content_range};
use dockless_oci::{Digest, ErrorCode, RepositoryName};
use dockless_registry::access::{Action, Caller};
use dockless_registry::{DELTA_BYTES_MAX, DELTA_MEDIA_TYPE, Error, Registry};
use dockless_runtime::Runtime;
use dockless_store::{StoreError, UploadId, UploadStatus};
use http::{Response, StatusCode, header};

use super::Answer;

/// `POST /v2/<name>/blobs/uploads/`: mounts a blob, takes a whole blob, or starts an upload.
pub(super) async fn begin(call: &mut Call<'_>, repository: &RepositoryName) -> Answer {
    let mount = call.query.get("mount").filter(|mount| !mount.is_empty()).map(super::digest).transpose()?;
    // An invalid source repository holds nothing, so the client gets an upload instead of the mount.
    let from = call.query.get("from").filter(|from| !from.is_empty()).map(RepositoryName::parse);
    let source = from.as_ref().and_then(|from| from.as_ref().ok());
    call.require(repository, Action::Push)?;
    if let Some(digest) = mount
        && !matches!(from, Some(Err(_)))
        && mounted(call, repository, &digest, source).await?
    {
        return Ok(created(repository, &digest));
    }
    if let Some(digest) = call.query.get("digest").filter(|digest| !digest.is_empty()) {
        let digest = super::digest(digest)?;
        return at_once(call, repository, &digest).await;
    }
    let hint = match call.query.get("digest-algorithm") {
        None => None,
        Some(text) => Some(Algorithm::parse(text).map_err(|error| ApiError::digest(text, error))?),
    };
    let status = call.registry.uploads().begin_upload(&call.caller, repository, hint).await?;
    Ok(going_on(StatusCode::ACCEPTED, repository, &status.id, 0))
}

/// Tries to mount the blob. Repositories that the caller may not pull from count as empty.
async fn mounted(
    call: &Call<'_>,
    repository: &RepositoryName,
    digest: &Digest,
    from: Option<&RepositoryName>,
) -> Result<bool, ApiError> {
    match call.gate().mount(repository, digest, from).await {
        Ok(mounted) => Ok(mounted),
        Err(Error::Denied(_) | Error::BlobUnknown | Error::NameUnknown) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// `POST ?digest=`: the whole blob in one request.
async fn at_once(call: &mut Call<'_>, repository: &RepositoryName, digest: &Digest) -> Answer {
    let hint = Some(digest.algorithm());
    let upload = call.registry.uploads().begin_upload(&call.caller, repository, hint).await?;
    let mut unfinished = Unfinished {
        registry: call.registry.clone(),
        runtime: call.runtime.clone(),
        caller: call.caller.clone(),
        upload: Some((repository.clone(), upload.id.clone())),
    };
    receive(call, repository, &upload.id, Some(0), None).await?;
    seal(call, repository, &upload.id, digest).await?;
    unfinished.upload = None;
    Ok(created(repository, digest))
}

/// An upload whose location the client does not know yet. Cancelled when the request ends before that.
struct Unfinished {
    registry: Registry,
    runtime: Runtime,
    caller: Caller,
    upload: Option<(RepositoryName, UploadId)>,
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        let Some((repository, id)) = self.upload.take() else { return };
        let (registry, caller) = (self.registry.clone(), self.caller.clone());
        self.runtime.spawn("upload cancel", async move {
            // It may already be gone, and will expire otherwise.
            let _ = registry.uploads().cancel_upload(&caller, &repository, &id).await;
        });
    }
}

/// `PATCH <location>`: appends a chunk with a `Content-Range`, or a stream.
pub(super) async fn append(call: &mut Call<'_>, repository: &RepositoryName, id: &str) -> Answer {
    let id = known(call, repository, id)?;
    if call.header(header::CONTENT_TYPE) == Some(DELTA_MEDIA_TYPE) {
        let (windows, context) = (call.body.collect(DELTA_BYTES_MAX).await?, call.context(repository));
        let held = call.gate().append_delta(&context, &id, &windows).await.map_err(denied(call))?;
        return Ok(going_on(StatusCode::ACCEPTED, repository, &id, held));
    }
    let range = chunk(call)?;
    let at = range.map(|range| range.first).or_else(|| offset_of_location(call));
    let held = receive(call, repository, &id, at, range.map(|range| range.len())).await?;
    Ok(going_on(StatusCode::ACCEPTED, repository, &id, held))
}

/// `PUT <location>?digest=`: finishes the upload, with or without a last chunk.
pub(super) async fn finish(call: &mut Call<'_>, repository: &RepositoryName, id: &str) -> Answer {
    let id = known(call, repository, id)?;
    let Some(digest) = call.query.get("digest") else {
        return Err(ApiError::bad(ErrorCode::DigestInvalid, "the digest parameter is missing"));
    };
    let digest = super::digest(digest)?;
    let range = chunk(call)?;
    if range.is_some() || !call.body.is_finished() {
        let at = range.map(|range| range.first).or_else(|| offset_of_location(call));
        receive(call, repository, &id, at, range.map(|range| range.len())).await?;
    }
    seal(call, repository, &id, &digest).await?;
    Ok(created(repository, &digest))
}

/// `GET <location>`. Earlier locations of the same upload work, too.
pub(super) async fn status(call: &Call<'_>, repository: &RepositoryName, id: &str) -> Answer {
    let id = known(call, repository, id)?;
    let status: UploadStatus =
        call.registry.uploads().upload(&call.caller, repository, &id).await.map_err(denied(call))?;
    Ok(going_on(StatusCode::NO_CONTENT, repository, &id, status.offset))
}

/// `DELETE <location>`. Needs only the right to push. podman cancels each upload that it gets instead of a mount.
pub(super) async fn cancel(call: &Call<'_>, repository: &RepositoryName, id: &str) -> Answer {
    let id = known(call, repository, id)?;
    call.registry.uploads().cancel_upload(&call.caller, repository, &id).await.map_err(denied(call))?;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

/// The upload that a path names. The caller must be allowed to push, except with an expired token: the registry then
/// checks when the upload began.
fn known(call: &Call<'_>, repository: &RepositoryName, id: &str) -> Result<UploadId, ApiError> {
    if !call.caller.is_expired() {
        call.require(repository, Action::Push)?;
    }
    id.parse().map_err(|_| Error::BlobUploadUnknown.into())
}

/// Turns a denial into a challenge if a new token may help.
fn denied<'a>(call: &'a Call<'_>) -> impl Fn(Error) -> ApiError + 'a {
    move |error| match error {
        Error::Denied(_) if call.caller.is_expired() => call.challenge(),
        error => error.into(),
    }
}

/// The `Content-Range` of a chunk, which must match its `Content-Length`.
fn chunk(call: &Call<'_>) -> Result<Option<Range>, ApiError> {
    let Some(text) = call.headers.get(header::CONTENT_RANGE) else { return Ok(None) };
    let range = text.to_str().ok().and_then(parse_content_range);
    let Some(range) = range else {
        return Err(ApiError::bad(
            ErrorCode::BlobUploadInvalid,
            "Content-Range is not of the form FIRST-LAST",
        ));
    };
    match call.body.length() {
        Some(length) if length != range.len() => {
            let message = format!("Content-Range means {} bytes, Content-Length {length}", range.len());
            Err(ApiError::bad(ErrorCode::SizeInvalid, message))
        }
        _ => Ok(Some(range)),
    }
}

/// The offset in the location that we sent. A stream to an outdated location would be appended in the wrong place.
fn offset_of_location(call: &Call<'_>) -> Option<u64> {
    call.query.get("offset")?.parse().ok()
}

/// Appends the request's body and returns the new size. `expected` is the length of the chunk, if known.
async fn receive(
    call: &mut Call<'_>,
    repository: &RepositoryName,
    id: &UploadId,
    at: Option<u64>,
    expected: Option<u64>,
) -> Result<u64, ApiError> {
    let mut writer =
        call.registry.uploads().append(&call.caller, repository, id, at).await.map_err(denied(call))?;
    let mut received = 0;
    while let Some(bytes) = call.body.next().await.transpose()? {
        received += bytes.len() as u64;
        if expected.is_some_and(|expected| received > expected) {
            return Err(ApiError::bad(ErrorCode::SizeInvalid, "the body is longer than its Content-Range"));
        }
        if let Err(error) = writer.write(bytes).await {
            drop(writer);
            return Err(refused(call, repository, id, error).await);
        }
    }
    let held = match writer.close().await {
        Ok(held) => held,
        Err(error) => return Err(refused(call, repository, id, error).await),
    };
    match expected {
        Some(expected) if received < expected => {
            Err(ApiError::bad(ErrorCode::SizeInvalid, "the body is shorter than its Content-Range"))
        }
        _ => Ok(held),
    }
}

/// Cancels an upload for which there is no space. Clients begin a new one when they push again, and until this one
/// expired it would take the space that they need.
async fn refused(call: &Call<'_>, repository: &RepositoryName, id: &UploadId, error: StoreError) -> ApiError {
    if matches!(error, StoreError::Refused(_) | StoreError::DiskFull) {
        // If it cannot be cancelled, it expires.
        let _ = call.registry.uploads().cancel_upload(&call.caller, repository, id).await;
    }
    error.into()
}

/// Finishes the upload and links the blob to the repository.
async fn seal(
    call: &Call<'_>,
    repository: &RepositoryName,
    id: &UploadId,
    digest: &Digest,
) -> Result<(), ApiError> {
    call.registry.uploads().finish(&call.caller, repository, id, digest).await.map_err(denied(call))?;
    Ok(())
}

/// `201`: the blob is in the repository.
fn created(repository: &RepositoryName, digest: &Digest) -> Response<ResponseBody> {
    let mut response = reply::empty(StatusCode::CREATED);
    let headers = response.headers_mut();
    reply::set(headers, header::LOCATION, &reply::blob_location(repository, digest));
    reply::set(headers, reply::DOCKER_CONTENT_DIGEST, digest.as_str());
    response
}

/// `202` or `204`: the upload continues and holds `offset` bytes.
fn going_on(
    status: StatusCode,
    repository: &RepositoryName,
    id: &UploadId,
    offset: u64,
) -> Response<ResponseBody> {
    let mut response = reply::empty(status);
    let headers = response.headers_mut();
    reply::set(headers, header::LOCATION, &reply::upload_location(repository, id.as_str(), offset));
    reply::set(headers, header::RANGE, &reply::upload_range(offset));
    reply::set(headers, reply::DOCKER_UPLOAD_UUID, id.as_str());
    response
}
