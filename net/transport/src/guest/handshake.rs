//! The TLS handshake between a guest and a member, on the port that members use among themselves.
//!
//! The guest shows a certificate of the guests' authority. Every guest could make such a certificate for a server too,
//! so the member must prove the key of the issuer instead.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use dockless_meta::NodeId;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ClientHello;
use rustls::{ClientConfig, DigitallySignedStruct, Error, ServerConfig, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::StartHandshake;

use super::{GuestToken, Issuer};
use crate::certificate::{CertificateError, Certificates, node_behind};
use crate::discovery::StartError;
use crate::identity::NodeKey;
use crate::secret::Secret;
use crate::transport::PeerStream;

/// HTTP/1.1 from a guest (ALPN).
const PROTOCOL: &[u8] = b"dockless-guest/1";

/// A connection on which a guest sends the HTTP requests of its clients.
pub struct GuestStream {
    /// The guest, as proved by the handshake.
    pub node: NodeId,
    /// Its address.
    pub address: Option<IpAddr>,
    /// The issuer of its token. The connection must not be used after that was replaced.
    pub issuer: NodeId,
    /// The connection.
    pub stream: PeerStream,
}

/// The member's side of the handshake.
#[derive(Clone)]
pub(crate) struct GuestAcceptor {
    server: Arc<ServerConfig>,
    issuer: NodeId,
}

impl GuestAcceptor {
    pub(crate) fn new(members: &Secret) -> Result<Self, CertificateError> {
        let issuer = Issuer::new(members);
        let mut server = (*Certificates::new(&issuer.guests, &issuer.key)?.server).clone();
        server.alpn_protocols = vec![PROTOCOL.to_vec()];
        Ok(Self { server: Arc::new(server), issuer: issuer.id() })
    }

    /// Whether the other end connects as a guest.
    pub(crate) fn is_meant(hello: &ClientHello<'_>) -> bool {
        hello.alpn().is_some_and(|mut names| names.any(|name| name == PROTOCOL))
    }

    pub(crate) async fn accept<S>(
        &self,
        start: StartHandshake<S>,
        address: Option<IpAddr>,
    ) -> io::Result<GuestStream>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let stream = start.into_stream(self.server.clone()).await?;
        let node =
            node_behind(stream.get_ref().1.peer_certificates()).ok_or(io::ErrorKind::PermissionDenied)?;
        Ok(GuestStream { node, address, issuer: self.issuer, stream: Box::new(stream) })
    }
}

impl GuestToken {
    /// The TLS configuration with which the guest with `key` connects to members, at any name or address.
    ///
    /// # Errors
    /// If the cryptography library fails.
    pub fn tls(&self, key: &NodeKey) -> Result<ClientConfig, StartError> {
        let certificates =
            Certificates::new(&self.secret, key).map_err(|error| StartError::Other(error.to_string()))?;
        let mut client = (*certificates.http).clone();
        client.alpn_protocols = vec![PROTOCOL.to_vec()];
        let algorithms = client.crypto_provider().signature_verification_algorithms;
        client
            .dangerous()
            .set_certificate_verifier(Arc::new(IssuerVerifier { issuer: self.issuer, algorithms }));
        Ok(client)
    }
}

/// Accepts only a server that has the private key of the issuer.
#[derive(Debug)]
struct IssuerVerifier {
    issuer: NodeId,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for IssuerVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if node_behind(Some(std::slice::from_ref(own))) == Some(self.issuer) {
            return Ok(ServerCertVerified::assertion());
        }
        Err(Error::General("the node is of another registry, or the guest token was replaced".to_owned()))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}
