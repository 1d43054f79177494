//! HTTP/1.1 over the unix socket of an engine. Each request has its own connection, which closes when the response is
//! dropped.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dockless_fetch::SourceError;
use dockless_runtime::{Runtime, timeout};
use futures_util::future::{Either, FusedFuture, FutureExt as _, poll_fn, select};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Empty};
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::settings::EngineAddress;

/// Time limit for ordinary calls, including the wait for a permit. A busy engine lists a thousand images in about a
/// second.
pub(crate) const CALL_TIME_MAX: Duration = Duration::from_secs(10);
/// Time limit for listing images. podman has taken 25 s for 200 images on a slow disk.
pub(crate) const LIST_TIME_MAX: Duration = Duration::from_secs(5 * 60);
/// How long a body may make no progress. An engine that exports reads from its disk without pauses.
pub(crate) const STALL_TIME_MAX: Duration = Duration::from_secs(60);
/// Concurrent calls. Engines process list requests one at a time, so more would only wait there.
const CALLS_MAX: usize = 16;
/// The longest part of an engine's message that is repeated in an error, in bytes.
pub(crate) const MESSAGE_BYTES_MAX: usize = 300;
/// The longest error body that is read, in bytes.
const ERROR_BYTES_MAX: usize = 64 << 10;

/// The body of a request to an engine.
pub(crate) type OutgoingBody = UnsyncBoxBody<Bytes, io::Error>;

/// The socket of one engine. Clones share the limit of concurrent calls.
#[derive(Clone, Debug)]
pub(crate) struct Socket {
    runtime: Runtime,
    address: EngineAddress,
    /// The prefix of all paths: an API version, or empty.
    prefix: Arc<str>,
    calls: Arc<Semaphore>,
}

/// Why a request failed. The messages name the engine and, where possible, the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SocketError {
    /// Nothing accepts the connection, or this process may not connect.
    #[error("{0}")]
    Unreachable(String),
    /// The response is not HTTP/1.1, or the API version is no longer supported.
    #[error("{0}")]
    Foreign(String),
    /// The connection was closed without a response. The engine is stopping, or uses a protocol in which the server
    /// speaks first.
    #[error("{0}")]
    Silent(String),
    /// The engine returned an error.
    #[error("{message}")]
    Refused { status: StatusCode, message: String },
    /// The engine did not respond in time, closed the connection early, or sent invalid data.
    #[error("{0}")]
    Broken(String),
}

impl From<SocketError> for SourceError {
    fn from(error: SocketError) -> Self {
        match error {
            SocketError::Refused { message, .. } => Self::Refused(message),
            error => Self::Unavailable(error.to_string()),
        }
    }
}

/// A response whose body has not been read. Dropping it closes the connection.
pub(crate) struct EngineResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    /// The request path.
    path: String,
    body: Body,
}

/// The body of a response, with its connection.
struct Body {
    socket: Socket,
    incoming: Incoming,
    connection: Connection,
}

/// The task that drives a connection.
type Connection = Pin<Box<dyn FusedFuture<Output = hyper::Result<()>> + Send>>;

/// The JSON of an error.
#[derive(serde::Deserialize)]
struct Message {
    message: String,
}

impl Socket {
    /// The socket at `address`. Does not connect yet.
    pub(crate) fn new(runtime: Runtime, address: EngineAddress) -> Self {
        Self { runtime, address, prefix: "".into(), calls: Arc::new(Semaphore::new(CALLS_MAX)) }
    }

    /// The same socket with a prefix for all request paths.
    pub(crate) fn below(&self, prefix: &str) -> Self {
        Self { prefix: prefix.into(), ..self.clone() }
    }

    /// The JSON response to `GET path`, of at most `bytes_max` bytes; `None` for 404.
    ///
    /// # Errors
    /// [`SocketError`], after [`CALL_TIME_MAX`] at the latest.
    pub(crate) async fn json<T: DeserializeOwned>(
        &self,
        path: &str,
        bytes_max: usize,
    ) -> Result<Option<T>, SocketError> {
        self.json_within(CALL_TIME_MAX, path, bytes_max).await
    }

