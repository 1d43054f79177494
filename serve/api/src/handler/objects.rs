//! Passes requests for object storage to an [`ObjectApi`].

use std::sync::Arc;

use dockless_common::body::BoxError;
use dockless_common::body::request::{RequestBody, RequestBodyError};
use dockless_common::body::response::{BlobPart, Part, ResponseBody};
use dockless_common::objects::{ObjectAnswer, ObjectApi, ObjectBody, ObjectData};
use dockless_common::reply;
use dockless_common::telemetry::record::RequestRecord;
use dockless_registry::Registry;
use dockless_registry::access::Caller;
use futures_util::stream;
use http::request::Parts;
use http::{HeaderName, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, Empty, StreamBody};
use tokio::sync::Mutex;

/// The header with the id of a request in this protocol.
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amz-request-id");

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
    let ObjectAnswer { mut response, subject } = exchange(parts, body, answer).await;
    if let Some(subject) = subject {
        record.subject = subject;
    }
    add_request_id(&mut response, &record.request_id);
    let mut response = with_body(registry, response);
    // The bucket may be in the host name, which is not logged.
    record.repository = response.extensions_mut().remove();
    reply::set(response.headers_mut(), REQUEST_ID, &record.request_id);
    response
}

/// Puts the id into the body of an error, from which clients take it for their messages.
fn add_request_id(response: &mut Response<ObjectData>, id: &str) {
    if !response.status().is_success()
        && let ObjectData::Memory(body) = response.body_mut()
        && let Some(error) = body.strip_suffix(b"</Error>")
    {
        // A proxy may have chosen the id.
        let id = id.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        *body = [error, format!("<RequestId>{id}</RequestId></Error>").as_bytes()].concat().into();
        response.headers_mut().remove(http::header::CONTENT_LENGTH);
    }
}

/// Lets `api` answer a call of the older object service.
pub(crate) async fn answer_older(
    api: &dyn ObjectApi,
    registry: &Registry,
    caller: &Caller,
    path: &str,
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
