//! The servers of an agent or guest. A request that fails at one is repeated at the next, or on a new connection,
//! which a load balancer leads to another one.
//!
//! The kind of token decides only how the list is kept current: by `follower.rs` for an agent, and by `members.rs` for a
//! guest.

mod liveness;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dockless_fetch::{SUPERSEDED_HEADER, UNCONFIRMED_HEADER};
use dockless_http::{Client, ClientOptions, DownloadError, SendError, TlsConfig};
use dockless_runtime::{Runtime, timeout};
use futures_util::future::Either;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use http::{HeaderMap, Method, Request, StatusCode};
use http_body::Frame;
use http_body_util::StreamBody;
use parking_lot::Mutex;
use reqwest::{Body, ClientBuilder, Response, Url};

use self::liveness::Liveness;
use crate::contact::{LastContact, Outcome};
use crate::error::{RequestError, UpstreamSetupError};
use crate::nearness::Nearness;

/// The time limit for connecting. Servers are near, and the next one is waiting.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// The number of unused connections to a server that stay open: those of a few pulls.
const IDLE_MAX: usize = 8;

/// How often a request is sent at least. With the pauses, that covers the election of a leader.
const ATTEMPTS_MIN: usize = 5;

/// The pause before the second attempt. It grows by as much with each one.
const PAUSE: Duration = Duration::from_millis(100);

/// The longest pause, as a multiple of the first.
const PAUSES_MAX: u32 = 4;

/// How long a server may take for a read although it answers probes.
#[derive(Clone, Copy)]
struct ReadLimits {
    /// Until the next server is asked, unless it is the last attempt.
    attempt: Duration,
    /// Until cached content is served instead.
    cached: Duration,
}

const READS_OF_AGENT: ReadLimits =
    ReadLimits { attempt: Duration::from_secs(10), cached: Duration::from_secs(5) };

/// A member of a swarm may wait 20 seconds for another one. Clients give up after 30.
const READS_OF_GUEST: ReadLimits =
    ReadLimits { attempt: Duration::from_secs(25), cached: Duration::from_secs(23) };

/// How long no other server is asked about an unconfirmed tag, after none could confirm one.
const UNCONFIRMED_HOLDS: Duration = Duration::from_secs(5);

/// The time limit for other requests with a short body. The last one of an upload waits until the blob is copied.
const ANSWER_MAX: Duration = Duration::from_secs(10 * 60);

/// The maximum pause in the body of a response.
const STALL_MAX: Duration = Duration::from_secs(60);

pub(crate) type Chunks = BoxStream<'static, Result<Bytes, Box<dyn std::error::Error + Send + Sync>>>;

