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
use http::{Method, Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

/// The path, below `/peer/v1/`, of the request in which a guest shows its permit to read a blob.
pub const PERMIT_PATH: &str = "permit";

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

type Outgoing = Request<Full<Bytes>>;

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
    async fn outgoing(&self, mut request: Request<Full<Bytes>>) -> Result<Outgoing, PeerError> {
        if !self.confirmed().await {
            return Err(PeerError::NotConnected);
        }
        if self.is_guest {
            *request.uri_mut() = target_for_guest(request.uri()).ok_or(PeerError::NotForGuests)?;
        }
        self.count(&request);
        Ok(request)
    }

    fn count(&self, request: &Request<Full<Bytes>>) {
        let path = request.uri().path();
        let kind = path.strip_prefix("/peer/v1").unwrap_or(path).split('/').nth(1).unwrap_or_default();
        self.sent.get_or_create(&[("kind", kind.to_owned())]).inc();
    }

    /// Sends a request. The headers of the answer must arrive within `limit`.
    pub async fn send(
        &self,
        node: &NodeId,
        request: Outgoing,
        limit: Duration,
    ) -> Result<Response<Incoming>, PeerError> {
        let sent = timeout(&*self.runtime.clock, limit, self.send_on_any(node, request));
        sent.await.unwrap_or(Err(PeerError::Timeout(limit)))
    }

    async fn send_on_any(&self, node: &NodeId, request: Outgoing) -> Result<Response<Incoming>, PeerError> {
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
    pub async fn ask_over(&self, stream: PeerStream, request: Outgoing, limit: Duration) -> Answer {
        let exchange = async {
            let request = self.outgoing(request).await?;
            let mut sender = dockless_http::handshake(&self.runtime, stream).await?;
            read(sender.send_request(request).await?).await
        };
        timeout(&*self.runtime.clock, limit, exchange).await.unwrap_or(Err(PeerError::Timeout(limit)))
    }

    /// Like [`MemberClient::ask`], over the libp2p connection. This saves a new connection for rare, small requests.
    pub async fn ask_over_libp2p(&self, node: &NodeId, request: Outgoing, limit: Duration) -> Answer {
        let exchange = async {
            let stream = self.discovery.open_stream(node).await;
            let stream = stream.map_err(PeerError::Connect)?;
            self.ask_over(stream, request, limit).await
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

    /// Sends a `GET`, and reads the whole response.
    pub async fn get(&self, node: &NodeId, path: &str, limit: Duration) -> Answer {
        self.ask(node, request(Method::GET, path, Bytes::new()), limit).await
    }

    /// Like [`MemberClient::get`], for any request.
    pub async fn ask(&self, node: &NodeId, request: Outgoing, limit: Duration) -> Answer {
        let exchange = async {
            let response = self.send_on_any(node, request).await?;
            read(response).await
        };
        timeout(&*self.runtime.clock, limit, exchange).await.unwrap_or(Err(PeerError::Timeout(limit)))
    }

    /// Like [`MemberClient::ask`], for work that the member does for this node. The status 503 only says that the work
    /// failed, so the error carries the member's message instead.
    pub async fn delegate(&self, node: &NodeId, request: Outgoing, limit: Duration) -> Answer {
        let exchange = async {
            let response = self.send_on_any(node, request).await?;
            if response.status() != StatusCode::SERVICE_UNAVAILABLE {
                return read(response).await;
            }
            let body = Limited::new(response.into_body(), ERROR_BYTES_MAX).collect().await;
            let message = body.ok().and_then(|body| error_message(&body.to_bytes()));
            Err(message.map_or(PeerError::Status(StatusCode::SERVICE_UNAVAILABLE), PeerError::Reported))
        };
        timeout(&*self.runtime.clock, limit, exchange).await.unwrap_or(Err(PeerError::Timeout(limit)))
    }

    /// Requests JSON.
    pub async fn json<T: DeserializeOwned>(
        &self,
        node: &NodeId,
        path: &str,
        limit: Duration,
    ) -> Result<Option<T>, PeerError> {
        let Some((_, body)) = self.get(node, path, limit).await? else { return Ok(None) };
        Ok(Some(serde_json::from_slice(&body)?))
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

/// A `POST` request with JSON.
pub fn post(path: &str, body: &impl Serialize) -> Outgoing {
    request(Method::POST, path, serde_json::to_vec(body).unwrap_or_default().into())
}

/// A request to a member. Paths only have names, tags and digests, which need no escaping.
pub fn request(method: Method, path: &str, body: Bytes) -> Outgoing {
    let mut request = Request::new(Full::new(body));
    *request.method_mut() = method;
    *request.uri_mut() = path.parse().unwrap_or_default();
    request.headers_mut().insert(header::HOST, header::HeaderValue::from_static("member"));
    request
}

/// The target of a request as another guest may see it; `None` if guests do not send such a request.
pub(crate) fn target_for_guest(target: &Uri) -> Option<Uri> {
    let path = target.path().strip_prefix("/peer/v1/")?;
    let is_allowed = path == PERMIT_PATH || path == "probe" || path.starts_with("blobs/");
    if !is_allowed {
        return None;
    }
    // Drop the query, which may name a repository.
    target.path().parse().ok()
}