    /// As [`Socket::json`], with another time limit.
    pub(crate) async fn json_within<T: DeserializeOwned>(
        &self,
        time_max: Duration,
        path: &str,
        bytes_max: usize,
    ) -> Result<Option<T>, SocketError> {
        let call = async {
            let _permit = self.permit().await;
            let answer = self.send(Method::GET, path, empty(), time_max).await?;
            match answer.accept().await {
                Ok(answer) => answer.collect(bytes_max).await.map(Some),
                Err(SocketError::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
                Err(error) => Err(error),
            }
        };
        let Ok(body) = timeout(&*self.runtime.clock, time_max, call).await else {
            return Err(
                self.broken(&format!("did not answer within {} s: does it hang?", time_max.as_secs()))
            );
        };
        let Some(body) = body? else { return Ok(None) };
        let read = serde_json::from_slice(&body);
        read.map(Some).map_err(|error| self.broken(&format!("sent an invalid response to {path}: {error}")))
    }

    /// Sends a request and waits at most `head_time_max` for the head of the response, whatever its status.
    ///
    /// # Errors
    /// [`SocketError`], never `Refused`.
    pub(crate) async fn send(
        &self,
        method: Method,
        path: &str,
        body: OutgoingBody,
        head_time_max: Duration,
    ) -> Result<EngineResponse, SocketError> {
        let path = format!("{}{path}", self.prefix);
        let mut request = Request::new(body);
        *request.method_mut() = method;
        *request.uri_mut() =
            path.parse().map_err(|_| self.broken(&format!("cannot be asked for {path:?}")))?;
        request.headers_mut().insert(header::HOST, HeaderValue::from_static("engine"));
        let exchange = self.exchange(request, path);
        let exchanged = timeout(&*self.runtime.clock, head_time_max, exchange).await;
        exchanged.unwrap_or_else(|_| {
            Err(self.broken(&format!("did not answer within {} s: does it hang?", head_time_max.as_secs())))
        })
    }

    async fn exchange(
        &self,
        request: Request<OutgoingBody>,
        path: String,
    ) -> Result<EngineResponse, SocketError> {
        let stream = self.connect().await?;
        let (mut sender, connection) =
            handshake(TokioIo::new(stream)).await.map_err(|error| self.foreign(&error))?;
        let mut connection: Connection = Box::pin(connection.fuse());
        let sent = sender.send_request(request);
        let response = match select(std::pin::pin!(sent), &mut connection).await {
            Either::Left((sent, _)) => sent,
            // The connection ended first. The request has the reason.
            Either::Right((_, sent)) => sent.await,
        };
        let (head, incoming) = response.map_err(|error| self.foreign(&error))?.into_parts();
        let body = Body { socket: self.clone(), incoming, connection };
        Ok(EngineResponse { status: head.status, headers: head.headers, path, body })
    }

    /// A separate connection for another protocol.
    ///
    /// # Errors
    /// `Unreachable`.
    pub(crate) async fn connect(&self) -> Result<UnixStream, SocketError> {
        UnixStream::connect(self.address.path()).await.map_err(|error| self.unreachable(&error))
    }

    pub(crate) fn address(&self) -> &EngineAddress {
        &self.address
    }

    /// A permit for one call.
    pub(crate) async fn permit(&self) -> SemaphorePermit<'_> {
        self.calls.acquire().await.expect("the semaphore is never closed")
    }

    fn broken(&self, what: &str) -> SocketError {
        SocketError::Broken(format!("the engine at {} {what}", self.address))
    }

