//! Certificates for connections to other servers.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::SetupError;

/// The client certificate of this node and its key, both PEM.
#[derive(Clone)]
pub struct Identity {
    /// The certificate with its chain.
    pub certificate: Vec<u8>,
    /// The private key.
    pub key: Vec<u8>,
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity").finish_non_exhaustive()
    }
}

/// Trusts certificates that are in a PEM file or signed by one in it. Many registries have a self-signed certificate.
///
/// # Errors
/// If the file contains no certificate.
pub fn trusting(pem: &[u8]) -> Result<Arc<ClientConfig>, SetupError> {
    config(Some(certificates(pem)?), Vec::new(), None).map(Arc::new)
}

/// Additionally trusts the authorities of this machine, or the built-in ones if it has none.
///
/// # Errors
/// If a file contains no certificate, or the identity has no key.
pub fn also_trusting(pem: Option<&[u8]>, identity: Option<&Identity>) -> Result<ClientConfig, SetupError> {
    let authorities = or_built_in(rustls_native_certs::load_native_certs().certs);
    config(Some(pem.map_or(Ok(Vec::new()), certificates)?), authorities, identity)
}

/// Accepts every certificate whose key the server holds. Only for showing a certificate to the user.
///
/// # Errors
/// If the cryptography provider supports no version of TLS.
pub fn trusting_any() -> Result<ClientConfig, SetupError> {
    config(None, or_built_in(Vec::new()), None)
}

/// Falls back to Mozilla's authorities, for minimal containers. They are never added to the list of a system, whose
/// administrator may have removed some.
fn or_built_in(system: Vec<CertificateDer<'static>>) -> Vec<CertificateDer<'static>> {
    if system.is_empty() { webpki_root_certs::TLS_SERVER_ROOT_CERTS.to_vec() } else { system }
}

fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, SetupError> {
    let given: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let given = given.map_err(SetupError::Certificate)?;
    let (added, _) = RootCertStore::empty().add_parsable_certificates(given.iter().cloned());
    if added == 0 { Err(SetupError::NoCertificate) } else { Ok(given) }
}

fn config(
    given: Option<Vec<CertificateDer<'static>>>,
    known: Vec<CertificateDer<'static>>,
    identity: Option<&Identity>,
) -> Result<ClientConfig, SetupError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(given.iter().flatten().chain(&known).cloned());
    let provider: Arc<CryptoProvider> = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let signed = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone());
    let signed = signed.build()?;
    let config = ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
    let config = config?.dangerous();
    let config = config.with_custom_certificate_verifier(Arc::new(Verifier { given, known, signed }));
    let Some(Identity { certificate, key }) = identity else { return Ok(config.with_no_client_auth()) };
    let key = PrivateKeyDer::from_pem_slice(key).map_err(SetupError::Key)?;
    let chain = CertificateDer::pem_slice_iter(certificate).collect::<Result<Vec<_>, _>>();
    let chain = chain.map_err(SetupError::Certificate)?;
    if chain.is_empty() {
        return Err(SetupError::NoCertificate);
    }
    let identity = CertifiedKey::new(chain, provider.key_provider.load_private_key(key)?);
    // The server judges the certificate. rustls cannot parse all that servers accept, such as version 1 of X.509.
    if let Err(mismatch @ Error::InconsistentKeys(rustls::InconsistentKeys::KeyMismatch)) =
        identity.keys_match()
    {
        return Err(mismatch.into());
    }
    Ok(config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))))
}

#[derive(Debug)]
struct Verifier {
    /// The certificates that are accepted without a signature; `None` for all.
    given: Option<Vec<CertificateDer<'static>>>,
    /// The authorities of the machine.
    known: Vec<CertificateDer<'static>>,
    signed: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.given.as_ref().is_none_or(|given| given.contains(own)) {
            return Ok(ServerCertVerified::assertion());
        }
        match self.signed.verify_server_cert(own, between, name, ocsp, now) {
            // `openssl req -x509` marks a certificate as an authority. webpki refuses that as the certificate of a
            // server, after it has checked the dates.
            Err(Error::InvalidCertificate(CertificateError::Other(_))) if self.known.contains(own) => {
                verify_server_name(&ParsedCertificate::try_from(own)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signed.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signed.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signed.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_authorities_are_used_only_if_the_system_has_none() {
        let built_in = or_built_in(Vec::new());
        let (usable, _) = RootCertStore::empty().add_parsable_certificates(built_in.clone());
        assert!(usable > 50, "{usable}");
        assert_eq!(or_built_in(built_in[..1].to_vec()), built_in[..1]);
    }
}
