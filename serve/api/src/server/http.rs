//! One accepted connection: TLS or plain, HTTP/1.1 or HTTP/2, until it ends.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dockless_common::body::sendfile::{Placeholder, SendfileSlot};
use dockless_common::connection::activity::Activity;
use dockless_common::connection::{Connection, Peer, Scheme};
use dockless_common::objects::ObjectApi;
use dockless_runtime::{Shutdown, timeout};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsAcceptor;

use super::connections::{Connections, Registration};
use super::sendfile_stream::SendfileStream;
use super::stream::{Stream, StreamLimits};
use super::timer::{ClockTimer, SpawnExecutor};
use super::{Duplex, bare_error};
use crate::handler::Handler;

/// The first byte of every TLS connection: a handshake record (RFC 8446, section 5.1). No HTTP method has it.
const TLS_HANDSHAKE: u8 = 0x16;

/// How long a shutdown waits for the first request of a connection. Clients repeat a request on a reused connection
/// that was closed, but not on a new one.
const FIRST_REQUEST_WITHIN: Duration = Duration::from_secs(1);

/// hyper's buffer for an HTTP/1.1 connection. Twice the accepted header size, so that larger headers still get a JSON
/// error. Also the most that one read of an upload takes.
const BUFFER_BYTES: usize = 64 << 10;

/// Headers of one request: hyper's own default, and more than clients and proxies send.
const HEADERS_MAX: usize = 100;

/// Concurrent requests on one HTTP/2 connection: the minimum that RFC 9113 (section 6.5.2) recommends.
const STREAMS_MAX: u32 = 100;

/// Flow-control window of one HTTP/2 upload: fills a gigabit line at 8 ms round-trip time.
const STREAM_WINDOW: u32 = 1 << 20;

/// Flow-control window of all uploads on one HTTP/2 connection, and so the memory that they can take.
const CONNECTION_WINDOW: u32 = 4 << 20;

/// Applies the HTTP/1.1 settings. A macro, because the builder for both versions and the one for HTTP/1.1 share no
/// type.
macro_rules! set_http1 {
    ($builder:expr, $timer:expr, $settings:expr, $title_case:expr) => {
        $builder
            .timer($timer)
            // hyper's clock runs while a connection is idle, too; `Stream` has the shorter one for heads.
            .header_read_timeout($settings.keep_alive_timeout)
            .title_case_headers($title_case)
            .max_headers(HEADERS_MAX)
            .max_buf_size(BUFFER_BYTES)
    };
}

/// The protocols that a listener accepts; see [`BoundListener`](super::BoundListener).
#[derive(Clone, Debug)]
pub(super) struct ListenerPolicy {
    pub(super) plain: bool,
    pub(super) tls: bool,
    pub(super) admin: bool,
    pub(super) debug: bool,
    pub(super) objects: Option<Arc<dyn ObjectApi>>,
}

/// An accepted socket.
pub(super) enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
    Member(Box<dyn Duplex>),
}

/// What hyper makes connections from.
struct Builders {
    /// For a connection that may be HTTP/2.
    any: auto::Builder<SpawnExecutor>,
    http1: http1::Builder,
}

impl Builders {
    fn new(handler: &Handler, title_case: bool) -> Self {
        let settings = &handler.settings;
        let timer = ClockTimer::new(handler.runtime.clock.clone());
        let mut builder = auto::Builder::new(SpawnExecutor(handler.runtime.clone()));
        set_http1!(builder.http1(), timer.clone(), settings, title_case);
        let mut http1 = http1::Builder::new();
        set_http1!(http1, timer.clone(), settings, title_case);
        builder
            .http2()
            .timer(timer)
            .max_concurrent_streams(STREAMS_MAX)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_send_buf_size(BUFFER_BYTES)
            .max_header_list_size(u32::try_from(BUFFER_BYTES).unwrap_or(u32::MAX))
            .keep_alive_interval(settings.keep_alive_timeout / 4)
            .keep_alive_timeout(settings.header_timeout);
        Self { any: builder, http1 }
    }
}

