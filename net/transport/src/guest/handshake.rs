//! The TLS handshake between a guest and a member, on the port that members use among themselves.
//!
//! A guest is a node that uses a swarm without being a member. It shows a certificate that is derived from the secret
//! that all guests share. Any guest could make such a certificate for a server too. So the member must instead prove
//! that it has the private key of the *issuer*, an identity that all members derive from their own secret.
//!
//! A guest names its issuer in the handshake. If that issuer belongs to a replaced secret, the member authenticates
//! with the old issuer's key, but its certificate has a special name. That name tells the guest that its token is no
//! longer valid.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dockless_meta::NodeId;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ClientHello;
use rustls::{ClientConfig, DigitallySignedStruct, Error, ServerConfig, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::StartHandshake;

use super::{GuestToken, Issuer};
use crate::certificate::{CertificateError, Certificates, has_name, name_of, node_behind};
use crate::error::StartError;
use crate::identity::NodeKey;
use crate::secret::Secret;
use crate::stream::PeerStream;

/// HTTP/1.1 from a guest (ALPN).
const PROTOCOL: &[u8] = b"dockless-guest/1";

/// The ALPN protocol name with which a guest names its issuer. A member reads this name, but never selects it.
fn protocol_of(issuer: &NodeId) -> Vec<u8> {
    format!("dockless-issuer/{:.16}", issuer.to_string()).into_bytes()
}

/// Derives a secret from the guests' secret. A certificate made from it tells these guests that their token was
/// replaced.
fn replaced_notice_secret(guests: &Secret) -> Secret {
    Secret(guests.derive("replaced"))
}

/// A connection on which a guest sends the HTTP requests of its clients.
pub struct GuestStream {
    /// The guest, as proved by the handshake.
    pub node: NodeId,
    pub address: Option<IpAddr>,
    /// The issuer of its token. The connection must not be used after the issuer was replaced.
    pub issuer: NodeId,
    /// The connection.
    pub stream: PeerStream,
}

/// The member's side of the handshake.
#[derive(Clone)]
pub(crate) struct GuestAcceptor {
    server: Arc<ServerConfig>,
    issuer: NodeId,
    /// The TLS configurations for guests of replaced secrets. Each is paired with the ALPN name of its issuer (see
    /// [`protocol_of`]).
    replaced: Vec<(Vec<u8>, Arc<ServerConfig>)>,
}

impl GuestAcceptor {
    pub(crate) fn new(members: &Secret) -> Result<Self, CertificateError> {
        let issuer = Issuer::new(members);
        let mut server = (*Certificates::new(&issuer.guests, &issuer.key)?.server).clone();
        server.alpn_protocols = vec![PROTOCOL.to_vec()];
        Ok(Self { server: Arc::new(server), issuer: issuer.id(), replaced: Vec::new() })
    }

    /// Like `new`, but the acceptor also tells guests of the member's former secrets that their tokens were replaced.
    pub(crate) fn of_member(settings: &crate::Settings) -> Result<Self, CertificateError> {
        let mut acceptor = Self::new(&settings.secret)?;
        for issuer in settings.former.iter().map(|former| Issuer::new(&former.secret)) {
            let mut server =
                (*Certificates::new(&replaced_notice_secret(&issuer.guests), &issuer.key)?.server).clone();
            server.alpn_protocols = vec![PROTOCOL.to_vec()];
            acceptor.replaced.push((protocol_of(&issuer.id()), Arc::new(server)));
        }
        Ok(acceptor)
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
        let offered_protocols: Vec<Vec<u8>> =
            start.client_hello().alpn().into_iter().flatten().map(<[u8]>::to_vec).collect();
        if let Some((_, server)) =
            self.replaced.iter().find(|(protocol, _)| offered_protocols.contains(protocol))
        {
            start.into_stream(server.clone()).await?;
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "the guest token was replaced"));
        }
        let stream = start.into_stream(self.server.clone()).await?;
        let node =
            node_behind(stream.get_ref().1.peer_certificates()).ok_or(io::ErrorKind::PermissionDenied)?;
        Ok(GuestStream { node, address, issuer: self.issuer, stream: Box::new(stream) })
    }
}

impl GuestToken {
    /// The TLS configuration for a guest's connections to members, at any name or address. `key` is the guest's key.
    /// `is_replaced` is set once a member has proved that the token was replaced.
    ///
    /// # Errors
    /// If the cryptography library fails.
    pub fn tls(&self, key: &NodeKey, is_replaced: Arc<AtomicBool>) -> Result<ClientConfig, StartError> {
        let certificates =
            Certificates::new(&self.secret, key).map_err(|error| StartError::Other(error.to_string()))?;
        let mut client = (*certificates.http).clone();
        client.alpn_protocols = vec![PROTOCOL.to_vec(), protocol_of(&self.issuer)];
        let replaced_notice_name = name_of(&replaced_notice_secret(&self.secret));
        let algorithms = client.crypto_provider().signature_verification_algorithms;
        client.dangerous().set_certificate_verifier(Arc::new(IssuerVerifier {
            issuer: self.issuer,
            algorithms,
            replaced_notice_name,
            is_replaced,
        }));
        Ok(client)
    }
}

/// Accepts only a server that has the private key of the issuer.
#[derive(Debug)]
struct IssuerVerifier {
    issuer: NodeId,
    algorithms: WebPkiSupportedAlgorithms,
    replaced_notice_name: String,
    is_replaced: Arc<AtomicBool>,
}

impl ServerCertVerifier for IssuerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if node_behind(Some(std::slice::from_ref(certificate))) == Some(self.issuer) {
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
        let valid = verify_tls13_signature(message, certificate, signature, &self.algorithms)?;
        if has_name(certificate, &self.replaced_notice_name) {
            self.is_replaced.store(true, Ordering::SeqCst);
            return Err(Error::General("the guest token was replaced".to_owned()));
        }
        Ok(valid)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}
