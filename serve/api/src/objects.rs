//! Requests on a port for object storage, whose protocol is implemented elsewhere.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use dockless_registry::Registry;
use dockless_registry::access::Caller;
use dockless_store::Blob;
use futures_util::stream::{self, BoxStream};
use http::request::Parts;
use http::{HeaderName, Request, Response};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Empty, StreamBody};
use tokio::sync::Mutex;

use crate::body::request::{BoxError, RequestBody, RequestBodyError};
use crate::body::response::{BlobPart, Part, ResponseBody};
use crate::reply;
use crate::telemetry::record::RequestRecord;

/// The header with the id of a request in this protocol.
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amz-request-id");

/// The body of a request.
pub type ObjectBody = UnsyncBoxBody<Bytes, BoxError>;

/// The body of a response.
pub enum ObjectData {
    /// Bytes in memory.
    Memory(Bytes),
    /// Ranges of blobs: the first byte, and the one after the last.
    Blobs(Vec<(Blob, u64, u64)>),
    /// So many bytes that arrive while they are sent.
    Stream(u64, BoxStream<'static, Result<Bytes, BoxError>>),
}

/// A response and who asked.
pub struct ObjectAnswer {
    /// The response.
    pub response: Response<ObjectData>,
    /// The user, for the log; `None` if the request was not authenticated.
    pub subject: Option<String>,
}

/// Answers requests for object storage.
#[async_trait]
pub trait ObjectApi: std::fmt::Debug + Send + Sync {
    /// Answers one request.
    async fn answer(&self, request: Request<ObjectBody>) -> ObjectAnswer;

    /// Answers a call of the older object service below `/oss/`, for a caller that was authenticated.
    async fn answer_older(
        &self,
        caller: &Caller,
        path: &str,
        request: Request<ObjectBody>,
    ) -> Response<ObjectData>;
}

/// Lets `api` answer a request.
pub(crate) async fn answer(
    api: &dyn ObjectApi,
    registry: &Registry,
    parts: &Parts,
    body: &mut RequestBody,
    record: &mut RequestRecord,
) -> Response<ResponseBody> {
    record.route = "objects";
    let answer = |request| api.answer(request);
    let ObjectAnswer { response, subject } = exchange(parts, body, answer).await;
    if let Some(subject) = subject {
        record.subject = subject;
    }
    let mut response = with_body(registry, response);
    // The bucket may be in the host name, which is not logged.
    record.repository = response.extensions_mut().remove();
    reply::set(response.headers_mut(), REQUEST_ID, &record.request_id);
    response
}

/// Lets `api` answer a call of the older object service.
pub(crate) async fn answer_older(
    api: &dyn ObjectApi,
    registry: &Registry,
    (caller, path): (&Caller, &str),
    parts: &Parts,
    body: &mut RequestBody,
) -> Response<ResponseBody> {
    let answer = |request| api.answer_older(caller, path, request);
    with_body(registry, exchange(parts, body, answer).await)
}

/// Passes a request on, and takes back what is left of its body.
async fn exchange<T, F: Future<Output = T>>(
    parts: &Parts,
    body: &mut RequestBody,
    answer: impl FnOnce(Request<ObjectBody>) -> F,
) -> T {
    // A body that says that it is empty, because such requests have no length.
    let is_empty = body.is_finished();
    let shared = Arc::new(Mutex::new(body.take()));
    let frames = stream::unfold(shared.clone(), |shared| async move {
        let next = shared.lock().await.next().await?;
        Some((next.map(Frame::data).map_err(unread), shared))
    });
    let sent = if is_empty {
        Empty::new().map_err(|never| match never {}).boxed_unsync()
    } else {
        StreamBody::new(frames).boxed_unsync()
    };
    let mut request = Request::new(sent);
    *request.method_mut() = parts.method.clone();
    *request.uri_mut() = parts.uri.clone();
    *request.version_mut() = parts.version;
    *request.headers_mut() = parts.headers.clone();
    *request.extensions_mut() = parts.extensions.clone();
    let answered = answer(request).await;
    // The request is gone by now, so nobody else holds its body.
    if let Ok(rest) = Arc::try_unwrap(shared) {
        *body = rest.into_inner();
    }
    answered
}

fn with_body(registry: &Registry, response: Response<ObjectData>) -> Response<ResponseBody> {
    response.map(|data| match data {
        ObjectData::Memory(bytes) => ResponseBody::memory(bytes),
        ObjectData::Stream(length, stream) => ResponseBody::stream(stream, length),
        ObjectData::Blobs(ranges) => {
            let part = |(blob, first, end)| Part::Blob(BlobPart::new(registry.clone(), blob, first, end));
            ResponseBody::several(ranges.into_iter().map(part).collect())
        }
    })
}

fn unread(error: RequestBodyError) -> BoxError {
    match error {
        RequestBodyError::Idle => "no bytes arrived for too long".into(),
        RequestBodyError::TooLarge(most) => format!("more than {most} bytes").into(),
        RequestBodyError::Broken(why) => why.into(),
    }
}
