//! Certificates of a swarm: each member derives the same certificate authority from the shared secret. That authority
//! then signs the member's own certificate.

use std::sync::Arc;

use dockless_meta::NodeId;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ED25519, SerialNumber,
};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::identity::NodeKey;
use crate::secret::Secret;

/// The suffix of the name in all certificates. Nodes are identified only by their keys. The name identifies the swarm's
/// secret, so that one port can serve both an old and a new secret.
const DOMAIN: &str = "dockless.internal";

/// The names of the protocols on the port (ALPN).
pub(crate) const DISCOVERY_PROTOCOL: &[u8] = b"dockless-discovery/1";
pub(crate) const HTTP_PROTOCOL: &[u8] = b"http/1.1";
/// For asking a member whether a secret was replaced. The response has a [`SecretNote`](crate::SecretNote).
pub(crate) const NOTE_PROTOCOL: &[u8] = b"dockless-successor/2";

/// The bytes that precede an Ed25519 key in a PKCS #8 document (RFC 8410, section 7).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// An error while creating a certificate, which only a broken cryptography library can cause.
#[derive(Debug, thiserror::Error)]
#[error("cannot create a certificate for the swarm: {0}")]
pub(crate) struct CertificateError(String);

/// The TLS configurations of a member.
#[derive(Clone)]
pub(crate) struct Certificates {
    pub(crate) server: Arc<ServerConfig>,
    /// For libp2p.
    pub(crate) discovery: Arc<ClientConfig>,
    pub(crate) http: Arc<ClientConfig>,
    /// For asking whether the secret was replaced.
    pub(crate) successor: Arc<ClientConfig>,
    /// For answering clients with a replaced secret: only the new token is sent.
    pub(crate) former_server: Arc<ServerConfig>,
    /// The name of all members of this swarm.
    pub(crate) name: ServerName<'static>,
}

impl Certificates {
    /// The configurations of the node with `key` in the swarm with `secret`.
    pub(crate) fn new(secret: &Secret, key: &NodeKey) -> Result<Self, CertificateError> {
        let failed = |error: rcgen::Error| CertificateError(error.to_string());
        let authority_key =
            KeyPair::from_pkcs8_der_and_sign_algo(&pkcs8(&secret.derive("ca")), &PKCS_ED25519)
                .map_err(failed)?;
        let mut authority = CertificateParams::new(Vec::new()).map_err(failed)?;
        authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        // A fixed serial number gives every node the same authority certificate.
        authority.serial_number = Some(SerialNumber::from_slice(&[1]));
        authority.distinguished_name.push(DnType::CommonName, "dockless swarm");
        let root = authority.self_signed(&authority_key).map_err(failed)?.der().clone();
        let issuer = Issuer::new(authority, authority_key);

        let private = pkcs8(key.seed());
        let own_key = KeyPair::from_pkcs8_der_and_sign_algo(&private, &PKCS_ED25519).map_err(failed)?;
        let name = name_of(secret);
        let mut params = CertificateParams::new(vec![name.clone()]).map_err(failed)?;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = params.signed_by(&own_key, &issuer).map_err(failed)?.der().clone();
        Self::configure(root, &certificate, &private, name)
            .map_err(|error| CertificateError(error.to_string()))
    }

    fn configure(
        root: CertificateDer<'static>,
        certificate: &CertificateDer<'static>,
        key: &PrivatePkcs8KeyDer<'static>,
        name: String,
    ) -> Result<Self, Box<dyn std::error::Error>> {
        let mut roots = RootCertStore::empty();
        roots.add(root)?;
        let roots = Arc::new(roots);
        let chain = || vec![certificate.clone()];
        let key = || PrivateKeyDer::Pkcs8(key.clone_key());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider()).build()?;
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain(), key())?;
        let mut former_server = server.clone();
        former_server.alpn_protocols = vec![NOTE_PROTOCOL.to_vec()];
        server.alpn_protocols =
            vec![DISCOVERY_PROTOCOL.to_vec(), HTTP_PROTOCOL.to_vec(), NOTE_PROTOCOL.to_vec()];
        let client = |protocol: &[u8]| -> Result<_, rustls::Error> {
            let mut client = ClientConfig::builder_with_provider(provider())
                .with_protocol_versions(&[&rustls::version::TLS13])?
                .with_root_certificates(roots.clone())
                .with_client_auth_cert(chain(), key())?;
            client.alpn_protocols = vec![protocol.to_vec()];
            Ok(Arc::new(client))
        };
        let discovery = client(DISCOVERY_PROTOCOL)?;
        let http = client(HTTP_PROTOCOL)?;
        Ok(Self {
            server: Arc::new(server),
            former_server: Arc::new(former_server),
            discovery,
            http,
            successor: client(NOTE_PROTOCOL)?,
            name: ServerName::try_from(name)?,
        })
    }
}

/// The node at the other end. It is identified by its public key, which the handshake has verified. A name in the
/// certificate would prove nothing, because every member can sign any name.
pub(crate) fn node_behind(certificates: Option<&[CertificateDer<'_>]>) -> Option<NodeId> {
    let (_, certificate) = X509Certificate::from_der(certificates?.first()?).ok()?;
    certificate.public_key().subject_public_key.data.as_ref().try_into().ok().map(NodeId)
}

/// The name in the certificates of all nodes with this secret.
pub(crate) fn name_of(secret: &Secret) -> String {
    format!("{}.{DOMAIN}", hex::encode(&secret.derive("name")[..8]))
}

pub(crate) fn has_name(certificate: &CertificateDer<'_>, name: &str) -> bool {
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else { return false };
    let names = certificate.subject_alternative_name().ok().flatten();
    names.is_some_and(|names| {
        names.value.general_names.contains(&x509_parser::extensions::GeneralName::DNSName(name))
    })
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

fn pkcs8(seed: &[u8; 32]) -> PrivatePkcs8KeyDer<'static> {
    [PKCS8_PREFIX, seed].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocol_names_are_those_of_the_previous_release() {
        let names = [DISCOVERY_PROTOCOL, HTTP_PROTOCOL, NOTE_PROTOCOL].join(&b' ');
        assert_eq!(names, b"dockless-discovery/1 http/1.1 dockless-successor/2");
    }
}
