//! Blobs: whole, or in ranges.

use dockless_common::body::response::{BlobPart, Part, ResponseBody};
use dockless_common::call::{Call, Entrance};
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::range::{Range, RangeError, parse_range};
use dockless_oci::{Digest, ErrorCode, Reference, RepositoryName};
use dockless_registry::access::Action;
use dockless_registry::{
    Blob, BlobBody, BlobContent, DELTA_SUFFIX, Gate, LayerPart, PART_MEDIA_TYPE, RequestContext,
    SIMILAR_SUFFIX, SPAN_RANGE_BYTES_MAX,
};
use dockless_runtime::BoxFuture;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};

use super::{Answer, conditions, deltas, meant, multipart};

/// Only manifests know the media type of a blob.
const CONTENT_TYPE: &str = "application/octet-stream";

/// Whether a client can be sent to the bucket.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Redirects {
    Followed,
    /// Clients of older protocols are not known to follow them.
    Never,
}

/// `GET` and `HEAD /v2/<name>/blobs/<digest>`
pub(super) async fn get(
    call: &Call<'_>,
    gate: Gate<'_>,
    repository: &RepositoryName,
    digest: &str,
    redirects: Redirects,
) -> Answer {
    call.require_read(repository)?;
    if let Some((digest, part)) = LayerPart::from_path(digest) {
        return Box::pin(layer_part(call, repository, &digest, &part)).await;
    }
    if let Some(digest) = digest.strip_suffix(DELTA_SUFFIX) {
        return Box::pin(deltas::get(call, gate, repository, digest)).await;
    }
    if let Some(digest) = digest.strip_suffix(SIMILAR_SUFFIX) {
        return Box::pin(deltas::similar(call, gate, repository, digest)).await;
    }
    let digest = super::digest(digest)?;
    let reference = Reference::Digest(digest.clone());
    let (registry, wanted) = (call.registry, &digest);
    if *call.method == Method::HEAD {
        if call.caller.may(repository, Action::Push) {
            call.registry.collector().want_everywhere(repository, &digest).await?;
        }
        let read = |context: RequestContext| -> BoxFuture<'_, _> {
            Box::pin(async move { registry.resolver().blob_size(&context, wanted).await })
        };
        let size = meant::look_for(call, repository, &digest, read).await?;
        return Ok(head(call, &digest, size));
    }
    let is_small_range = wants_small_range(call, &digest);
    let read = |context: RequestContext| -> BoxFuture<'_, _> {
        Box::pin(async move {
            if is_small_range && let Some(content) = gate.blob_in_spans(&context, wanted).await? {
                return Ok((content, None));
            }
            let (content, delivery) = gate.blob(&context, wanted, call.client()).await?;
            Ok((content, Some(delivery)))
        })
    };
    let (content, delivery) = meant::read(call, repository, Some(&reference), read).await?;
    if redirects == Redirects::Followed
        && !is_small_range
        && let BlobBody::File(blob) = &content.body
        && let Some(response) = redirect(call, &digest, blob).await
    {
        return Ok(response);
    }
    let mut response = send(call, &digest, &content)?;
    if let Some(delivery) = delivery {
        response.body_mut().track(delivery);
    }
    Ok(response)
}

/// Sends the client to the bucket, if the store gives out addresses and the bucket can answer this request as the node would.
async fn redirect(call: &Call<'_>, digest: &Digest, blob: &Blob) -> Option<Response<ResponseBody>> {
    // Other nodes and the node's own commands may not reach the bucket.
    let is_own = matches!(call.entrance, Entrance::Member { .. })
        || call.address.is_none()
        || call.header(header::USER_AGENT).is_some_and(|agent| agent.starts_with("dockless/"));
    // The bucket has other entity tags, and serves only one range.
    let is_plain = [header::IF_MATCH, header::IF_NONE_MATCH, header::IF_RANGE]
        .iter()
        .all(|name| !call.headers.contains_key(name))
        && call
            .header(header::RANGE)
            .is_none_or(|asked| !asked.contains(',') && parse_range(asked, blob.size).is_ok());
    if is_own || !is_plain {
        return None;
    }
    let location = HeaderValue::try_from(blob.signed_url().await?).ok()?;
    let mut response = reply::empty(StatusCode::TEMPORARY_REDIRECT);
    reply::set_digest(response.headers_mut(), digest);
    response.headers_mut().insert(header::LOCATION, location);
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Some(response)
}

/// Whether the client reads a little of a blob, and is not pulling it.
fn wants_small_range(call: &Call<'_>, digest: &Digest) -> bool {
    let asked = call.header(header::RANGE).filter(|_| conditions::range_holds(call, digest));
    let ranges = asked.and_then(|asked| parse_range(asked, u64::MAX).ok()).unwrap_or_default();
    let bytes = ranges.iter().fold(0, |sum, range| range.len().saturating_add(sum));
    (1..=SPAN_RANGE_BYTES_MAX).contains(&bytes)
}