/// Shared by all connections.
pub(super) struct Server {
    pub(super) handler: Arc<Handler>,
    pub(super) connections: Connections,
    builders: Builders,
    /// Clients of object storage take the names of an object's metadata from headers, so these stay in lower case.
    builders_for_objects: Builders,
    pub(super) limits: StreamLimits,
    placeholder: Placeholder,
    pub(super) draining: Shutdown,
    forced: Shutdown,
}

impl Server {
    /// `draining` asks connections to finish their requests, `forced` cuts them.
    pub(super) fn new(handler: Arc<Handler>, draining: Shutdown, forced: Shutdown) -> Self {
        let settings = &handler.settings;
        let limits = StreamLimits {
            keep_alive_timeout: settings.keep_alive_timeout,
            header_timeout: settings.header_timeout,
            idle_timeout: settings.idle_timeout,
        };
        let connections = Connections::new(&handler.runtime, super::connections_max(&handler));
        Self {
            connections,
            builders: Builders::new(&handler, settings.title_case_headers),
            builders_for_objects: Builders::new(&handler, false),
            limits,
            placeholder: Placeholder::default(),
            draining,
            forced,
            handler,
        }
    }

    /// Serves a connection until it ends. Everything after its first byte is boxed, because most connections are idle.
    pub(super) async fn connection(&self, socket: Socket, peer: Peer, policy: &ListenerPolicy) {
        let metrics = &self.handler.metrics;
        metrics.accepted.inc();
        metrics.connections.inc();
        let ended = match socket {
            Socket::Tcp(stream) => {
                let place = self.connections.register(peer);
                place.unless_displaced(pin!(self.tcp(stream, peer, policy, &place))).await
            }
            Socket::Unix(stream) if policy.admin => {
                let connection = Connection::new(peer, Scheme::Http, true);
                Box::pin(self.http(stream, Arc::default(), connection, false)).await
            }
            Socket::Unix(stream) => {
                let (place, connection) =
                    (self.connections.register(peer), Connection::new(peer, Scheme::Http, false));
                let serving =
                    Box::pin(self.http(stream, place.track(Activity::default()), connection, false));
                place.unless_displaced(serving).await
            }
            Socket::Member(stream) => {
                let mut connection = Connection::new(peer, Scheme::Https, policy.admin);
                connection.objects.clone_from(&policy.objects);
                Box::pin(self.http(stream, Arc::default(), connection, true)).await
            }
        };
        metrics.connections.dec();
        if let Err(error) = ended {
            tracing::debug!(%error, %peer, "a connection ended early");
        }
    }

    async fn tcp(
        &self,
        stream: TcpStream,
        peer: Peer,
        policy: &ListenerPolicy,
        place: &Registration<'_>,
    ) -> io::Result<()> {
        let Some(first) = self.first_bytes(&stream).await? else { return Ok(()) };
        if first[0] != TLS_HANDSHAKE {
            let sendfile = SendfileSlot::new(self.placeholder.clone());
            let activity = place.track(Activity::with_sendfile(sendfile.clone()));
            let stream = SendfileStream::new(stream, sendfile);
            let mut connection = Connection::new(peer, Scheme::Http, policy.admin);
            connection.refuse_plain = !policy.plain;
            connection.debug = policy.debug;
            connection.objects.clone_from(&policy.objects);
            return Box::pin(self.http(stream, activity, connection, !may_be_http2(first))).await;
        }
        Box::pin(self.tls(stream, peer, policy, place)).await
    }