/// The body of a forwarded response broke off.
#[derive(Debug, thiserror::Error)]
#[error("the cluster {0}")]
struct BodyError(#[source] RequestError);

/// The addresses at which a cluster answers its clients.
pub struct Servers {
    runtime: Runtime,
    /// Scheme, host and port of each, in the order in which they are asked; not empty.
    origins: Mutex<Vec<String>>,
    /// Further addresses of the same servers, which only probes try.
    spare: Mutex<Vec<String>>,
    /// Those that did not answer the last greeting of a guest.
    pub(crate) unreached: Mutex<Vec<String>>,
    pub(crate) nearness: Nearness,
    /// When all servers last failed to confirm a tag.
    unconfirmed_at: Mutex<Option<Duration>>,
    liveness: Mutex<Liveness>,
    read_limits: ReadLimits,
    clients: Mutex<Clients>,
    pub(crate) contact: LastContact,
    /// Whether the token of this guest was replaced. Whoever still takes it may be an excluded machine.
    is_replaced: Arc<AtomicBool>,
}

#[derive(Clone)]
pub(crate) struct Clients {
    pub(crate) pooled: Client,
    /// Opens a connection for each request.
    pub(crate) unpooled: Client,
}

impl Clients {
    fn new(
        tls: Option<&TlsConfig>,
        builder: impl Fn() -> Result<ClientBuilder, UpstreamSetupError>,
    ) -> Result<Self, UpstreamSetupError> {
        let client = |idle_max: usize| -> Result<Client, UpstreamSetupError> {
            // Only HTTP/1 lets a stopping server close a connection with its response.
            let builder = builder()?.http1_only().pool_max_idle_per_host(idle_max);
            Ok(Client::new(builder, CONNECT_MAX, HeaderMap::new())?.with_tls(tls))
        };
        Ok(Self { pooled: client(IDLE_MAX)?, unpooled: client(0)? })
    }

    fn trusting(ca: Option<&[u8]>) -> Result<Self, UpstreamSetupError> {
        Self::new(None, || Ok(dockless_http::client(ClientOptions { ca, ..ClientOptions::default() })?))
    }
}

/// Prefers the next server unless this one has answered, also if the request is given up.
struct Attempt<'a> {
    servers: &'a Servers,
    origin: &'a str,
    is_answered: bool,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let mut origins = self.servers.origins.lock();
        match origins.iter().position(|origin| origin == self.origin) {
            Some(position) if self.is_answered => origins.rotate_left(position),
            Some(0) => origins.rotate_left(1),
            // Another one is preferred already.
            _ => {}
        }
    }
}

impl Servers {
    /// Scheme, host and port of an address such as `https://registry.lan:5000`; `None` if it has other parts.
    #[must_use]
    pub fn origin(address: &str) -> Option<String> {
        let url = Url::parse(address).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
        let origin = url.origin().ascii_serialization();
        (url.as_str().trim_end_matches('/') == origin).then_some(origin)
    }

    /// Does not connect yet. `ca` has certificates in PEM format that are trusted beside those of this machine.
    ///
    /// # Errors
    /// If there is no address, or one of them or `ca` is invalid.
    pub fn new(
        runtime: Runtime,
        addresses: &[String],
        ca: Option<&[u8]>,
    ) -> Result<Arc<Self>, UpstreamSetupError> {
        let origins: Option<Vec<String>> = addresses.iter().map(|address| Self::origin(address)).collect();
        Self::build(
            runtime,
            origins.unwrap_or_default(),
            Arc::default(),
            Clients::trusting(ca)?,
            READS_OF_AGENT,
        )
    }

    /// The members of a guest, which `tls` recognises at any address.
    pub(crate) fn of_guest(
        runtime: Runtime,
        origins: Vec<String>,
        tls: &TlsConfig,
        is_replaced: Arc<AtomicBool>,
    ) -> Result<Arc<Self>, UpstreamSetupError> {
        let clients = Clients::new(Some(tls), || Ok(dockless_http::client_with(tls.clone())))?;
        Self::build(runtime, origins, is_replaced, clients, READS_OF_GUEST)
    }

    fn build(
        runtime: Runtime,
        mut origins: Vec<String>,
        is_replaced: Arc<AtomicBool>,
        clients: Clients,
        read_limits: ReadLimits,
    ) -> Result<Arc<Self>, UpstreamSetupError> {
        if origins.is_empty() {
            return Err(UpstreamSetupError::Servers);
        }
        // Agents spread over the servers.
        let mut first = [0];
        runtime.entropy.fill(&mut first);
        let first = usize::from(first[0]) % origins.len();
        origins.rotate_left(first);
        Ok(Arc::new(Self {
            runtime,
            origins: origins.into(),
            spare: Mutex::default(),
            unreached: Mutex::default(),
            nearness: Nearness::default(),
            unconfirmed_at: Mutex::default(),
            liveness: Mutex::default(),
            read_limits,
            clients: clients.into(),
            contact: LastContact::default(),
            is_replaced,
        }))
    }

    /// Prefers the servers with this `swarm.zone`.
    pub fn set_zone(&self, zone: &str) {
        self.nearness.set_zone(zone);
    }

