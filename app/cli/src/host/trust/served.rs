//! Fetches the certificates of a node before they are trusted.

use std::sync::Arc;
use std::time::Duration;

use dockless_config::failure::{Exit, Failure};
use dockless_runtime::Runtime;
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::TlsConnector;

use crate::admin_client::host::{Host, USUAL_PORT_HINT};

/// The time limit for connecting, including the TLS handshake. Short, because a user waits for it.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// The certificate chain of `host`, beginning with its own certificate. Only the signatures of the handshake are
/// verified; the caller asks the user whether to trust the certificates.
pub(super) async fn certificates(
    runtime: &Runtime,
    host: &Host,
) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let config = dockless_http::trusting_any().map_err(|error| Failure::failed(error.to_string()))?;
    let unreachable = |message: String| Failure { exit: Exit::Unreachable, message, hint: None };
    let shake = async {
        let connection = dockless_http::connect(&format!("https://{host}")).await.map_err(|error| {
            let hint = if host.has_default_port() {
                USUAL_PORT_HINT
            } else {
                "start the node with `--listen` on an address that this machine reaches"
            };
            unreachable(format!("cannot connect to {host}: {error}")).hint(hint)
        })?;
        let stream = TlsConnector::from(Arc::new(config))
            .connect(server_name(host)?, connection)
            .await
            .map_err(|error| {
                unreachable(format!("{host} does not speak TLS: {error}"))
                    .hint("a node that listens only on loopback, or with `--plain-http`, needs no trust")
            })?;
        Ok(stream
            .get_ref()
            .1
            .peer_certificates()
            .unwrap_or_default()
            .iter()
            .map(|one| one.clone().into_owned())
            .collect())
    };
    dockless_runtime::timeout(&*runtime.clock, HANDSHAKE_MAX, shake)
        .await
        .map_err(|_| unreachable(format!("{host} did not answer within {} s", HANDSHAKE_MAX.as_secs())))?
}

/// Checks that a client which trusts `authority` would currently accept `chain` for `host`.
pub(super) fn would_be_accepted(
    runtime: &Runtime,
    host: &Host,
    chain: &[CertificateDer<'static>],
    authority: &CertificateDer<'static>,
) -> Result<(), Failure> {
    let Some((own, between)) = chain.split_first().filter(|(own, _)| *own != authority) else {
        // Clients accept a self-signed certificate if it equals a trusted one.
        return Ok(());
    };
    let mut roots = RootCertStore::empty();
    let invalid =
        |error: rustls::Error| Failure::failed(format!("the certificate of {host} is invalid: {error}"));
    roots.add(authority.clone()).map_err(invalid)?;
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()?)
        .build()
        .map_err(|error| Failure::failed(error.to_string()))?;
    let now = UnixTime::since_unix_epoch(Duration::from_millis(runtime.clock.unix_ms()));
    let verified = verifier.verify_server_cert(own, between, &server_name(host)?, &[], now);
    verified.map(|_| ()).map_err(|error| {
        Failure::failed(format!("clients would reject {host} even if they trusted its authority: {error}"))
            .hint(format!("if the name is wrong, start the node with `--tls-name {}`", host.name()))
    })
}

/// The name that the certificate must contain.
fn server_name(host: &Host) -> Result<ServerName<'static>, Failure> {
    ServerName::try_from(host.name().to_owned())
        .map_err(|_| Failure::usage(format!("`{}` is neither a host name nor an address", host.name())))
}

/// The cryptography provider installed by `main`.
fn provider() -> Result<Arc<CryptoProvider>, Failure> {
    CryptoProvider::get_default()
        .cloned()
        .ok_or_else(|| Failure::failed("cannot use TLS: no crypto provider is installed"))
}