    async fn tls(
        &self,
        stream: TcpStream,
        peer: Peer,
        policy: &ListenerPolicy,
        place: &Registration<'_>,
    ) -> io::Result<()> {
        let Some(tls) = self.handler.tls.as_ref().filter(|_| policy.tls) else {
            return self.refuse_tls(stream).await;
        };
        let handshake = TlsAcceptor::from(tls.server_config_at(stream.local_addr()?.ip())).accept(stream);
        let limit = timeout(&*self.handler.runtime.clock, self.limits.header_timeout, handshake);
        match self.unless_forced(limit).await? {
            // The handshake was the whole answer to a challenge.
            Ok(Ok(mut stream)) if stream.get_ref().1.alpn_protocol() == Some(dockless_tls::ACME_PROTOCOL) => {
                self.unless_forced(stream.shutdown()).await?
            }
            Ok(Ok(stream)) => {
                let only_http1 = stream.get_ref().1.alpn_protocol() == Some(b"http/1.1");
                let mut connection = Connection::new(peer, Scheme::Https, policy.admin);
                connection.objects.clone_from(&policy.objects);
                Box::pin(self.http(stream, place.track(Activity::default()), connection, only_http1)).await
            }
            Ok(Err(error)) => {
                self.handler.metrics.handshakes_failed.inc();
                Err(error)
            }
            Err(_) => {
                self.handler.metrics.handshakes_failed.inc();
                Err(io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake took too long"))
            }
        }
    }

    /// Peeks at the first two bytes; the second is 0 if it has not arrived. `None` if the client sends nothing.
    async fn first_bytes(&self, stream: &TcpStream) -> io::Result<Option<[u8; 2]>> {
        let mut first = [0; 2];
        let peek =
            timeout(&*self.handler.runtime.clock, self.limits.keep_alive_timeout, stream.peek(&mut first));
        let peeked = tokio::select! {
            biased;
            peeked = peek => peeked,
            () = self.closing(None) => return Ok(None),
        };
        match peeked {
            Ok(Ok(0)) | Err(_) => Ok(None),
            Ok(Ok(_)) => Ok(Some(first)),
            Ok(Err(error)) => Err(error),
        }
    }

    /// Answers a TLS client in plain HTTP. Clients that try TLS first fall back to HTTP only after such a response.
    async fn refuse_tls(&self, stream: TcpStream) -> io::Result<()> {
        let activity = Arc::new(Activity::default());
        activity.ask_linger();
        let mut stream = Stream::new(stream, activity, self.handler.runtime.clock.clone(), self.limits);
        let response =
            bare_error::response("400 Bad Request", "this address speaks plain HTTP only: use http://");
        let refuse = async {
            stream.write_all(&response).await?;
            stream.shutdown().await
        };
        self.unless_forced(refuse).await?
    }

    pub(super) async fn http<S>(
        &self,
        io: S,
        activity: Arc<Activity>,
        mut connection: Connection,
        only_http1: bool,
    ) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let stream = Stream::new(io, activity.clone(), self.handler.runtime.clock.clone(), self.limits);
        connection.activity = Some(activity.clone());
        let builders = if connection.objects.is_some() { &self.builders_for_objects } else { &self.builders };
        let connection = Arc::new(connection);
        let handler = self.handler.clone();
        let service = service_fn(move |request| {
            let (handler, connection) = (handler.clone(), connection.clone());
            async move { Ok::<_, Infallible>(handler.handle(request, &connection).await) }
        });
        if only_http1 {
            return self.http1(&builders.http1, stream, &activity, service).await;
        }
        // Boxed, so that other connections do not reserve the space.
        let mut serving = Box::pin(builders.any.serve_connection(TokioIo::new(stream), service));
        let ended = tokio::select! {
            ended = serving.as_mut() => ended,
            () = self.closing(Some(&activity)) => {
                serving.as_mut().graceful_shutdown();
                self.unless_forced(serving).await?
            }
        };
        ended.map_err(io::Error::other)
    }

    /// Ready when a connection is to finish its requests and close.
    pub(super) async fn closing(&self, activity: Option<&Activity>) {
        self.draining.requested().await;
        if activity.is_none_or(|activity| activity.heads() == 0) {
            self.handler.runtime.clock.sleep(FIRST_REQUEST_WITHIN).await;
        }
    }

    /// Runs `work` until it is done or connections are cut.
    pub(super) async fn unless_forced<T>(&self, work: impl Future<Output = T>) -> io::Result<T> {
        tokio::select! {
            done = work => Ok(done),
            () = self.forced.requested() => Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the node is stopping")),
        }
    }
}

/// Whether a connection that begins with these bytes may be HTTP/2. No common HTTP method begins with `PR`.
fn may_be_http2(first: [u8; 2]) -> bool {
    first[0] == b'P' && matches!(first[1], b'R' | 0)
}