    pub(crate) fn clients(&self) -> Clients {
        self.clients.lock().clone()
    }

    /// Trusts these certificates from now on, instead of the earlier ones.
    pub(crate) fn trust(&self, ca: Option<&[u8]>) -> Result<(), UpstreamSetupError> {
        *self.clients.lock() = Clients::trusting(ca)?;
        Ok(())
    }

    /// Tells the status why no server has answered.
    pub fn note_failure(&self, why: &dyn std::fmt::Display) {
        self.contact.set(Outcome::Outage(format!("{} {why}", self.first())));
    }

    /// Uses other servers from now on, those that were `reached` first. The current one stays first if it is among
    /// them, because it has the running uploads.
    pub(crate) fn replace(&self, mut reached: Vec<String>, others: Vec<String>) {
        let mut origins = self.origins.lock();
        let current = reached.iter().position(|origin| Some(origin) == origins.first());
        reached.rotate_left(current.unwrap_or(0));
        if !reached.is_empty() {
            *origins = [reached, others].concat();
        }
    }

    pub(crate) fn set_spare(&self, origins: Vec<String>) {
        *self.spare.lock() = origins;
    }

    /// Asks the server at this address first from now on.
    fn prefer(&self, origin: String) {
        let mut origins = self.origins.lock();
        match origins.iter().position(|known| *known == origin) {
            Some(position) => origins.rotate_left(position),
            None => origins.insert(0, origin),
        }
    }

    /// Fails once a member has said that the token of this guest was replaced.
    pub(crate) fn check_token(&self) -> Result<(), RequestError> {
        if self.is_replaced.load(Ordering::SeqCst) { Err(RequestError::TokenReplaced) } else { Ok(()) }
    }

    /// The one that is asked first.
    pub(crate) fn preferred(&self) -> String {
        self.origins.lock().first().cloned().unwrap_or_default()
    }

    /// The first in alphabetical order, for messages.
    pub(crate) fn first(&self) -> String {
        self.origins.lock().iter().min().cloned().unwrap_or_default()
    }

    /// Sends the next requests to a server whose origin is not among `slow`. Returns `false` if there is none.
    pub(crate) fn prefer_other_than(&self, slow: &[Arc<str>]) -> bool {
        let mut origins = self.origins.lock();
        let other = origins.iter().position(|origin| slow.iter().all(|name| **name != **origin));
        other.inspect(|position| origins.rotate_left(*position)).is_some()
    }

    /// Passes on a request whose URI is a path and query. A body in memory is sent again if a server fails, a stream
    /// only if none of it was sent.
    pub async fn forward(
        &self,
        request: Request<Either<Bytes, Chunks>>,
    ) -> Result<http::Response<Chunks>, RequestError> {
        let (parts, body) = request.into_parts();
        let answer = self.send(&parts.method, &parts.uri.to_string(), &parts.headers, body).await?;
        let (status, headers) = (answer.status(), answer.headers().clone());
        let chunks =
            stream::try_unfold((answer, self.runtime.clock.clone()), |(mut answer, clock)| async move {
                let next = timeout(&*clock, STALL_MAX, answer.chunk()).await;
                let next = next.map_err(|_| BodyError(DownloadError::Stalled(STALL_MAX).into()))?;
                let next = next.map_err(|error| BodyError(error.into()))?;
                Ok::<_, BodyError>(next.map(|bytes| (bytes, (answer, clock))))
            });
        let mut response: http::Response<Chunks> = http::Response::new(chunks.err_into().boxed());
        (*response.status_mut(), *response.headers_mut()) = (status, headers);
        Ok(response)
    }

