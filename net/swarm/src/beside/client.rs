//! HTTP requests to the registry beside a node. Each uses a new connection.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dockless_http::ResumedBody;
use dockless_registry::SourceError;
use dockless_runtime::{Runtime, timeout};
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Empty;
use hyper::body::Incoming;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::address::BesideAddress;

/// The time limit for connecting and for the headers of the response. Registries need seconds to list a large storage.
const ANSWER_MAX: Duration = Duration::from_secs(20);

/// The maximum pause in the body of a response.
const STALL_MAX: Duration = Duration::from_secs(30);

/// Identifies these requests. Nodes reject them, because two nodes that are beside each other would ask each other
/// endlessly.
const VIA: &str = "1.1 dockless-beside";

/// Sends requests to one address only. Redirects are errors.
#[derive(Clone)]
pub(super) struct BesideClient {
    runtime: Runtime,
    address: BesideAddress,
    tls: Option<Arc<ClientConfig>>,
}

/// The body of a response.
pub(super) struct Body {
    client: BesideClient,
    incoming: ResumedBody<Incoming>,
}

impl BesideClient {
    pub(super) fn new(runtime: Runtime, address: BesideAddress, tls: Option<Arc<ClientConfig>>) -> Self {
        Self { runtime, address, tls }
    }

    /// Sends a request; `None` if the registry does not have the content.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        headers: &[(HeaderName, &str)],
    ) -> Result<Option<(Response<()>, Body)>, SourceError> {
        self.send_from(method, path, headers, 0).await
    }

    /// As [`BesideClient::send`], for the content from `offset` on.
    pub(super) async fn send_from(
        &self,
        method: Method,
        path: &str,
        headers: &[(HeaderName, &str)],
        offset: u64,
    ) -> Result<Option<(Response<()>, Body)>, SourceError> {
        let mut request = Request::new(Empty::<Bytes>::new());
        *request.method_mut() = method;
        let invalid = || SourceError::Refused(format!("{path} is not a valid path"));
        *request.uri_mut() = path.parse().map_err(|_| invalid())?;
        let own = request.headers_mut();
        own.extend(dockless_http::range_from(offset));
        own.insert(header::VIA, HeaderValue::from_static(VIA));
        let host = HeaderValue::from_str(&self.address.socket.to_string()).map_err(|_| invalid())?;
        own.insert(header::HOST, host);
        for (name, value) in headers {
            own.insert(name, HeaderValue::from_str(value).map_err(|_| invalid())?);
        }
        let answer = timeout(&*self.runtime.clock, ANSWER_MAX, self.exchange(request)).await;
        let answer = answer.map_err(|_| self.failed(format!("does not answer within {ANSWER_MAX:?}")))?;
        let (head, incoming) = answer.map_err(|why| self.failed(why))?.into_parts();
        match head.status {
            StatusCode::NOT_FOUND => Ok(None),
            status if status.is_success() => {
                let incoming =
                    ResumedBody::new(Response::from_parts(head.clone(), incoming), offset, u64::MAX);
                let body =
                    Body { client: self.clone(), incoming: incoming.map_err(|error| self.failed(error))? };
                Ok(Some((Response::from_parts(head, ()), body)))
            }
            status => Err(self.failed(refusal(status))),
        }
    }

    async fn exchange(&self, request: Request<Empty<Bytes>>) -> Result<Response<Incoming>, String> {
        let stream = TcpStream::connect(self.address.socket).await;
        let stream = stream.map_err(|error| format!("cannot be reached: {error}"))?;
        // An error only means that small requests are sent slightly later.
        let _ = stream.set_nodelay(true);
        match &self.tls {
            None => self.exchange_over(stream, request).await,
            Some(config) => {
                let name = ServerName::from(self.address.socket.ip());
                let stream = TlsConnector::from(config.clone()).connect(name, stream).await;
                let stream =
                    stream.map_err(|error| format!("is not trusted by `swarm.beside_ca`: {error}"))?;
                self.exchange_over(stream, request).await
            }
        }
    }

    async fn exchange_over(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        request: Request<Empty<Bytes>>,
    ) -> Result<Response<Incoming>, String> {
        let broken = |error: hyper::Error| format!("does not answer like a registry: {error}");
        let mut sender = dockless_http::handshake(&self.runtime, stream).await.map_err(broken)?;
        sender.send_request(request).await.map_err(broken)
    }

    /// The error for a failure of the whole registry.
    pub(super) fn failed(&self, why: impl std::fmt::Display) -> SourceError {
        SourceError::Unavailable(format!("the registry at {} {why}", self.address))
    }
}

/// Explains a status that the operator must fix.
fn refusal(status: StatusCode) -> String {
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            "wants a login: `swarm.beside` only supports public registries".to_owned()
        }
        StatusCode::LOOP_DETECTED => {
            "is a node of Dockless: `dockless swarm join` it instead of naming it in `swarm.beside`"
                .to_owned()
        }
        status if status.is_redirection() => {
            "redirects clients, which is not supported: disable redirects in its configuration".to_owned()
        }
        status => format!("answers {status}"),
    }
}

impl Body {
    /// The next bytes; `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        self.incoming
            .next(&*self.client.runtime.clock, STALL_MAX)
            .await
            .map_err(|error| self.client.failed(error))
    }

    /// The complete body, if it has at most `bytes_max` bytes.
    pub(super) async fn collect(mut self, bytes_max: usize) -> Result<Bytes, SourceError> {
        let mut all = BytesMut::new();
        while let Some(bytes) = self.next().await? {
            if all.len() + bytes.len() > bytes_max {
                return Err(self.client.failed(format!("returned more than {bytes_max} bytes")));
            }
            all.extend_from_slice(&bytes);
        }
        Ok(all.freeze())
    }
}