/// `GET /v2/<name>/blobs/<digest>.index` and `.order`, for a node that mirrors this one.
async fn layer_part(
    call: &Call<'_>,
    repository: &RepositoryName,
    digest: &Digest,
    part: &LayerPart,
) -> Answer {
    call.require(repository, Action::Pull)?;
    let read = |context: RequestContext| -> BoxFuture<'_, _> {
        Box::pin(async move { call.gate().layer_part(&context, digest, part.clone()).await })
    };
    let bytes = meant::read(call, repository, Some(&Reference::Digest(digest.clone())), read).await?;
    let mut response = reply::content(StatusCode::OK, PART_MEDIA_TYPE, bytes);
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// The response to a `HEAD`.
pub(super) fn head(call: &Call<'_>, digest: &Digest, size: u64) -> Response<ResponseBody> {
    let mut response = match conditions::not_modified(call, digest) {
        Some(response) => response,
        None => reply::empty(StatusCode::OK),
    };
    describe(call, response.headers_mut(), digest);
    if response.status() == StatusCode::OK {
        response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(size));
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
    }
    response
}

/// Sends content whole or in ranges, as the request asks.
pub(super) fn send(call: &Call<'_>, digest: &Digest, content: &BlobContent) -> Answer {
    if let Some(mut response) = conditions::not_modified(call, digest) {
        describe(call, response.headers_mut(), digest);
        return Ok(response);
    }
    let asked = call.header(header::RANGE).filter(|_| conditions::range_holds(call, digest));
    let ranges = match asked.map(|asked| parse_range(asked, content.size)) {
        None | Some(Err(RangeError::Ignored)) => Vec::new(),
        Some(Ok(ranges)) => ranges,
        Some(Err(RangeError::Unsatisfiable)) => return Err(unsatisfiable(content.size)),
    };
    let mut response = match ranges.as_slice() {
        [] => whole(call, &content.body, content.size),
        [range] => one_range(call, &content.body, *range, content.size),
        ranges => multipart::response(&*call.runtime.entropy, ranges, CONTENT_TYPE, content.size, |range| {
            piece(call, &content.body, range.first, range.last + 1)
        }),
    };
    describe(call, response.headers_mut(), digest);
    // A whole blob with wrong bytes is cut off, but a range may be complete before the digest is known.
    if !ranges.is_empty() && matches!(&content.body, BlobBody::File(blob) if !blob.verifies_ranges()) {
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }
    Ok(response)
}

/// Sets the headers that all blob responses have.
fn describe(call: &Call<'_>, headers: &mut HeaderMap, digest: &Digest) {
    reply::set_digest(headers, digest);
    headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    headers.insert(header::CACHE_CONTROL, reply::immutable(call.is_private()));
}

fn unsatisfiable(size: u64) -> ApiError {
    let message = format!("the blob has {size} bytes");
    ApiError::new(StatusCode::RANGE_NOT_SATISFIABLE, ErrorCode::RangeInvalid, message)
        .with(header::CONTENT_RANGE, format!("bytes */{size}"))
}

/// Bytes `first..end` of the blob.
fn piece(call: &Call<'_>, body: &BlobBody, first: u64, end: u64) -> Part {
    match body {
        BlobBody::Cached(bytes) => {
            let within = |at: u64| usize::try_from(at).unwrap_or(usize::MAX).min(bytes.len());
            Part::Memory(bytes.slice(within(first)..within(end)))
        }
        BlobBody::File(blob) => Part::Blob(BlobPart::new(call.registry.clone(), blob.clone(), first, end)),
    }
}

fn body(part: Part) -> ResponseBody {
    match part {
        Part::Memory(bytes) => ResponseBody::memory(bytes),
        Part::Blob(part) => ResponseBody::blob(part),
    }
}

fn whole(call: &Call<'_>, content: &BlobBody, size: u64) -> Response<ResponseBody> {
    of_length(StatusCode::OK, body(piece(call, content, 0, size)), size)
}

fn one_range(call: &Call<'_>, content: &BlobBody, range: Range, size: u64) -> Response<ResponseBody> {
    let part = body(piece(call, content, range.first, range.last + 1));
    let mut response = of_length(StatusCode::PARTIAL_CONTENT, part, range.len());
    let value = format!("bytes {}-{}/{size}", range.first, range.last);
    reply::set(response.headers_mut(), header::CONTENT_RANGE, &value);
    response
}

fn of_length(status: StatusCode, body: ResponseBody, length: u64) -> Response<ResponseBody> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(length));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
    response
}

/// `DELETE /v2/<name>/blobs/<digest>`: removes the blob from this repository; others keep it.
pub(super) async fn delete(call: &Call<'_>, repository: &RepositoryName, digest: &str) -> Answer {
    call.require(repository, Action::Delete)?;
    let digest = super::digest(digest)?;
    if conditions::of_change(call)?.is_some_and(|condition| !condition.holds(Some(&digest))) {
        // Deleting an unknown blob is `404`, whatever the condition says.
        call.registry.resolver().blob_size(&call.context(repository), &digest).await?;
        return Err(conditions::failed());
    }
    call.registry.deleter().delete_blob(repository, &digest).await?;
    Ok(reply::empty(StatusCode::ACCEPTED))
}
