//! Public keys, certificates and private keys, read from the files that `openssl` and `cosign generate-key-pair` write.

mod password;
mod pem;
#[cfg(test)]
mod tests;

use std::fmt;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::signature::{self as lc, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair};
use dockless_runtime::{NotText, decode_text};
use x509_parser::prelude::{FromDer, X509Certificate};

pub use self::pem::to_pem;
use self::pem::{PemBlock, pem_blocks};
use crate::der::{BIT_STRING, INTEGER, OID, Reader, SEQUENCE};

/// The maximum size of a key file. A bundle of all public certificate authorities has about 220 KiB.
pub const MAX_FILE_BYTES: usize = 1024 * 1024;

/// Why no key can be read from a file. Each message continues a sentence that begins with the name of the file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The caller may ask for a password and try again.
    #[error("is protected by a password, and none was given")]
    PasswordNeeded,
    /// The password does not decrypt the key.
    #[error("cannot be decrypted: the password is wrong")]
    WrongPassword,
    /// The file cannot be used; the text names the cause.
    #[error("{0}")]
    Invalid(String),
}

impl From<NotText> for KeyError {
    fn from(error: NotText) -> Self {
        invalid(format!("is damaged, or in an unsupported encoding: {error}"))
    }
}

/// The algorithm of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// RSA, with a modulus of 2048 to 8192 bits.
    Rsa {
        /// The size of the modulus.
        bits: usize,
    },
    /// The NIST curve P-256.
    P256,
    /// The NIST curve P-384.
    P384,
    /// The NIST curve P-521.
    P521,
    /// Ed25519.
    Ed25519,
}

impl fmt::Display for KeyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rsa { bits } => write!(f, "RSA {bits}"),
            Self::P256 => f.write_str("EC P-256"),
            Self::P384 => f.write_str("EC P-384"),
            Self::P521 => f.write_str("EC P-521"),
            Self::Ed25519 => f.write_str("Ed25519"),
        }
    }
}

// Object identifiers of algorithms and curves, in DER without tag and length.
const RSA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01";
const EC: &[u8] = b"\x2a\x86\x48\xce\x3d\x02\x01";
const P256: &[u8] = b"\x2a\x86\x48\xce\x3d\x03\x01\x07";
const P384: &[u8] = b"\x2b\x81\x04\x00\x22";
const P521: &[u8] = b"\x2b\x81\x04\x00\x23";
const ED25519: &[u8] = b"\x2b\x65\x70";
const SUPPORTED: &str = "use RSA with 2048 to 8192 bits, EC P-256, P-384 or P-521, or, to sign, Ed25519";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey {
    kind: KeyKind,
    spki: Vec<u8>,
    raw: Vec<u8>,
}

impl PublicKey {
    /// Reads the only public key of a file, or else the key of its first certificate. The file may be PEM or DER, and
    /// the key SPKI or PKCS#1.
    pub fn parse(file: &[u8]) -> Result<Self, KeyError> {
        let contents = Contents::parse(file)?;
        match (&contents.public_keys[..], contents.certificates.first()) {
            ([key], _) => Ok(key.clone()),
            ([], Some(certificate)) => Ok(certificate.public_key().clone()),
            ([], None) => Err(contents.lacks("public key or certificate")),
            (keys, _) => Err(invalid(format!("holds {} public keys; give each in its own file", keys.len()))),
        }
    }

    /// Reads a DER `SubjectPublicKeyInfo`.
    pub fn from_spki(spki: &[u8]) -> Result<Self, KeyError> {
        let parts = || {
            let mut info = Reader(spki).enter(SEQUENCE)?;
            let mut algorithm = info.enter(SEQUENCE)?;
            Some((algorithm.take(OID)?, algorithm.take(OID), info.take(BIT_STRING)?.get(1..)?))
        };
        let damaged = || invalid("holds a damaged public key");
        let (algorithm, curve, raw) = parts().ok_or_else(damaged)?;
        let (kind, check): (_, &'static dyn lc::VerificationAlgorithm) = match (algorithm, curve) {
            (RSA, _) => (rsa_kind(raw)?, &lc::RSA_PKCS1_2048_8192_SHA256),
            (EC, Some(P256)) => (KeyKind::P256, &lc::ECDSA_P256_SHA256_ASN1),
            (EC, Some(P384)) => (KeyKind::P384, &lc::ECDSA_P384_SHA384_ASN1),
            (EC, Some(P521)) => (KeyKind::P521, &lc::ECDSA_P521_SHA512_ASN1),
            (ED25519, _) => (KeyKind::Ed25519, &lc::ED25519),
            _ => return Err(invalid(format!("holds a key of an unsupported algorithm; {SUPPORTED}"))),
        };
        // Parse the key only to check that it is valid.
        lc::ParsedPublicKey::new(check, raw).map_err(|_| damaged())?;
        Ok(Self { kind, spki: spki.to_vec(), raw: raw.to_vec() })
    }

