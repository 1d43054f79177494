//! HTTP requests to other members, with reused connections.
//!
//! A *guest* is a node that pulls from the swarm without being a member. It may send only a few kinds of requests to
//! other guests.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_http::DownloadError;
use dockless_meta::NodeId;
use dockless_runtime::metric::{Counter, Family};
use dockless_runtime::{Runtime, timeout};
use dockless_transport::{Discovery, PeerStream};
use futures_util::future::join_all;
use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::calls::{Outgoing, PREFIX, Reply, Streamed, Untyped};

/// The maximum number of idle connections to a member: as many as a pull uses at the same time.
const IDLE_MAX: usize = 8;

/// This many of the most recently used idle connections, over all members, get the long idle timeout.
const KEPT_MAX: usize = 8;
/// The idle timeout of all other connections.
const SHORT_IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The idle timeout of the `KEPT_MAX` most recently used connections.
const LONG_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum size of an answer that is read at once: a page of changes, or the largest manifest.
const ANSWER_BYTES_MAX: usize = 8 << 20;

/// The maximum size of a response whose error message is passed on.
const ERROR_BYTES_MAX: usize = 16 << 10;

/// The headers and the whole body of a response; `None` if the member does not have the content.
type Answer = Result<Option<(Response<()>, Bytes)>, PeerError>;

/// A member's response to a call; `None` if the member does not have the content.
type Replied<R> = Result<Option<Reply<R>>, PeerError>;

