//! Certificate files given by the user, read again when they change.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dockless_runtime::Disk;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use x509_parser::certificate::X509Certificate;

use super::authority::{read_text, unusable};
use super::leaf::{authority_key, own_key};
use super::validity::Validity;
use super::{Current, TlsError, Trust, certificate_pem, fingerprint};

/// The longest chain. A longer file is a bundle of CA certificates, given by mistake.
const CHAIN_MAX: usize = 16;

/// The paths of the files.
#[derive(Clone, Debug)]
pub(super) struct GivenFiles {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
}

/// The certificates of a file, in the order in which they are served.
struct Chain {
    /// The certificate of the key, followed by each issuer in the file.
    issued: Vec<CertificateDer<'static>>,
    /// Unrelated certificates in the file.
    others: Vec<CertificateDer<'static>>,
}

impl GivenFiles {
    /// Reads both files. Blocks. While someone replaces them, they may not match. That is an ordinary error, and the
    /// next refresh succeeds.
    pub(super) fn load(&self, disk: &dyn Disk) -> Result<Current, TlsError> {
        let certificates = self.certificates(disk)?;
        let key = self.private_key(disk)?;
        let Some(chain) = Chain::of(&key, certificates) else {
            return Err(unusable(&self.key, &"does not belong to the certificate"));
        };
        let last = chain.issued.last().unwrap_or(&chain.issued[0]);
        let trust = Trust {
            pem: certificate_pem(last),
            fingerprint: fingerprint(last),
            own: false,
            domains: Vec::new(),
        };
        let validity = Validity::of_chain(&self.certificate, &chain.issued);
        let key = CertifiedKey::new([chain.issued, chain.others].concat(), key);
        Ok(Current { key: Arc::new(key), trust, named: None, validity })
    }

    /// All certificates of the file.
    fn certificates(&self, disk: &dyn Disk) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let refused = |problem: String| Err(unusable(&self.certificate, &problem));
        let text = self.text(disk, &self.certificate)?;
        let found: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(text.as_bytes()).take(CHAIN_MAX + 1).collect();
        let found = found.map_err(|error| unusable(&self.certificate, &not_pem(error)))?;
        // The parser skips blocks that it does not know, such as `TRUSTED CERTIFICATE` or a damaged first line.
        let begun =
            text.lines().filter(|line| line.contains("BEGIN ") && line.contains("CERTIFICATE-")).count();
        if found.len() > CHAIN_MAX {
            return refused(format!("holds more than {CHAIN_MAX} certificates"));
        }
        if found.len() < begun {
            let readable = found.len();
            return refused(format!(
                "cannot be used: of {begun} certificates {readable} can be read; each stands between the lines \
                 `-----BEGIN CERTIFICATE-----` and `-----END CERTIFICATE-----`"
            ));
        }
        if found.is_empty() {
            return refused(format!("holds no certificate{}", instead(&text)));
        }
        if found.iter().any(|certificate| parse(certificate).is_none()) {
            return refused("holds a certificate that is damaged".to_owned());
        }
        Ok(found)
    }

    fn private_key(&self, disk: &dyn Disk) -> Result<Arc<dyn SigningKey>, TlsError> {
        let refused = |problem: String| unusable(&self.key, &problem);
        let text = self.text(disk, &self.key)?;
        if text.contains("ENCRYPTED") {
            let path = self.key.display();
            return Err(refused(format!(
                "holds a key that is encrypted with a passphrase, which nobody can type here: write it without one, \
                 with `openssl pkey -in {path} -out FILE`"
            )));
        }
        let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
            pem::Error::NoItemsFound => refused(format!("holds no private key{}", instead(&text))),
            error => refused(not_pem(error)),
        })?;
        rustls::crypto::aws_lc_rs::sign::any_supported_type(&key)
            .map_err(|error| refused(format!("holds a key of a kind that is not supported: {error}")))
    }

    fn text(&self, disk: &dyn Disk, path: &Path) -> Result<String, TlsError> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("{}: no such file", path.display()));
        let text = read_text(disk, path)?.ok_or_else(missing)?;
        Ok(repaired_pem(&text))
    }
}

/// The text of a PEM file, repaired where joining files has lost line breaks or inserted blanks.
pub fn repaired_pem(text: &str) -> String {
    let text = text.replace("-----BEGIN ", "\n-----BEGIN ");
    text.lines().map(str::trim).collect::<Vec<_>>().join("\n")
}

impl Chain {
    /// Orders certificates as TLS requires (RFC 8446, section 4.4.2). `None` if none of them has this key.
    fn of(key: &Arc<dyn SigningKey>, mut certificates: Vec<CertificateDer<'static>>) -> Option<Self> {
        let has_key = |certificate: &CertificateDer<'static>| {
            CertifiedKey::new(vec![certificate.clone()], key.clone()).keys_match().is_ok()
        };
        let own = certificates.iter().position(has_key)?;
        let mut issued = vec![certificates.remove(own)];
        while let Some(next) = issuer(issued.last()?, &certificates) {
            issued.push(certificates.remove(next));
        }
        Some(Self { issued, others: certificates })
    }
}

/// The position of a certificate's issuer.
fn issuer(certificate: &CertificateDer<'_>, others: &[CertificateDer<'_>]) -> Option<usize> {
    let certificate = parse(certificate)?;
    let key = authority_key(&certificate);
    let issued = |other: X509Certificate<'_>| {
        // A CA often keeps its name when it gets a new key.
        other.subject().as_raw() == certificate.issuer().as_raw()
            && (key.is_none() || own_key(&other).is_none_or(|own| Some(own) == key))
    };
    others.iter().position(|other| parse(other).is_some_and(issued))
}

pub(super) fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    x509_parser::parse_x509_certificate(certificate).ok().map(|(_, certificate)| certificate)
}

/// Why a file is not valid PEM.
fn not_pem(error: pem::Error) -> String {
    let problem = match error {
        pem::Error::MissingSectionEnd { .. } => "it ends before a line `-----END`".to_owned(),
        pem::Error::IllegalSectionStart { .. } => "a line `-----BEGIN` lacks its end".to_owned(),
        error => error.to_string(),
    };
    format!("is not PEM: {problem}")
}

/// Names what a PEM file contains instead.
fn instead(text: &str) -> String {
    let begun = text.lines().filter_map(|line| line.strip_prefix("-----BEGIN ")?.strip_suffix("-----"));
    let labels: Vec<_> = begun.map(|label| format!("`{label}`")).collect();
    if labels.is_empty() { String::new() } else { format!(", but {}", labels.join(", ")) }
}