    /// Reads a DER `RSAPublicKey` of PKCS#1.
    pub fn from_pkcs1(der: &[u8]) -> Result<Self, KeyError> {
        rsa_kind(der)?;
        let spki = aws_lc_rs::rsa::PublicKey::from_der(der).ok().and_then(|key| key.as_der().ok());
        Self::from_spki(spki.ok_or_else(|| invalid("holds a damaged RSA public key"))?.as_ref())
    }

    /// The algorithm.
    pub fn kind(&self) -> KeyKind {
        self.kind
    }

    /// The key as a DER `SubjectPublicKeyInfo`.
    pub fn spki_der(&self) -> &[u8] {
        &self.spki
    }

    /// The key without its algorithm: PKCS#1 for RSA, the point for a curve.
    pub fn raw(&self) -> &[u8] {
        &self.raw
    }

    /// The SHA-256 of the `SubjectPublicKeyInfo`, in hexadecimal digits.
    pub fn fingerprint(&self) -> String {
        hex::encode(digest(&SHA256, &self.spki))
    }
}

fn rsa_kind(pkcs1: &[u8]) -> Result<KeyKind, KeyError> {
    let modulus = Reader(pkcs1).enter(SEQUENCE).and_then(|mut key| key.take(INTEGER));
    let modulus = modulus.filter(|digits| !digits.is_empty());
    let modulus = modulus.ok_or_else(|| invalid("holds a damaged RSA public key"))?;
    match modulus.len() * 8 - modulus[0].leading_zeros() as usize {
        bits @ 2048..=8192 => Ok(KeyKind::Rsa { bits }),
        bits => Err(invalid(format!("holds an RSA key of {bits} bits; {SUPPORTED}"))),
    }
}

/// An X.509 certificate. Parsing checks neither its signature nor its dates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    der: Vec<u8>,
    key: PublicKey,
    subject: String,
    issuer_der: Vec<u8>,
    serial: Vec<u8>,
}

impl Certificate {
    /// Reads the certificates of a file in their order, and fails if there are none. The file may be PEM or DER.
    pub fn parse_all(file: &[u8]) -> Result<Vec<Self>, KeyError> {
        let contents = Contents::parse(file)?;
        if contents.certificates.is_empty() {
            return Err(contents.lacks("certificate"));
        }
        Ok(contents.certificates)
    }

    /// Reads one certificate in DER.
    pub fn from_der(der: &[u8]) -> Result<Self, KeyError> {
        let Ok(([], parsed)) = X509Certificate::from_der(der) else {
            return Err(invalid("holds a damaged certificate"));
        };
        Ok(Self {
            der: der.to_vec(),
            key: PublicKey::from_spki(parsed.public_key().raw)?,
            subject: parsed.subject().to_string(),
            issuer_der: parsed.issuer().as_raw().to_vec(),
            serial: parsed.raw_serial().to_vec(),
        })
    }

    /// The whole certificate.
    pub fn der(&self) -> &[u8] {
        &self.der
    }

    /// The key that it certifies.
    pub fn public_key(&self) -> &PublicKey {
        &self.key
    }

    /// The subject, such as `C=DE, O=Example, CN=release`.
    pub fn subject(&self) -> &str {
        &self.subject
    }

    /// The issuer's name, as a whole DER element.
    pub fn issuer_der(&self) -> &[u8] {
        &self.issuer_der
    }

    /// The serial number, as the content of its DER INTEGER.
    pub fn serial(&self) -> &[u8] {
        &self.serial
    }
}

/// A private key. `Debug` shows only its algorithm.
#[derive(Clone)]
pub struct PrivateKey {
    pkcs8: Vec<u8>,
    public: PublicKey,
}

impl PrivateKey {
    /// Reads the only private key of a file.
    ///
    /// The file may be PEM or DER. The key may be in PKCS#8, PKCS#1, SEC1 or cosign's format, with or without a
    /// password. The empty password is tried if none is given, since cosign may encrypt a key with the empty password.
    pub fn parse(file: &[u8], password: Option<&[u8]>) -> Result<Self, KeyError> {
        let contents = Contents::parse(file)?;
        let block = match &contents.private_keys[..] {
            [block] => block,
            [] => return Err(contents.lacks("private key")),
            keys => {
                return Err(invalid(format!("holds {} private keys; give each in its own file", keys.len())));
            }
        };
        match password::decrypt(block, password.unwrap_or_default()) {
            Err(KeyError::WrongPassword) if password.is_none() => Err(KeyError::PasswordNeeded),
            decrypted => Self::from_der(&decrypted?),
        }
    }