/// Why a request to a member failed.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    #[error("it is not connected")]
    NotConnected,
    #[error("connecting failed: {0}")]
    Connect(#[source] std::io::Error),
    #[error("the request failed: {0}")]
    Http(#[from] hyper::Error),
    #[error("reading the response failed: {0}")]
    Body(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("it {0}")]
    Download(#[from] DownloadError),
    #[error("its response is invalid: {0}")]
    Json(#[from] serde_json::Error),
    #[error("no response within {0:?}")]
    Timeout(Duration),
    #[error("it responded with {0}")]
    Status(StatusCode),
    #[error("another member reports: {0}")]
    Reported(String),
    #[error("guests do not send this request")]
    NotForGuests,
}

/// The result of one request to many members, in the order of the members. Those that responded with 404 are in
/// neither list.
pub struct Replies<R> {
    pub answered: Vec<(NodeId, Reply<R>)>,
    /// The members that did not respond in time, or responded with an error.
    pub silent: Vec<(NodeId, PeerError)>,
}

/// Connections without a request, by member, each with the time of its last use.
type Idle = HashMap<NodeId, Vec<(Duration, SendRequest<Full<Bytes>>)>>;

/// Counters of the requests that were sent, by the first word of their path.
pub type Sent = Family<[(&'static str, String); 1], Counter>;

/// Sends requests to members.
#[derive(Clone)]
pub struct MemberClient {
    runtime: Runtime,
    discovery: Discovery,
    idle: Arc<Mutex<Idle>>,
    sent: Sent,
    is_guest: bool,
    is_confirmed: watch::Receiver<bool>,
}

impl MemberClient {
    /// Creates a client. Its requests wait until this node's swarm secret is confirmed to be current.
    pub fn new(
        runtime: Runtime,
        discovery: Discovery,
        sent: Sent,
        is_guest: bool,
        is_confirmed: watch::Receiver<bool>,
    ) -> Self {
        Self { runtime, discovery, idle: Arc::default(), sent, is_guest, is_confirmed }
    }

    /// Waits until this node's swarm secret is confirmed: a starting node first asks the other members who is excluded.
    /// Returns `false` if the node has switched to a new secret instead.
    pub fn confirmed(&self) -> impl Future<Output = bool> + Send + use<> {
        let mut is_confirmed = self.is_confirmed.clone();
        async move { is_confirmed.wait_for(|is_confirmed| *is_confirmed).await.is_ok() }
    }

    /// Prepares a request for sending. Every request passes here, so that a guest never sends repository names or tags
    /// to other guests, and never asks them for any.
    async fn outgoing(&self, request: &Untyped) -> Result<Request<Full<Bytes>>, PeerError> {
        if !self.confirmed().await {
            return Err(PeerError::NotConnected);
        }
        let declaration = request.call.declaration();
        if self.is_guest && !declaration.is_for_guests {
            return Err(PeerError::NotForGuests);
        }
        let path = request.target.split_once('?').map_or(&*request.target, |(path, _)| path);
        self.count(path);
        // A guest drops the query, which may name a repository.
        let target = if self.is_guest { path } else { &request.target };
        let mut outgoing = Request::new(Full::new(request.body.clone()));
        *outgoing.method_mut() = declaration.method.clone();
        *outgoing.uri_mut() = target.parse().unwrap_or_default();
        outgoing.headers_mut().insert(header::HOST, header::HeaderValue::from_static("member"));
        outgoing.headers_mut().extend(dockless_http::range_from(request.offset));
        Ok(outgoing)
    }

    fn count(&self, path: &str) {
        let kind = path
            .strip_prefix(PREFIX)
            .unwrap_or(path)
            .trim_start_matches('/')
            .split('/')
            .next()
            .unwrap_or_default();
        self.sent.get_or_create(&[("kind", kind.to_owned())]).inc();
    }

    /// Sends a request, and returns the response as soon as its headers have arrived.
    pub async fn send(
        &self,
        node: &NodeId,
        request: Outgoing<Streamed>,
    ) -> Result<Response<Incoming>, PeerError> {
        let limit = request.untyped.limit;
        let sent = timeout(&*self.runtime.clock, limit, self.send_on_any(node, &request.untyped));
        sent.await.unwrap_or(Err(PeerError::Timeout(limit)))
    }

    async fn send_on_any(&self, node: &NodeId, request: &Untyped) -> Result<Response<Incoming>, PeerError> {
        let request = self.outgoing(request).await?;
        self.discovery.touch(node);
        if self.discovery.is_refused(node) {
            self.close_idle(node);
        }
        // Try the idle connections first. If the member has closed all of them, open a new connection.
        while let Some(mut sender) = self.take_idle(node) {
            if sender.is_closed() || sender.ready().await.is_err() {
                continue;
            }
            if let Ok(response) = sender.send_request(request.clone()).await {
                self.keep(*node, sender);
                return Ok(response);
            }
        }
        let stream = self.discovery.connect(node).await;
        let stream = stream.map_err(PeerError::Connect)?;
        let mut sender = dockless_http::handshake(&self.runtime, stream).await?;
        let response = sender.send_request(request).await?;
        self.keep(*node, sender);
        Ok(response)
    }

    /// Like [`MemberClient::ask`], over a given connection, which is not reused.
    pub async fn ask_over<R>(&self, stream: PeerStream, request: Outgoing<R>) -> Replied<R> {
        Ok(self.exchange_over(stream, &request.untyped).await?.map(Reply::new))
    }

    async fn exchange_over(&self, stream: PeerStream, request: &Untyped) -> Answer {
        let limit = request.limit;
        let exchange = async {
            let request = self.outgoing(request).await?;
            let mut sender = dockless_http::handshake(&self.runtime, stream).await?;
            read(sender.send_request(request).await?).await
        };
        timeout(&*self.runtime.clock, limit, exchange).await.unwrap_or(Err(PeerError::Timeout(limit)))
    }

    /// Like [`MemberClient::ask`], over the libp2p connection. This saves a new connection for rare, small requests.
    pub async fn ask_over_libp2p<R>(&self, node: &NodeId, request: Outgoing<R>) -> Replied<R> {
        Ok(self.exchange_over_libp2p(node, &request.untyped).await?.map(Reply::new))
    }

    async fn exchange_over_libp2p(&self, node: &NodeId, request: &Untyped) -> Answer {
        let limit = request.limit;
        let exchange = async {
            let stream = self.discovery.open_stream(node).await;
            let stream = stream.map_err(PeerError::Connect)?;
            self.exchange_over(stream, request).await
        };
        timeout(&*self.runtime.clock, limit, exchange).await.unwrap_or(Err(PeerError::Timeout(limit)))
    }

    /// Closes the connections that have been idle for too long.
    pub fn close_unused(&self) {
        let now = self.runtime.clock.monotonic();
        let mut idle = self.idle.lock();
        let mut uses: Vec<Duration> = idle.values().flatten().map(|(used, _)| *used).collect();
        uses.sort_unstable();
        // Connections that were last used at or before this time are not among the `KEPT_MAX` most recent.
        let displaced = uses.iter().rev().nth(KEPT_MAX).copied();
        idle.retain(|_, senders| {
            senders.retain(|(used, _)| {
                let is_displaced = Some(*used) <= displaced;
                let idle_timeout = if is_displaced { SHORT_IDLE_TIMEOUT } else { LONG_IDLE_TIMEOUT };
                now < *used + idle_timeout
            });
            !senders.is_empty()
        });
    }

    /// Closes the idle connections to a member that is silent. They may be broken even if a new connection works.
    pub fn close_idle(&self, node: &NodeId) {
        self.idle.lock().remove(node);
    }

    fn take_idle(&self, node: &NodeId) -> Option<SendRequest<Full<Bytes>>> {
        self.idle.lock().get_mut(node)?.pop().map(|(_, sender)| sender)
    }

    /// Adds a connection to the idle ones as soon as its response has been read completely.
    fn keep(&self, node: NodeId, mut sender: SendRequest<Full<Bytes>>) {
        let idle = self.idle.clone();
        let clock = self.runtime.clock.clone();
        self.runtime.spawn("connection to keep", async move {
            if sender.ready().await.is_err() {
                return;
            }
            let mut idle = idle.lock();
            let of_node = idle.entry(node).or_default();
            if of_node.len() < IDLE_MAX {
                of_node.push((clock.monotonic(), sender));
            }
        });
    }

    /// Sends a request, and reads the whole response.
    pub async fn ask<R>(&self, node: &NodeId, request: Outgoing<R>) -> Replied<R> {
        Ok(self.exchange(node, &request.untyped).await?.map(Reply::new))
    }

    /// Like [`MemberClient::ask`], and parses the response.
    pub async fn json<R: DeserializeOwned>(
        &self,
        node: &NodeId,
        request: Outgoing<R>,
    ) -> Result<Option<R>, PeerError> {
        let Some((_, body)) = self.exchange(node, &request.untyped).await? else { return Ok(None) };
        Ok(Some(serde_json::from_slice(&body)?))
    }

    /// Sends a request to all `nodes` at once, and waits for each of them until the time limit.
    pub async fn ask_all<R>(&self, nodes: &[NodeId], request: Outgoing<R>) -> Replies<R> {
        let mut replies = Replies { answered: Vec::new(), silent: Vec::new() };
        for (node, answer) in nodes.iter().zip(self.exchange_with_all(nodes, &request.untyped).await) {
            match answer {
                Ok(Some(response)) => replies.answered.push((*node, Reply::new(response))),
                Ok(None) => {}
                Err(error) => replies.silent.push((*node, error)),
            }
        }
        replies
    }

    async fn exchange_with_all(&self, nodes: &[NodeId], request: &Untyped) -> Vec<Answer> {
        join_all(nodes.iter().map(|node| self.exchange(node, request))).await
    }

    async fn exchange(&self, node: &NodeId, request: &Untyped) -> Answer {
        let limit = request.limit;
        let exchange = async {
            let response = self.send_on_any(node, request).await?;
            if response.status() != StatusCode::SERVICE_UNAVAILABLE
                || !request.call.declaration().is_delegated
            {
                return read(response).await;
            }
            let body = Limited::new(response.into_body(), ERROR_BYTES_MAX).collect().await;
            let message = body.ok().and_then(|body| error_message(&body.to_bytes()));
            Err(message.map_or(PeerError::Status(StatusCode::SERVICE_UNAVAILABLE), PeerError::Reported))
        };
        timeout(&*self.runtime.clock, limit, exchange).await.unwrap_or(Err(PeerError::Timeout(limit)))
    }
}

/// Reads a whole response; `None` for 404.
async fn read(response: Response<Incoming>) -> Answer {
    match response.status() {
        status if status.is_success() => {}
        StatusCode::NOT_FOUND => return Ok(None),
        status => return Err(PeerError::Status(status)),
    }
    let (parts, body) = response.into_parts();
    let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
    let body = body.map_err(PeerError::Body)?;
    Ok(Some((Response::from_parts(parts, ()), body.to_bytes())))
}

/// The message in the body of an error response, on one line.
fn error_message(body: &[u8]) -> Option<String> {
    let body: serde_json::Value = serde_json::from_slice(body).ok()?;
    Some(body.pointer("/errors/0/message")?.as_str()?.replace(char::is_control, " "))
}
