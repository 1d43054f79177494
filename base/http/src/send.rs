//! Sends the requests of a client: with reqwest, or over the network and on the time of a simulation.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::simulation::ambient;
use dockless_runtime::{Duplex, Runtime, timeout};
use http::{HeaderMap, Method, Uri, header};
use reqwest::{Body, ClientBuilder, IntoUrl, RequestBuilder, Response, ResponseBuilderExt as _, Url};
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use crate::proxy::{self, Proxies};
use crate::{TlsConfig, handshake, root_cause};

/// An HTTP client that also works in a simulation. It keeps the settings that reqwest does not give back.
#[derive(Clone)]
pub struct Client {
    library: reqwest::Client,
    headers: Arc<HeaderMap>,
    connect_max: Duration,
    tls: Option<Arc<TlsConfig>>,
    route: Route,
}

/// Which proxies the builder of a client has.
#[derive(Clone)]
enum Route {
    Direct,
    Environment(Arc<Proxies>),
    Fixed(Arc<Url>),
}

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// No connection was established, so nothing was sent.
    #[error(transparent)]
    Connect(Cause),
    /// The connection failed later.
    #[error(transparent)]
    Interrupted(Cause),
    /// The system or the library gave up waiting. The request may have been sent.
    #[error(transparent)]
    TimedOut(Cause),
}

type Cause = Box<dyn std::error::Error + Send + Sync>;

impl From<reqwest::Error> for SendError {
    fn from(error: reqwest::Error) -> Self {
        // The URL may contain a signature.
        let error = error.without_url();
        if error.is_connect() {
            Self::Connect(error.into())
        } else if error.is_timeout() {
            Self::TimedOut(error.into())
        } else {
            Self::Interrupted(error.into())
        }
    }
}

impl Client {
    /// `headers` are added to each request that lacks them.
    ///
    /// # Errors
    /// If reqwest rejects the settings of `builder`.
    pub fn new(builder: ClientBuilder, connect_max: Duration, headers: HeaderMap) -> reqwest::Result<Self> {
        let library = builder.connect_timeout(connect_max).default_headers(headers.clone()).build()?;
        Ok(Self { library, headers: Arc::new(headers), connect_max, tls: None, route: Route::Direct })
    }

    /// Names the TLS configuration that its builder has. Without it, a simulation has only plain HTTP.
    #[must_use]
    pub fn with_tls(self, tls: Option<&TlsConfig>) -> Self {
        Self { tls: tls.cloned().map(Arc::new), ..self }
    }

    /// Lets errors name the proxy, if the builder is from [`client`](crate::client) with this `proxy`.
    #[must_use]
    pub fn naming_proxy(self, proxy: Option<&str>) -> Self {
        let route = match proxy.and_then(|address| proxy::parse("proxy", address).ok()) {
            Some(fixed) => Route::Fixed(Arc::new(fixed)),
            None => Route::Environment(Arc::new(Proxies::from_environment())),
        };
        Self { route, ..self }
    }

    fn failure(&self, error: reqwest::Error) -> SendError {
        let proxy = match (&self.route, error.url()) {
            (Route::Fixed(proxy), _) => Some(&**proxy),
            (Route::Environment(proxies), Some(url)) => proxies.select(url).unwrap_or_default(),
            _ => None,
        };
        match proxy {
            Some(proxy) if error.is_connect() => {
                SendError::Connect(proxy::blame(proxy, root_cause(&error)).into())
            }
            _ => error.into(),
        }
    }

    /// Begins a request for [`Client::send`].
    pub fn request(&self, method: Method, url: impl IntoUrl) -> RequestBuilder {
        self.library.request(method, url)
    }

    /// Returns when the head of the response has arrived.
    ///
    /// # Errors
    /// If none does.
    pub async fn send(&self, request: RequestBuilder) -> Result<Response, SendError> {
        let Some(runtime) = ambient::current().map(|runtime| Runtime::clone(&runtime)) else {
            return request.send().await.map_err(|error| self.failure(error));
        };
        Box::pin(self.send_simulated(&runtime, request.build()?)).await
    }

    /// Opens a connection for each request, and uses no proxy.
    async fn send_simulated(
        &self,
        runtime: &Runtime,
        request: reqwest::Request,
    ) -> Result<Response, SendError> {
        let url = request.url().clone();
        let connection = timeout(&*runtime.clock, self.connect_max, self.connect(runtime, &url)).await;
        let connection = connection.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let connection = connection.map_err(|error| SendError::Connect(error.into()))?;
        let exchange = async {
            let mut request = http::Request::<Body>::try_from(request)?;
            let target = request.uri().path_and_query().cloned().map_or_else(Uri::default, Uri::from);
            *request.uri_mut() = target;
            request.headers_mut().insert(header::HOST, url.authority().parse()?);
            for (name, value) in &*self.headers {
                request.headers_mut().entry(name).or_insert_with(|| value.clone());
            }
            let (head, body) =
                handshake(runtime, connection).await?.send_request(request).await?.into_parts();
            let mut response =
                http::Response::builder().status(head.status).url(url).body(Body::wrap(body))?;
            *response.headers_mut() = head.headers;
            Ok(response.into())
        };
        exchange.await.map_err(SendError::Interrupted)
    }

    async fn connect(&self, runtime: &Runtime, url: &Url) -> io::Result<Box<dyn Duplex>> {
        let (host, port) =
            url.host_str().zip(url.port_or_known_default()).ok_or(io::ErrorKind::InvalidInput)?;
        let connection = runtime.network.connect(&format!("{host}:{port}")).await?;
        if url.scheme() == "http" {
            return Ok(connection);
        }
        let connector = TlsConnector::from(self.tls.clone().ok_or(io::ErrorKind::Unsupported)?);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        Ok(Box::new(connector.connect(name, connection).await?))
    }
}