    pub(crate) async fn send(
        &self,
        method: &Method,
        target: &str,
        headers: &HeaderMap,
        body: Either<Bytes, Chunks>,
    ) -> Result<Response, RequestError> {
        let is_stream = matches!(body, Either::Right(_));
        let mut result = self.try_each(method, target, headers, body).await;
        if method.is_safe()
            && result.as_ref().is_ok_and(is_unconfirmed)
            && let Some(confirmed) = Box::pin(self.ask_the_others(method, target, headers)).await
        {
            result = Ok(confirmed);
        }
        match &result {
            Ok(answer) if is_superseded(answer) => self.contact.set(Outcome::Answered),
            Ok(answer) if is_temporary(answer.status()) => {
                self.note_failure(&RequestError::Status(answer.status()))
            }
            Ok(_) => self.contact.set(Outcome::Answered),
            // These may be the faults of the client.
            Err(RequestError::InvalidPath(_)) => {}
            Err(RequestError::Interrupted(_)) if is_stream => {}
            Err(error) => self.note_failure(error),
        }
        result
    }

    /// Repeats a read at the other servers, because the preferred one may be cut off from them. The first that confirms
    /// its answer is preferred from then on.
    async fn ask_the_others(&self, method: &Method, target: &str, headers: &HeaderMap) -> Option<Response> {
        let (clock, client) = (&*self.runtime.clock, &self.clients().unpooled);
        if self.unconfirmed_at.lock().is_some_and(|at| clock.monotonic() < at + UNCONFIRMED_HOLDS) {
            return None;
        }
        let mut others = self.origins.lock().clone();
        // Behind a load balancer, a new connection leads to another server.
        if others.len() > 1 {
            others.remove(0);
        }
        others.retain(|origin| !self.unreached.lock().contains(origin));
        let mut asking = stream::FuturesUnordered::new();
        for origin in &others {
            let request = client.request(method.clone(), url(origin, target)?).headers(headers.clone());
            asking.push(async move { (origin, timeout(clock, CONNECT_MAX, client.send(request)).await) });
        }
        while let Some((origin, sent)) = asking.next().await {
            let Ok(Ok(answer)) = sent else { continue };
            if is_superseded(&answer) || !is_unconfirmed(&answer) && !answer.status().is_server_error() {
                drop(Attempt { servers: self, origin, is_answered: true });
                return Some(answer);
            }
        }
        *self.unconfirmed_at.lock() = Some(clock.monotonic());
        None
    }

    async fn try_each(
        &self,
        method: &Method,
        target: &str,
        headers: &HeaderMap,
        body: Either<Bytes, Chunks>,
    ) -> Result<Response, RequestError> {
        let body = match body {
            Either::Left(bytes) => Either::Left(bytes),
            Either::Right(chunks) => Either::Right(Arc::new(Mutex::new(chunks))),
        };
        // A change by the REST API or the console must not be made twice.
        let is_repeatable = matches!(body, Either::Left(_))
            && (method.is_safe()
                || ["/v2/", "/token", "/extensions/", "/agent/"]
                    .iter()
                    .any(|start| target.starts_with(start)));
        let (clock, clients, origins) = (&*self.runtime.clock, self.clients(), self.origins.lock().clone());
        let attempts = origins.len().max(ATTEMPTS_MIN);
        let mut last = Err(RequestError::Timeout(self.read_limits.attempt));
        for (number, pause) in (0..attempts).zip(0u32..) {
            if pause > 0 {
                clock.sleep(PAUSE * pause.min(PAUSES_MAX)).await;
            }
            self.check_token()?;
            let origin = origins[number % origins.len()].as_str();
            let url = url(origin, target).ok_or_else(|| {
                RequestError::InvalidPath(target.split('?').next().unwrap_or_default().to_owned())
            })?;
            // A pooled connection may turn out to be closed when it is too late.
            let client = if number == 0 && is_repeatable { &clients.pooled } else { &clients.unpooled };
            let request = client.request(method.clone(), url).headers(headers.clone());
            let mut attempt = Attempt { servers: self, origin, is_answered: false };
            let is_read = *method == Method::GET || *method == Method::HEAD;
            let limit = if is_read && number + 1 < attempts { self.read_limits.attempt } else { ANSWER_MAX };
            let sent_at = clock.monotonic();
            let sent = match &body {
                Either::Left(bytes) => timeout(clock, limit, client.send(request.body(bytes.clone()))).await,
                Either::Right(chunks) => Ok(client.send(request.body(shared_body(chunks.clone()))).await),
            };
            match sent {
                // Another server may have room. An upload that has begun stays here, so only the next one goes there.
                Ok(Ok(answer)) if is_full(&answer) => {
                    let is_begun = *method != Method::POST && target.contains("/blobs/uploads/");
                    if !is_repeatable || is_begun || number + 1 >= origins.len() {
                        return Ok(answer);
                    }
                    last = Ok(answer);
                }
                Ok(Ok(answer))
                    if !is_repeatable || !is_temporary(answer.status()) || is_superseded(&answer) =>
                {
                    attempt.is_answered = true;
                    if is_read || target.starts_with("/agent/") {
                        self.liveness.lock().note_response(sent_at, clock.monotonic());
                    }
                    return Ok(answer);
                }
                Ok(Ok(answer)) => last = Ok(answer),
                Ok(Err(error)) if !is_repeatable && !matches!(error, SendError::Connect(_)) => {
                    return Err(error.into());
                }
                Err(_) if !is_repeatable => return Err(RequestError::Timeout(limit)),
                // The response of another server says more.
                _ if last.is_ok() => {}
                Ok(Err(error)) => last = Err(error.into()),
                Err(_) => last = Err(RequestError::Timeout(limit)),
            }
        }
        last
    }
}

