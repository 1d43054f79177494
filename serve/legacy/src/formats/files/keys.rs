//! The RSA key of a namespace, which signs its lists and encrypts its files.

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rsa::{KeyPair, KeySize, PrivateDecryptingKey};
use aws_lc_rs::signature::{KeyPair as _, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_SHA256, UnparsedPublicKey};
use dockless_trust::keys::{PrivateKey, PublicKey, to_pem};

/// The label of a secret key (PKCS #8).
const SECRET: &str = "PRIVATE KEY";

/// The label of a public key (PKCS #1).
const PUBLIC: &str = "RSA PUBLIC KEY";

/// A key that cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the key is not an RSA key in PEM")]
pub struct KeyError;

/// The secret key of a namespace.
pub struct NamespaceKey {
    der: Vec<u8>,
    pair: KeyPair,
}

impl NamespaceKey {
    /// Makes a new key.
    pub fn generate() -> Result<Self, KeyError> {
        let pair = KeyPair::generate(KeySize::Rsa2048).map_err(|_| KeyError)?;
        let der = pair.as_der().map_err(|_| KeyError)?.as_ref().to_vec();
        Ok(Self { der, pair })
    }

    /// Reads a key that [`NamespaceKey::secret`] wrote.
    pub fn read(pem: &str) -> Result<Self, KeyError> {
        let der = PrivateKey::parse(pem.as_bytes(), None).map_err(|_| KeyError)?.pkcs8_der().to_vec();
        let pair = KeyPair::from_pkcs8(&der).map_err(|_| KeyError)?;
        Ok(Self { der, pair })
    }

    /// The secret key in PEM.
    #[must_use]
    pub fn secret(&self) -> String {
        to_pem(SECRET, &self.der)
    }

    /// The public key in PEM.
    #[must_use]
    pub fn public(&self) -> String {
        to_pem(PUBLIC, self.pair.public_key().as_ref())
    }

    /// Signs with RSA (PKCS #1 v1.5) and SHA-256.
    pub fn sign(&self, bytes: &[u8]) -> Result<Vec<u8>, KeyError> {
        let mut signature = vec![0; self.pair.public_modulus_len()];
        let random = aws_lc_rs::rand::SystemRandom::new();
        self.pair.sign(&RSA_PKCS1_SHA256, &random, bytes, &mut signature).map_err(|_| KeyError)?;
        Ok(signature)
    }

    /// Whether this key made a signature.
    #[must_use]
    pub fn has_signed(&self, bytes: &[u8], signature: &[u8]) -> bool {
        is_signed(&self.public(), bytes, signature) == Ok(true)
    }

    pub(super) fn decrypting(&self) -> Result<PrivateDecryptingKey, KeyError> {
        PrivateDecryptingKey::from_pkcs8(&self.der).map_err(|_| KeyError)
    }
}

/// Names a public key in requests: the SHA-256 hash of its PEM text, in hexadecimal.
#[must_use]
pub fn fingerprint(public: &str) -> String {
    dockless_oci::Digest::sha256(public.as_bytes()).hex().to_owned()
}

/// Whether the key in `pem` made the signature.
pub(super) fn is_signed(pem: &str, bytes: &[u8], signature: &[u8]) -> Result<bool, KeyError> {
    let key = PublicKey::parse(pem.as_bytes()).map_err(|_| KeyError)?;
    Ok(UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, key.raw()).verify(bytes, signature).is_ok())
}
