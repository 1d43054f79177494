//! The service: answers requests for object storage.

use bytes::Bytes;
use dockless_registry::Caller;
use dockless_runtime::BoxFuture;
use dockless_store::Blob;
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use http::header::CONTENT_LENGTH;
use http::{Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use s3s::{Body, S3Result, StdError};

use crate::caller::Keys;
use crate::download::BlobRanges;
use crate::expire::Expired;
use crate::gate::Gate;
use crate::host::Hosts;
use crate::locks::ObjectLocks;
use crate::operations::Operations;
use crate::store::{ObjectStore, Parts};

/// The body of a request.
pub type RequestBody = UnsyncBoxBody<Bytes, StdError>;

/// The body of a response.
pub enum Data {
    /// Bytes in memory.
    Memory(Bytes),
    /// Ranges of blobs: the first byte, and the one after the last.
    Blobs(Vec<(Blob, u64, u64)>),
    /// So many bytes that arrive while they are sent.
    Stream(u64, BoxStream<'static, Result<Bytes, StdError>>),
}

/// The changed keys of a request that names them in its body, for the audit log. It is an extension of the response.
#[derive(Clone, Debug)]
pub struct ChangedKeys(pub Vec<String>);

/// A response and who asked.
pub struct Answer {
    /// The response. The name of the bucket's repository is one of its extensions, for the audit log.
    pub response: Response<Data>,
    /// The user, for the log; `None` if the request was not authenticated.
    pub subject: Option<String>,
}

/// Answers requests for object storage. Knows nothing of sockets.
pub struct S3Service {
    gate: Gate,
    operations: Operations,
}

impl std::fmt::Debug for S3Service {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("S3Service").finish_non_exhaustive()
    }
}

impl S3Service {
    /// Makes the service.
    #[must_use]
    pub fn new(parts: Parts) -> Self {
        let Parts { registry, access, runtime, keys, domains } = parts;
        let keys = Keys { access, configured: keys.into(), runtime: runtime.clone() };
        let locks = ObjectLocks::new(registry.clone(), runtime.clone());
        let operations = Operations::new(ObjectStore { registry, runtime, locks });
        Self { gate: Gate::new(operations.clone(), keys, Hosts::new(&domains)), operations }
    }

    /// Answers a call of the older object service; `path` is what follows `/oss/`. The caller was authenticated before.
    pub fn answer_older<'a>(
        &'a self,
        caller: &'a Caller,
        path: &'a str,
        request: Request<RequestBody>,
    ) -> BoxFuture<'a, Response<Data>> {
        Box::pin(async move { self.operations.older.answer(caller, path, request).await })
    }

    /// Removes what is due by the lifecycle rules of the buckets.
    pub fn expire(&self) -> BoxFuture<'_, S3Result<Expired>> {
        Box::pin(async move { self.operations.expiry.expire().await })
    }

    /// Answers one request.
    pub async fn answer(&self, request: Request<RequestBody>) -> Answer {
        let (response, subject) = self.gate.answer(request).await;
        Answer { response: with_data(response), subject }
    }
}

/// Finds where the body of a response is: in blobs, in memory, or in a stream.
fn with_data(response: Response<Body>) -> Response<Data> {
    let (mut parts, body) = response.into_parts();
    let data = match parts.extensions.remove::<BlobRanges>() {
        Some(BlobRanges(ranges)) => Data::Blobs(ranges),
        None => match body.bytes() {
            Some(bytes) => Data::Memory(bytes),
            None => {
                let stated =
                    parts.headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
                Data::Stream(stated.unwrap_or_default(), body.boxed())
            }
        },
    };
    Response::from_parts(parts, data)
}
