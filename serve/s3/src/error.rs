//! Errors of the registry as those of the protocol.

use dockless_registry::Error;
use http::{Response, StatusCode};
use s3s::{Body, HttpError, S3Error, S3ErrorCode, StdError, s3_error};

/// An error of the registry as a client of object storage understands it.
pub(crate) fn of_registry(error: Error) -> S3Error {
    let message = error.to_string();
    let (code, status) = match error {
        Error::Denied(_) | Error::TagImmutable | Error::ReadOnly => (S3ErrorCode::AccessDenied, None),
        Error::TagChanged => (S3ErrorCode::PreconditionFailed, None),
        Error::ManifestUnknown | Error::NameUnknown => (S3ErrorCode::NoSuchKey, None),
        Error::TooLarge | Error::ManifestTooLarge => (S3ErrorCode::EntityTooLarge, None),
        Error::DigestInvalid(_) => (S3ErrorCode::BadDigest, None),
        Error::TooManyUploads => (S3ErrorCode::SlowDown, None),
        // Not in Amazon's list; other servers send it as well.
        Error::QuotaExceeded(_) => (S3ErrorCode::Custom("QuotaExceeded".into()), Some(StatusCode::FORBIDDEN)),
        Error::DiskFull => (S3ErrorCode::ServiceUnavailable, Some(StatusCode::INSUFFICIENT_STORAGE)),
        Error::Unavailable(_) => (S3ErrorCode::ServiceUnavailable, None),
        Error::BlobUnknown => {
            let message = "the data of this object is missing on this node at present; its log says why";
            return s3_error!(ServiceUnavailable, "{message}");
        }
        _ => (S3ErrorCode::InternalError, None),
    };
    let mut error = S3Error::with_message(code, message);
    if let Some(status) = status {
        error.set_status_code(status);
    }
    error
}

pub(crate) fn of_ledger(error: dockless_meta::LedgerError) -> S3Error {
    of_registry(error.into())
}

/// An error while data was read.
pub(crate) fn of_body(error: &StdError) -> S3Error {
    s3_error!(IncompleteBody, "the data could not be read to its end: {error}")
}

/// The response to a request that was refused.
pub(crate) struct Rejection(Box<Response<Body>>);

impl Rejection {
    pub(crate) fn into_response(self) -> Response<Body> {
        *self.0
    }
}

impl From<Response<Body>> for Rejection {
    fn from(response: Response<Body>) -> Self {
        Self(Box::new(response))
    }
}

impl From<S3Error> for Rejection {
    fn from(error: S3Error) -> Self {
        error.to_http_response().map_or_else(|error| HttpError::new(Box::new(error)).into(), Self::from)
    }
}

impl From<HttpError> for Rejection {
    fn from(error: HttpError) -> Self {
        tracing::error!(error = %StdError::from(error), "a response for object storage cannot be written");
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        response.into()
    }
}
