//! The only mapping from errors to status, error code and message. Internal details go to the log, never to the client.

use dockless_oci::error_code::{ErrorBody, ErrorCode, ErrorEntry};
use dockless_registry::access::AccountError;
use dockless_registry::{Error, Registry};
use dockless_store::{StoreError, UploadStatus};
use http::{HeaderName, HeaderValue, Response, StatusCode, header};

use crate::body::request::RequestBodyError;
use crate::body::response::ResponseBody;
use crate::reply;
use crate::visible::{Form, escaped};

/// `Retry-After`, in seconds, for requests that were refused because of load or shutdown.
pub const RETRY_AFTER_SECONDS: &str = "5";

/// An error response.
#[derive(Debug)]
pub struct ApiError {
    pub status: StatusCode,
    /// The errors in its body.
    pub body: ErrorBody,
    /// Additional headers.
    pub headers: Vec<(HeaderName, HeaderValue)>,
    is_disk_full: bool,
}

impl ApiError {
    /// With one error.
    pub fn new(status: StatusCode, code: ErrorCode, message: impl Into<String>) -> Self {
        Self { status, body: ErrorBody::one(code, message), headers: Vec::new(), is_disk_full: false }
    }

    /// With one error about the thing named `detail`.
    pub fn about(status: StatusCode, code: ErrorCode, message: impl Into<String>, detail: &str) -> Self {
        Self {
            status,
            body: ErrorBody::with_detail(code, message, detail.into()),
            headers: Vec::new(),
            is_disk_full: false,
        }
    }

    /// Adds a header. An invalid value is left out.
    pub fn with(mut self, name: HeaderName, value: impl AsRef<str>) -> Self {
        if let Ok(value) = HeaderValue::from_str(value.as_ref()) {
            self.headers.push((name, value));
        }
        self
    }

    /// Adds the name of this node to the refusal of a full disk: behind a load balancer nobody knows which member answered.
    pub fn naming_member(mut self, registry: &Registry) -> Self {
        if self.is_disk_full
            && let Some(entry) = self.body.errors.first_mut()
            && let Some(name) = registry.member_name()
        {
            entry.message = entry.message.replacen(':', &format!(" on the cluster member {name}:"), 1);
        }
        self
    }

    /// `400`.
    pub fn bad(code: ErrorCode, message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, code, message)
    }

    /// `404` for an unknown path.
    pub fn no_such_endpoint() -> Self {
        Self::new(StatusCode::NOT_FOUND, ErrorCode::Unsupported, "no such endpoint")
    }

    /// The error for a node without accounts.
    pub fn no_accounts() -> Self {
        let message = "this node has no accounts: set `access.accounts = true` in its configuration, or with `dockless settings`";
        Self::new(StatusCode::NOT_FOUND, ErrorCode::Unsupported, message)
    }

    /// `405`. `allow` lists the methods of the path.
    pub fn wrong_method(allow: &'static str) -> Self {
        let message = format!("this path supports {allow}");
        Self::new(StatusCode::METHOD_NOT_ALLOWED, ErrorCode::Unsupported, message).with(header::ALLOW, allow)
    }

    /// The error for an invalid digest.
    pub fn digest(text: &str, error: impl std::fmt::Display) -> Self {
        let text: String = text.chars().take(reply::ECHO_CHARS_MAX).collect();
        Self::about(StatusCode::BAD_REQUEST, ErrorCode::DigestInvalid, error.to_string(), &text)
    }

    /// The JSON response. It must not be cached.
    pub fn into_response(mut self) -> Response<ResponseBody> {
        // Clients print a message as it is.
        for error in &mut self.body.errors {
            error.message = escaped(&error.message, Form::Message).into_owned();
        }
        let mut response = reply::json(self.status, self.body.to_json());
        let headers = response.headers_mut();
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if [StatusCode::FORBIDDEN, StatusCode::SERVICE_UNAVAILABLE].contains(&self.status)
            && let Some(first) = self.body.errors.first()
        {
            let plain = |letter: char| if letter == ' ' || letter.is_ascii_graphic() { letter } else { '?' };
            let message: String = first.message.chars().take(HEADER_CHARS_MAX).map(plain).collect();
            reply::set(headers, reply::ERROR, &message);
        }
        for (name, value) in self.headers {
            headers.append(name, value);
        }
        response
    }
}

/// The length of a message in a header. It is in the status line too, and proxies accept about 4 KiB for both.
const HEADER_CHARS_MAX: usize = 600;