    /// Reads an unencrypted key in DER: PKCS#8, PKCS#1 or SEC1.
    pub fn from_der(der: &[u8]) -> Result<Self, KeyError> {
        let rsa = || {
            let key = RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der)).ok()?;
            Some((key.as_der().ok()?.as_ref().to_vec(), key.public_key().as_der().ok()?))
        };
        let ec = |curve| {
            let key = EcdsaKeyPair::from_private_key_der(curve, der).ok()?;
            Some((key.to_pkcs8v1().ok()?.as_ref().to_vec(), key.public_key().as_der().ok()?))
        };
        let ed25519 = || {
            let key = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok()?;
            Some((key.to_pkcs8v1().ok()?.as_ref().to_vec(), key.public_key().as_der().ok()?))
        };
        let (pkcs8, spki) = rsa()
            .or_else(|| ec(&lc::ECDSA_P256_SHA256_ASN1_SIGNING))
            .or_else(|| ec(&lc::ECDSA_P384_SHA384_ASN1_SIGNING))
            .or_else(|| ec(&lc::ECDSA_P521_SHA512_ASN1_SIGNING))
            .or_else(ed25519)
            .ok_or_else(|| invalid(format!("holds a damaged or unsupported private key; {SUPPORTED}")))?;
        Ok(Self { pkcs8, public: PublicKey::from_spki(spki.as_ref())? })
    }

    /// The algorithm.
    pub fn kind(&self) -> KeyKind {
        self.public.kind
    }

    /// The key as unencrypted PKCS#8, version 1.
    pub fn pkcs8_der(&self) -> &[u8] {
        &self.pkcs8
    }

    pub fn public_key(&self) -> &PublicKey {
        &self.public
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PrivateKey({})", self.kind())
    }
}

/// Everything that a file holds.
#[derive(Default)]
pub(crate) struct Contents {
    pub public_keys: Vec<PublicKey>,
    pub certificates: Vec<Certificate>,
    private_keys: Vec<PemBlock>,
}

impl Contents {
    pub(crate) fn parse(file: &[u8]) -> Result<Self, KeyError> {
        if file.len() > MAX_FILE_BYTES {
            return Err(invalid("is larger than 1 MiB, which no key file is"));
        }
        let blocks = match der_label(file) {
            Some(label) => vec![PemBlock { label: label.to_owned(), cipher: None, bytes: file.to_vec() }],
            None => text_blocks(file)?,
        };
        let mut contents = Self::default();
        for block in blocks {
            match block.label.as_str() {
                "PUBLIC KEY" => contents.public_keys.push(PublicKey::from_spki(&block.bytes)?),
                "RSA PUBLIC KEY" => contents.public_keys.push(PublicKey::from_pkcs1(&block.bytes)?),
                "CERTIFICATE" => contents.certificates.push(Certificate::from_der(&block.bytes)?),
                label if label.ends_with("PRIVATE KEY") => contents.private_keys.push(block),
                // Ignore other blocks, such as the parameters that `openssl ecparam -genkey` writes before the key.
                _ => {}
            }
        }
        Ok(contents)
    }

    /// The error for a file that lacks `wanted`. The message says what the file holds instead.
    pub(crate) fn lacks(&self, wanted: &str) -> KeyError {
        invalid(if !self.private_keys.is_empty() {
            format!("holds a private key, but a {wanted} is needed")
        } else if !self.public_keys.is_empty() {
            format!("holds a public key, but a {wanted} is needed")
        } else if !self.certificates.is_empty() {
            format!("holds a certificate, but a {wanted} is needed")
        } else {
            format!("holds no {wanted} in PEM or DER")
        })
    }
}

/// The PEM blocks of a file that is not DER.
fn text_blocks(file: &[u8]) -> Result<Vec<PemBlock>, KeyError> {
    let text = decode_text(file)?;
    if text.trim().is_empty() {
        return Err(invalid("is empty"));
    }
    if text.contains("-----BEGIN PGP ") {
        return Err(invalid("holds an OpenPGP key, but a key in the format of openssl or cosign is needed"));
    }
    if text.contains("-----BEGIN OPENSSH ") || text.starts_with("ssh-") || text.starts_with("ecdsa-sha2-") {
        return Err(invalid("holds an SSH key, but a key in the format of openssl or cosign is needed"));
    }
    pem_blocks(&text)
}

/// Infers the PEM label of a DER file from the tags of its first elements. `None` if the file is not DER.
fn der_label(file: &[u8]) -> Option<&'static str> {
    let mut whole = Reader(file);
    let mut outer = whole.enter(SEQUENCE)?;
    if !whole.0.is_empty() {
        return None;
    }
    Some(match (outer.any()?.tag, outer.any()?.tag, outer.0.is_empty()) {
        (SEQUENCE, SEQUENCE, _) => "CERTIFICATE",
        (SEQUENCE, BIT_STRING, _) => "PUBLIC KEY",
        (SEQUENCE, _, _) => "ENCRYPTED PRIVATE KEY",
        (INTEGER, INTEGER, true) => "RSA PUBLIC KEY",
        _ => "PRIVATE KEY",
    })
}

fn invalid(cause: impl Into<String>) -> KeyError {
    KeyError::Invalid(cause.into())
}