    fn unreachable(&self, error: &io::Error) -> SocketError {
        let why = match error.kind() {
            ErrorKind::NotFound => "is not there: no such socket; is it running?".to_owned(),
            ErrorKind::ConnectionRefused => "is not running: nothing listens at its socket".to_owned(),
            ErrorKind::PermissionDenied => {
                "is not accessible: permission denied on its socket; run as root or in the group that owns the socket \
                 (docker's is called docker)"
                    .to_owned()
            }
            ErrorKind::WouldBlock => "accepts no connections: it is overloaded, or hangs".to_owned(),
            _ => format!("cannot be reached: {error}"),
        };
        SocketError::Unreachable(format!("the engine at {} {why}", self.address))
    }

    /// The error for a failure before the head of a response was read.
    fn foreign(&self, error: &hyper::Error) -> SocketError {
        let what = format!(
            "the engine at {} did not respond like a container engine: {}",
            self.address,
            causes(error)
        );
        if error.is_parse() { SocketError::Foreign(what) } else { SocketError::Silent(what) }
    }
}

impl EngineResponse {
    /// The response, if its status is a success.
    ///
    /// # Errors
    /// `Refused` with the engine's message.
    pub(crate) async fn accept(self) -> Result<Self, SocketError> {
        if self.status.is_success() {
            return Ok(self);
        }
        let (status, path, socket) = (self.status, self.path.clone(), self.body.socket.clone());
        // The status is enough; the message is for people.
        let body = self.collect(ERROR_BYTES_MAX).await.unwrap_or_default();
        let said = serde_json::from_slice(&body).map(|Message { message }| message);
        let said = said.unwrap_or_else(|_| String::from_utf8_lossy(&body).into_owned());
        let said = &said[..said.floor_char_boundary(MESSAGE_BYTES_MAX)];
        let (address, status_code, said) = (&socket.address, status.as_u16(), said.trim());
        let message = format!("the engine at {address} answered {status_code} to {path}: {said}");
        // docker's error for an API version that it no longer supports after an update or restart.
        if status == StatusCode::BAD_REQUEST && said.starts_with("client version ") {
            return Err(SocketError::Foreign(message));
        }
        Err(SocketError::Refused { status, message })
    }

    /// The next bytes of the body; `None` at its end.
    ///
    /// # Errors
    /// `Broken` if it ended early, or made no progress for [`STALL_TIME_MAX`].
    pub(crate) async fn next(&mut self) -> Option<Result<Bytes, SocketError>> {
        let (incoming, connection) = (&mut self.body.incoming, &mut self.body.connection);
        let frame = poll_fn(|context| {
            if !connection.is_terminated() {
                // Errors of the connection also end the body, which reports them.
                let _: Poll<_> = connection.as_mut().poll(context);
            }
            Pin::new(&mut *incoming).poll_frame(context)
        });
        let socket = &self.body.socket;
        match timeout(&*socket.runtime.clock, STALL_TIME_MAX, frame).await {
            Ok(None) => None,
            Ok(Some(Ok(frame))) => Some(Ok(frame.into_data().unwrap_or_default())),
            Ok(Some(Err(error))) => Some(Err(socket.broken(&format!("broke off: {}", causes(&error))))),
            Err(_) => {
                let what = format!("sent nothing for {} s: does it hang?", STALL_TIME_MAX.as_secs());
                Some(Err(socket.broken(&what)))
            }
        }
    }

    /// The whole body.
    ///
    /// # Errors
    /// As [`EngineResponse::next`], and `Broken` for more than `bytes_max` bytes.
    pub(crate) async fn collect(mut self, bytes_max: usize) -> Result<Bytes, SocketError> {
        let mut body = BytesMut::new();
        while let Some(bytes) = self.next().await {
            let bytes = bytes?;
            if body.len() + bytes.len() > bytes_max {
                return Err(self.body.socket.broken(&format!("answered more than {bytes_max} bytes")));
            }
            body.extend_from_slice(&bytes);
        }
        Ok(body.freeze())
    }
}

pub(crate) fn empty() -> OutgoingBody {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

/// An error with its cause, which hyper's own message omits.
fn causes(error: &hyper::Error) -> String {
    match std::error::Error::source(error) {
        Some(source) => format!("{error} ({source})"),
        None => error.to_string(),
    }
}
