//! A server with its own port, and clients that send raw bytes.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use dockless_common::connection::{Connection, Peer, Scheme};
use dockless_meta::MemoryLedger;
use dockless_oci::Digest;
use dockless_registry::access::Access;
use dockless_registry::{Parts, Registry, Source};
use dockless_runtime::{MetricRegistry, Runtime, ShutdownTrigger, shutdown};
use dockless_store::{BlobStore, MemoryStore};
use dockless_tls::Certificates;
use http::Request;
use http_body_util::Full;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use crate::{
    BoundListener, Handler, HandlerParts, ListenerSocket, NodeFacts, Served, Settings, Telemetry, serve,
};

pub(super) struct RunningServer {
    pub(super) address: SocketAddr,
    pub(super) handler: Arc<Handler>,
    stop: ShutdownTrigger,
    ended: oneshot::Receiver<Served>,
}

/// The protocols of a listener.
#[derive(Clone, Copy)]
pub(super) struct Protocols {
    pub(super) plain: bool,
    pub(super) tls: bool,
}

impl RunningServer {
    /// A server with plain HTTP.
    pub(super) async fn plain(settings: Settings) -> Self {
        Self::start(settings, None, Protocols { plain: true, tls: false }).await
    }

    pub(super) async fn start(settings: Settings, tls: Option<Arc<Certificates>>, speaks: Protocols) -> Self {
        let blobs = MemoryStore::new(Runtime::real(), dockless_store::Settings::default());
        Self::over(blobs, settings, tls, speaks).await
    }

    /// A server that stores blobs in `blobs`.
    pub(super) async fn over(
        blobs: Arc<dyn BlobStore>,
        settings: Settings,
        tls: Option<Arc<Certificates>>,
        speaks: Protocols,
    ) -> Self {
        let runtime = Runtime::real();
        let handler = handler(runtime.clone(), blobs, Vec::new(), settings, tls);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let listener = BoundListener {
            socket: ListenerSocket::Tcp(listener),
            plain: speaks.plain,
            tls: speaks.tls,
            admin: false,
            debug: false,
            objects: None,
        };
        let (stop, stopping) = shutdown();
        let (end, ended) = oneshot::channel();
        let serving = serve(handler.clone(), vec![listener], stopping);
        runtime.spawn("serve", async move {
            let _ = end.send(serving.await);
        });
        Self { address, handler, stop, ended }
    }

    pub(super) async fn connect(&self) -> Client<TcpStream> {
        Client(TcpStream::connect(self.address).await.unwrap())
    }

    /// Sends one request on a new connection, which is then closed.
    pub(super) async fn ask(&self, head: &str) -> String {
        let mut client = self.connect().await;
        client.send(&format!("{head}\r\nHost: x\r\nConnection: close\r\n\r\n")).await;
        client.rest().await
    }

    /// Adds a blob to the repository `a` without the network.
    pub(super) async fn push(&self, bytes: Vec<u8>) -> Digest {
        push(&self.handler, bytes).await
    }

    /// Asks the server to stop.
    pub(super) fn stop(&self) {
        self.stop.trigger();
    }

    /// The result of serving.
    pub(super) async fn ended(self) -> Served {
        self.ended.await.unwrap()
    }
}

/// Adds a blob to the repository `a` without the network.
pub(super) async fn push(handler: &Handler, bytes: Vec<u8>) -> Digest {
    let digest = Digest::sha256(&bytes);
    let request = Request::post(format!("/v2/a/blobs/uploads/?digest={digest}")).header("host", "x");
    let request = request.header("content-length", bytes.len()).body(Full::new(Bytes::from(bytes))).unwrap();
    let within = Connection::new(Peer::Unix, Scheme::Http, false);
    assert_eq!(handler.handle(request, &within).await.status(), 201);
    digest
}

/// A handler with an empty ledger.
pub(super) fn handler(
    runtime: Runtime,
    blobs: Arc<dyn BlobStore>,
    sources: Vec<Arc<dyn Source>>,
    settings: Settings,
    tls: Option<Arc<Certificates>>,
) -> Arc<Handler> {
    let metrics = Arc::new(MetricRegistry::new());
    let registry = Registry::new(Parts {
        ledger: MemoryLedger::new(),
        blobs,
        runtime: runtime.clone(),
        settings: dockless_registry::Settings::default(),
        sources,
        names: None,
        metrics: &metrics,
    });
    let access = Arc::new(Access::anonymous());
    let facts = NodeFacts::default();
    let parts = HandlerParts {
        registry,
        access,
        runtime,
        settings,
        metrics,
        tls,
        facts,
        swarm: None,
        keys: None,
        telemetry: Telemetry::default(),
    };
    Handler::new(parts).unwrap()
}

/// A client that writes and reads raw bytes.
pub(super) struct Client<S>(pub(super) S);

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    pub(super) async fn send(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.unwrap();
        // TLS may buffer bytes that the socket did not accept.
        self.0.flush().await.unwrap();
    }

    /// Reads until the connection is closed or reset.
    pub(super) async fn rest(&mut self) -> String {
        String::from_utf8_lossy(&self.rest_bytes().await.0).into_owned()
    }

    /// Reads all bytes. Also returns whether the connection was closed properly.
    pub(super) async fn rest_bytes(&mut self) -> (Vec<u8>, bool) {
        let mut bytes = Vec::new();
        let ended = self.0.read_to_end(&mut bytes).await;
        (bytes, ended.is_ok())
    }

    /// Reads one response with a `Content-Length`. Returns its head and body.
    pub(super) async fn answer(&mut self) -> (String, Vec<u8>) {
        let head = self.head().await;
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "))
            .map_or(0, |n| n.parse().unwrap());
        let mut body = vec![0; length];
        self.0.read_exact(&mut body).await.unwrap();
        (head, body)
    }

    /// Reads the head of a response.
    pub(super) async fn head(&mut self) -> String {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(self.0.read_u8().await.unwrap());
        }
        String::from_utf8(head).unwrap()
    }
}