/// `None` if parsing changes the path, as for `..`: the server must decide about the request that the agent saw.
fn url(origin: &str, target: &str) -> Option<Url> {
    // Parsing would only encode these.
    let target = target.replace('{', "%7B").replace('}', "%7D").replace('"', "%22").replace('`', "%60");
    let url = Url::parse(&format!("{origin}{target}")).ok()?;
    (Some(url.path()) == target.split('?').next()).then_some(url)
}

/// A full disk is the only reason for a 413 that may pass.
fn is_full(answer: &Response) -> bool {
    answer.status() == StatusCode::PAYLOAD_TOO_LARGE
        && answer.headers().contains_key(http::header::RETRY_AFTER)
}

/// Whether the server could not ask the other members. An outage of an upstream registry is the same for all.
fn is_unconfirmed(answer: &Response) -> bool {
    answer.headers().get(UNCONFIRMED_HEADER).is_some_and(|reason| reason != "upstream_down")
}

/// The server has waited for the member with the newest image of a tag, and no other would do better.
fn is_superseded(answer: &Response) -> bool {
    answer.headers().contains_key(SUPERSEDED_HEADER)
}

fn is_temporary(status: StatusCode) -> bool {
    matches!(status, StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT)
}

/// A body that leaves the stream for the next attempt if it is never read.
fn shared_body(chunks: Arc<Mutex<Chunks>>) -> Body {
    let chunks = stream::poll_fn(move |context| chunks.lock().poll_next_unpin(context));
    Body::wrap(StreamBody::new(chunks.map_ok(Frame::data)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_only_scheme_host_and_port() {
        assert_eq!(Servers::origin("https://A.lan:5000/").as_deref(), Some("https://a.lan:5000"));
        for bad in
            ["a.lan:5000", "ftp://a.lan", "http://a.lan/v2", "http://you:secret@a.lan", "http://a.lan?x"]
        {
            assert_eq!(Servers::origin(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_path_that_would_change_is_not_sent() {
        assert!(url("http://a.lan", "/v2/a/manifests/1?ns=b:5000").is_some());
        assert!(url("http://a.lan", "/rules/{key}").is_some());
        for bad in ["/v2/a/manifests/..", "/v2/a/manifests/%2e%2e", "/v2/a/blobs/..\\..\\b", "@b.lan/v2/"] {
            assert_eq!(url("http://a.lan", bad), None, "{bad}");
        }
    }
}
