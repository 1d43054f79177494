//! The set-up of all outgoing HTTP clients: trusted certificates, proxies and resumed downloads.

mod download;
mod proxy;
mod send;
mod tls;
mod tunnel;

use dockless_runtime::Runtime;
use http::header::{ACCEPT_ENCODING, HeaderMap, HeaderValue};
use hyper::body::Body;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use reqwest::redirect::Policy;
use reqwest::{ClientBuilder, Proxy};
pub use rustls::ClientConfig as TlsConfig;
use rustls::client::VerifierBuilderError;
use rustls::pki_types::pem;
use tokio::io::{AsyncRead, AsyncWrite};

pub use self::download::{DownloadError, ResumedBody, range_from};
use self::proxy::Proxies;
pub use self::send::{Client, SendError};
pub use self::tls::{Identity, also_trusting, trusting, trusting_any};
pub use self::tunnel::connect;

/// The settings in which clients differ.
#[derive(Clone, Copy, Default)]
pub struct ClientOptions<'a> {
    /// Certificates in PEM format that are trusted in addition to the public authorities.
    pub ca: Option<&'a [u8]>,
    /// The client certificate.
    pub identity: Option<&'a Identity>,
    /// The proxy for all requests, instead of those of the environment.
    pub proxy: Option<&'a str>,
}

/// Why a client cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// A file has no certificate.
    #[error("it contains no certificate in PEM format")]
    NoCertificate,
    /// A file with certificates is not PEM.
    #[error(transparent)]
    Certificate(pem::Error),
    /// The private key is missing or not PEM.
    #[error("invalid private key: {0}")]
    Key(#[source] pem::Error),
    /// The trusted certificates cannot be used.
    #[error(transparent)]
    Verifier(#[from] VerifierBuilderError),
    /// rustls rejects the configuration, such as a key that does not match its certificate.
    #[error(transparent)]
    Tls(#[from] rustls::Error),
    /// This setting or variable is invalid. Its value is not shown, because it may contain a password.
    #[error("`{0}` is not the address of an HTTP proxy, such as http://proxy.lan:3128")]
    Proxy(&'static str),
}

/// Prepares a client that honours `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`. It follows no redirects, because
/// credentials are meant for one address. The caller adds time limits.
///
/// # Errors
/// If a certificate or [`ClientOptions::proxy`] is invalid.
pub fn client(options: ClientOptions<'_>) -> Result<ClientBuilder, SetupError> {
    let builder = builder(also_trusting(options.ca, options.identity)?);
    let Some(address) = options.proxy else { return Ok(Proxies::from_environment().apply(builder)) };
    Ok(builder.proxy(Proxy::all(proxy::parse("proxy", address)?).map_err(|_| SetupError::Proxy("proxy"))?))
}

/// Why a request of a [`client`] without [`ClientOptions::proxy`] failed. Names the proxy if the connection used one.
#[must_use]
pub fn failure_cause(error: &reqwest::Error) -> String {
    let proxies = Proxies::from_environment();
    match error.url().map(|url| proxies.select(url)) {
        Some(Ok(Some(proxy))) if error.is_connect() => proxy::blame(proxy, root_cause(error)),
        _ => root_cause(error).to_string(),
    }
}

/// Like [`client`], for a server on the local network: it uses no proxy, and with `ca` trusts only those certificates.
///
/// # Errors
/// If `ca` contains no certificate.
pub fn direct_client(ca: Option<&[u8]>) -> Result<ClientBuilder, SetupError> {
    let tls = match ca {
        Some(ca) => trusting(ca)?.as_ref().clone(),
        None => also_trusting(None, None)?,
    };
    Ok(builder(tls).no_proxy())
}

/// Like [`direct_client`], with a TLS configuration that identifies the server in its own way.
pub fn client_with(tls: TlsConfig) -> ClientBuilder {
    builder(tls).no_proxy()
}

fn builder(tls: TlsConfig) -> ClientBuilder {
    reqwest::Client::builder()
        .user_agent(concat!("dockless/", env!("CARGO_PKG_VERSION")))
        // Without the header, a server may choose any encoding (RFC 9110, section 12.5.3).
        .default_headers(HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static("identity"))]))
        .redirect(Policy::none())
        .tls_backend_preconfigured(tls)
}

/// Starts HTTP/1.1 on a connection that the caller opened. It closes when the sender and the last response are dropped.
///
/// # Errors
/// If the connection fails.
pub async fn handshake<B>(
    runtime: &Runtime,
    connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> hyper::Result<SendRequest<B>>
where
    B: Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static,
{
    let (sender, connection) = http1::handshake(TokioIo::new(connection)).await?;
    runtime.spawn("HTTP connection", async move {
        // An error of the connection also ends the request, which reports it.
        let _ = connection.await;
    });
    Ok(sender)
}

/// The innermost cause of an error. It is the most specific one, and lacks the URL, which may contain a signature.
pub fn root_cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> &'a (dyn std::error::Error + 'static) {
    error.source().map_or(error, root_cause)
}