/// Shorthand for the table below.
fn plain(status: StatusCode, code: ErrorCode, message: &str) -> ApiError {
    ApiError::new(status, code, message)
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        use ErrorCode as Code;
        use StatusCode as Status;
        let message = error.to_string();
        let (status, code) = match &error {
            Error::BlobUnknown => (Status::NOT_FOUND, Code::BlobUnknown),
            Error::BlobUploadUnknown => (Status::NOT_FOUND, Code::BlobUploadUnknown),
            Error::BlobUploadInvalid(_) => (Status::BAD_REQUEST, Code::BlobUploadInvalid),
            Error::DigestInvalid(_) => (Status::BAD_REQUEST, Code::DigestInvalid),
            Error::ManifestUnknown => (Status::NOT_FOUND, Code::ManifestUnknown),
            Error::ManifestBlobUnknown(missing) => return Self::missing_blobs(missing),
            Error::ManifestInvalid(_) => (Status::BAD_REQUEST, Code::ManifestInvalid),
            Error::ManifestTooLarge => (Status::PAYLOAD_TOO_LARGE, Code::ManifestInvalid),
            Error::NameUnknown => (Status::NOT_FOUND, Code::NameUnknown),
            Error::SizeInvalid(_) => (Status::BAD_REQUEST, Code::SizeInvalid),
            Error::RangeInvalid { status } => return Self::range_of_upload(status, message),
            Error::Denied(_) => (Status::FORBIDDEN, Code::Denied),
            Error::TagChanged => (Status::PRECONDITION_FAILED, Code::TagChanged),
            Error::TagImmutable => (Status::CONFLICT, Code::TagImmutable),
            Error::Running(_) => (Status::CONFLICT, Code::Denied),
            Error::TooManyTags { .. } => (Status::URI_TOO_LONG, Code::TagInvalid),
            // The status that the specification defines for an impossible deletion. Its conformance suite rejects
            // `400`.
            Error::BlobReferenced { by } | Error::PlatformOfTag { index: by, .. } => {
                return Self::about(Status::METHOD_NOT_ALLOWED, Code::Unsupported, message, by.as_str())
                    .with(header::ALLOW, "GET, HEAD");
            }
            Error::HeldElsewhere { by } => {
                return Self::about(Status::METHOD_NOT_ALLOWED, Code::Unsupported, message, by)
                    .with(header::ALLOW, "GET, HEAD, PUT");
            }
            // docker retries four times within a minute unless it knows the code to be final.
            Error::TooLarge => (Status::PAYLOAD_TOO_LARGE, Code::Denied),
            Error::QuotaExceeded(_) => (Status::FORBIDDEN, Code::Denied),
            // docker and podman print nothing of an answer of 5xx, and docker repeats the push for a minute.
            Error::DiskFull => {
                let refusal = Self::new(Status::PAYLOAD_TOO_LARGE, Code::Denied, message).again_later();
                return Self { is_disk_full: true, ..refusal };
            }
            Error::ReadOnly => {
                return Self::new(Status::METHOD_NOT_ALLOWED, Code::Unsupported, message)
                    .with(header::ALLOW, "GET, HEAD");
            }
            // Not `429`: podman and skopeo would then wait for half a minute.
            Error::TooManyUploads | Error::Unavailable(_) => {
                return Self::new(Status::SERVICE_UNAVAILABLE, Code::Unavailable, message).again_later();
            }
            Error::Internal(reason) => return Self::internal(reason),
        };
        Self::new(status, code, message)
    }
}

impl From<AccountError> for ApiError {
    fn from(error: AccountError) -> Self {
        let message = error.to_string();
        let (status, code) = match error {
            AccountError::Denied(_) => (StatusCode::FORBIDDEN, ErrorCode::Denied),
            AccountError::Invalid(_) => (StatusCode::BAD_REQUEST, ErrorCode::Unsupported),
            AccountError::Exists(_) | AccountError::Conflict(_) => {
                (StatusCode::CONFLICT, ErrorCode::Unsupported)
            }
            AccountError::Unknown(_) => (StatusCode::NOT_FOUND, ErrorCode::Unsupported),
            AccountError::Unavailable(reason) => {
                tracing::error!(%reason, "cannot change the accounts");
                (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Unavailable)
            }
        };
        Self::new(status, code, message)
    }
}

impl ApiError {
    fn missing_blobs(missing: &[dockless_oci::Digest]) -> Self {
        let errors = missing.iter().take(reply::ERRORS_MAX).map(|digest| ErrorEntry {
            code: ErrorCode::ManifestBlobUnknown,
            message:
                "the manifest references content that the repository does not hold: push the whole image"
                    .to_owned(),
            detail: Some(serde_json::json!({ "digest": digest.as_str() })),
        });
        let body = ErrorBody { errors: errors.collect() };
        Self { status: StatusCode::BAD_REQUEST, body, headers: Vec::new(), is_disk_full: false }
    }

    fn range_of_upload(status: &UploadStatus, message: String) -> Self {
        Self::new(StatusCode::RANGE_NOT_SATISFIABLE, ErrorCode::RangeInvalid, message)
            .with(
                header::LOCATION,
                reply::upload_location(&status.repository, status.id.as_str(), status.offset),
            )
            .with(header::RANGE, reply::upload_range(status.offset))
            .with(reply::DOCKER_UPLOAD_UUID, status.id.as_str())
    }

    /// An internal error. The reason is only logged.
    pub fn internal(reason: &str) -> Self {
        tracing::error!(%reason, "internal error");
        plain(StatusCode::INTERNAL_SERVER_ERROR, ErrorCode::Unknown, "internal error: see the registry's log")
    }

    /// Adds `Retry-After`.
    pub fn again_later(self) -> Self {
        self.with(header::RETRY_AFTER, RETRY_AFTER_SECONDS)
    }
}

impl From<dockless_registry::SpanError> for ApiError {
    fn from(error: dockless_registry::SpanError) -> Self {
        Error::from(error).into()
    }
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        Error::from(error).into()
    }
}

impl From<RequestBodyError> for ApiError {
    fn from(error: RequestBodyError) -> Self {
        match error {
            RequestBodyError::Idle => {
                plain(StatusCode::REQUEST_TIMEOUT, ErrorCode::BlobUploadInvalid, "the request body stalled")
            }
            RequestBodyError::TooLarge(limit) => {
                let message = format!("more than {limit} bytes");
                Self::new(StatusCode::PAYLOAD_TOO_LARGE, ErrorCode::SizeInvalid, message)
            }
            RequestBodyError::Broken(reason) => {
                tracing::debug!(%reason, "a request body ended early");
                Self::bad(ErrorCode::BlobUploadInvalid, "the request body ended early")
            }
        }
    }
}
