//! Response headers, and constructors for common responses.

use bytes::Bytes;
use dockless_oci::{Digest, RepositoryName};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};

use crate::body::response::ResponseBody;

/// How much of a client's own input an error message repeats.
pub const ECHO_CHARS_MAX: usize = 100;

/// Errors in one body. A manifest may lack thousands of blobs.
pub(crate) const ERRORS_MAX: usize = 100;

/// `Docker-Distribution-Api-Version`: old versions of docker and helm require it on every response under `/v2`.
pub const DOCKER_API_VERSION: HeaderName = HeaderName::from_static("docker-distribution-api-version");
/// `Docker-Content-Digest`
pub const DOCKER_CONTENT_DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");
/// `Docker-Upload-UUID`
pub const DOCKER_UPLOAD_UUID: HeaderName = HeaderName::from_static("docker-upload-uuid");
/// `OCI-Subject`
pub const OCI_SUBJECT: HeaderName = HeaderName::from_static("oci-subject");
/// `OCI-Tag`
pub const OCI_TAG: HeaderName = HeaderName::from_static("oci-tag");
/// `OCI-Filters-Applied`
pub const OCI_FILTERS_APPLIED: HeaderName = HeaderName::from_static("oci-filters-applied");
/// `OCI-Namespace`
pub const OCI_NAMESPACE: HeaderName = HeaderName::from_static("oci-namespace");
/// `X-Request-Id`
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// `Dockless-Agent`: marks a request that an agent passes on for its client.
pub const AGENT: HeaderName = HeaderName::from_static("dockless-agent");
/// `Dockless-Token-Key`: the key with which an agent verifies the token in a response.
pub const TOKEN_KEY: HeaderName = HeaderName::from_static("dockless-token-key");
/// `Dockless-Voucher`: with this, an agent or guest follows the permissions of the login in the request.
pub const VOUCHER: HeaderName = HeaderName::from_static("dockless-voucher");
/// `Dockless-Error`: the message of a 403 or 503.
pub const ERROR: HeaderName = HeaderName::from_static(dockless_registry::ERROR_HEADER);

/// A response without a body.
pub fn empty(status: StatusCode) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::empty());
    *response.status_mut() = status;
    if status != StatusCode::NO_CONTENT && status != StatusCode::NOT_MODIFIED {
        response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
    }
    response
}

pub fn json(status: StatusCode, body: Vec<u8>) -> Response<ResponseBody> {
    content(status, "application/json", body.into())
}

/// A response from memory.
pub fn content(status: StatusCode, content_type: &str, body: Bytes) -> Response<ResponseBody> {
    let length = body.len() as u64;
    let mut response = Response::new(ResponseBody::memory(body));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(length));
    set(headers, header::CONTENT_TYPE, content_type);
    response
}

/// Sets a header. A value that HTTP cannot carry is left out.
pub fn set(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        headers.insert(name, value);
    }
}

/// Sets the digest, in the algorithm that the client used, and the entity tag derived from it.
pub fn set_digest(headers: &mut HeaderMap, digest: &Digest) {
    set(headers, DOCKER_CONTENT_DIGEST, digest.as_str());
    set(headers, header::ETAG, &entity_tag(digest));
}

/// The strong entity tag of content with this digest.
pub fn entity_tag(digest: &Digest) -> String {
    format!("\"{digest}\"")
}

/// The path of a blob. Relative, so that it is right behind any proxy.
pub fn blob_location(repository: &RepositoryName, digest: &Digest) -> String {
    format!("/v2/{repository}/blobs/{digest}")
}

/// The path at which an upload continues. The offset tells an empty upload from one of one byte; `Range: 0-0` does not.
pub fn upload_location(repository: &RepositoryName, id: &str, offset: u64) -> String {
    format!("/v2/{repository}/blobs/uploads/{id}?offset={offset}")
}

/// The `Range` header of an upload that holds `offset` bytes.
pub fn upload_range(offset: u64) -> String {
    format!("0-{}", offset.saturating_sub(1))
}

/// How long content with a digest may be cached; behind a login only by the client itself. Never `public`: shared
/// caches would then store responses to authenticated requests (RFC 9111, section 3.5), and a proxy may do the
/// authentication.
pub fn immutable(private: bool) -> HeaderValue {
    HeaderValue::from_static(if private {
        "private, max-age=31536000, immutable"
    } else {
        "max-age=31536000, immutable"
    })
}
