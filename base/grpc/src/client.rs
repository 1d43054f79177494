//! The client, over a connection that the caller opens.
//!
//! Each call has its own connection, which closes when the call is dropped. The caller sets time limits. Responses are
//! returned undecoded, so that the caller can count the entries of a list before memory is allocated for them.

#[cfg(test)]
mod tests;

use std::error::Error;

use bytes::Bytes;
use dockless_runtime::Runtime;
use futures_util::stream::{self, Stream, StreamExt as _};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use hyper::body::Body;
use hyper::client::conn::http2;
use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::codec::EncodeBody;
use tonic::{Code, Status, Streaming};

use crate::{Tasks, Undecoded};

/// The flow-control window of a call. More than the largest message that containerd streams (1 MiB) gains nothing.
const WINDOW_BYTES: u32 = 1 << 20;
/// The longest response head, in bytes.
const HEAD_BYTES_MAX: u32 = 16 << 10;
/// Marks the statuses that a server sent, because tonic reports its own errors with the same type.
const FROM_SERVER: &str = "dockless-from-server";

/// A method of a server, and the options of one call.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    /// The host and port of the server; any name for a unix socket.
    pub authority: &'a str,
    /// `/package.Service/Method`.
    pub path: &'a str,
    /// Additional request headers.
    pub metadata: &'a [(&'static str, &'a str)],
    /// The longest response message.
    pub response_bytes_max: usize,
}

/// Why a call failed. Each message continues a sentence whose subject is the server.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GrpcError {
    /// The server returned an error status.
    #[error("answered {}: {message}", i32::from(*.code))]
    Status {
        /// The status code.
        code: Code,
        /// The server's message.
        message: String,
    },
    /// The authority, the path or the metadata is invalid.
    #[error("cannot be called: {0}")]
    Request(String),
    /// No HTTP/2 response arrived.
    #[error("did not respond like a gRPC server: {0}")]
    Connection(String),
    /// The HTTP status is not 200.
    #[error("answered {} to a call", .0.as_u16())]
    Http(StatusCode),
    /// The connection failed during the response.
    #[error("broke off: {0}")]
    Interrupted(String),
    /// The response has no final status.
    #[error("ended a call without a status")]
    NoStatus,
    /// A message is malformed, compressed or too long, or the number of messages is wrong.
    #[error("sent invalid data: {0}")]
    Invalid(String),
}

/// The response messages of a call. Dropping it cancels the call.
pub struct Responses(Option<Streaming<Bytes>>);

impl Call<'_> {
    /// Sends one message and returns the only response.
    pub async fn unary(
        self,
        runtime: &Runtime,
        connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        request: &impl Message,
    ) -> Result<Bytes, GrpcError> {
        let requests = stream::iter([request.encode_to_vec()]);
        let mut responses = self.streaming(runtime, connection, requests).await?;
        let response = responses.next().await?.ok_or_else(|| GrpcError::Invalid("no response".to_owned()))?;
        match responses.next().await? {
            None => Ok(response),
            Some(_) => Err(GrpcError::Invalid("more than one response".to_owned())),
        }
    }

    /// Sends a stream of encoded messages. Returns when the response begins.
    pub async fn streaming(
        self,
        runtime: &Runtime,
        connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        requests: impl Stream<Item = Vec<u8>> + Send + 'static,
    ) -> Result<Responses, GrpcError> {
        let mut request = Request::post(format!("http://{}{}", self.authority, self.path))
            .header(header::CONTENT_TYPE, "application/grpc")
            .header(header::TE, "trailers");
        for (name, value) in self.metadata {
            request = request.header(*name, *value);
        }
        let body = Box::pin(EncodeBody::new_client(Undecoded, requests.map(Ok), None, None));
        let request = request.body(body).map_err(|error| GrpcError::Request(error.to_string()))?;
        let failed = |error: hyper::Error| GrpcError::Connection(with_cause(&error));
        let handshake = http2::Builder::new(Tasks(runtime.clone()))
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .max_header_list_size(HEAD_BYTES_MAX)
            .handshake(TokioIo::new(connection));
        let (mut sender, connection) = handshake.await.map_err(failed)?;
        runtime.spawn("gRPC connection", async move {
            // Errors of the connection also end the call, which reports them.
            let _: hyper::Result<()> = connection.await;
        });
        Responses::new(sender.send_request(request).await.map_err(failed)?, self.response_bytes_max)
    }
}

impl Responses {
    /// The messages in an HTTP response, each of at most `bytes_max` bytes.
    ///
    /// # Errors
    /// If the head of the response reports an error.
    pub fn new<B>(response: Response<B>, bytes_max: usize) -> Result<Self, GrpcError>
    where
        B: Body<Data = Bytes, Error: Error + Send + Sync + 'static> + Send + 'static,
    {
        let (mut head, body) = response.into_parts();
        if head.status != StatusCode::OK {
            return Err(GrpcError::Http(head.status));
        }
        // A response without messages may have its status in the head.
        mark(&mut head.headers);
        if let Some(status) = Status::from_header_map(&head.headers) {
            return if status.code() == Code::Ok { Ok(Self(None)) } else { Err(classify(&status)) };
        }
        let body = body.map_frame(|mut frame| {
            if let Some(trailers) = frame.trailers_mut() {
                mark(trailers);
            }
            frame
        });
        Ok(Self(Some(Streaming::new_response(Undecoded, body, head.status, None, Some(bytes_max)))))
    }

    /// The next message; `None` after the end.
    ///
    /// # Errors
    /// [`GrpcError`]; the call has then ended.
    pub async fn next(&mut self) -> Result<Option<Bytes>, GrpcError> {
        let Some(messages) = &mut self.0 else { return Ok(None) };
        let next = messages.message().await;
        if !matches!(next, Ok(Some(_))) {
            self.0 = None;
        }
        next.map_err(|status| classify(&status))
    }
}

impl From<prost::DecodeError> for GrpcError {
    fn from(error: prost::DecodeError) -> Self {
        Self::Invalid(error.to_string())
    }
}

fn mark(status: &mut HeaderMap) {
    // The details are not used, and tonic panics if they are not base64.
    status.remove("grpc-status-details-bin");
    status.insert(FROM_SERVER, HeaderValue::from_static("1"));
}

fn classify(status: &Status) -> GrpcError {
    let message = status.message().to_owned();
    match status.source() {
        Some(error) => GrpcError::Interrupted(with_cause(error)),
        None if status.metadata().contains_key(FROM_SERVER) => {
            GrpcError::Status { code: status.code(), message }
        }
        None if status.code() == Code::Unknown => GrpcError::NoStatus,
        None => GrpcError::Invalid(message),
    }
}

/// An error with its cause, which hyper's own message omits.
fn with_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error} ({cause})"))
}
