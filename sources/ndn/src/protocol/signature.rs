//! Signatures of packets, and the keys that make and verify them.

use std::fmt;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_ASN1_SIGNING, ED25519, EcdsaKeyPair, Ed25519KeyPair,
    KeyPair as _, ParsedPublicKey,
};
use bytes::Bytes;

use super::name::Name;
use super::tlv;

pub(super) const SIGNATURE_TYPE: u32 = 0x1B;
pub(super) const KEY_LOCATOR: u32 = 0x1C;

/// The types of signatures.
pub mod kind {
    /// A SHA-256 digest, which anybody can make.
    pub const DIGEST: u64 = 0;
    /// ECDSA with SHA-256.
    pub const ECDSA: u64 = 3;
    /// Ed25519.
    pub const ED25519: u64 = 5;
    /// None, as ndn-cxx and `NDNts` write it.
    pub const NULL: u64 = 200;
}

/// Signs packets.
pub enum Signer {
    /// Leaves the signature empty. For content that is verified by its own digest.
    Null,
    /// Adds a SHA-256 digest.
    Digest,
    /// Signs with a key.
    Key(SigningKey),
}

/// A private key with the name that its packets state.
pub struct SigningKey {
    pair: Pair,
    name: Name,
}

enum Pair {
    Ed25519(Ed25519KeyPair),
    Ecdsa(EcdsaKeyPair),
}

/// A key cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The private key is not supported.
    #[error("it is not an Ed25519 or P-256 key in PKCS#8")]
    Private,
    /// The public key is not supported.
    #[error("it is not an Ed25519 or P-256 public key")]
    Public,
    /// The certificates are for other keys.
    #[error("none of the certificates is for this key")]
    Uncertified,
}

impl SigningKey {
    /// Reads a private key in PKCS#8 (DER). Packets refer to it as `name`.
    ///
    /// # Errors
    /// If it is not an Ed25519 or P-256 key.
    pub fn from_pkcs8(der: &[u8], name: Name) -> Result<Self, KeyError> {
        let ed25519 = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).map(Pair::Ed25519);
        let pair = ed25519
            .or_else(|_| EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, der).map(Pair::Ecdsa));
        Ok(Self { pair: pair.map_err(|_| KeyError::Private)?, name })
    }

    pub(super) fn from_p256(secret: &[u8], point: &[u8], name: Name) -> Option<Self> {
        let pair =
            EcdsaKeyPair::from_private_key_and_public_key(&ECDSA_P256_SHA256_ASN1_SIGNING, secret, point);
        Some(Self { pair: Pair::Ecdsa(pair.ok()?), name })
    }

    pub(super) fn from_ed25519(seed: &[u8], name: Name) -> Option<Self> {
        Some(Self { pair: Pair::Ed25519(Ed25519KeyPair::from_seed_unchecked(seed).ok()?), name })
    }

    /// The same key, to which packets refer as `name`.
    #[must_use]
    pub fn named(self, name: Name) -> Self {
        Self { name, ..self }
    }

    /// The public key as `SubjectPublicKeyInfo` (DER).
    ///
    /// # Errors
    /// If it cannot be encoded.
    pub fn public_key(&self) -> Result<Vec<u8>, KeyError> {
        let der = match &self.pair {
            Pair::Ed25519(pair) => pair.public_key().as_der(),
            Pair::Ecdsa(pair) => pair.public_key().as_der(),
        };
        Ok(der.map_err(|_| KeyError::Public)?.as_ref().to_vec())
    }
}

impl Signer {
    /// The number that packets state for the type of signature.
    #[must_use]
    pub fn kind(&self) -> u64 {
        match self {
            Self::Null => kind::NULL,
            Self::Digest => kind::DIGEST,
            Self::Key(SigningKey { pair: Pair::Ed25519(_), .. }) => kind::ED25519,
            Self::Key(SigningKey { pair: Pair::Ecdsa(_), .. }) => kind::ECDSA,
        }
    }

    /// The value of the `SignatureInfo`.
    pub(super) fn info(&self) -> Vec<u8> {
        let mut info = Vec::new();
        tlv::put_number(&mut info, SIGNATURE_TYPE, self.kind());
        if let Self::Key(key) = self {
            tlv::put(&mut info, KEY_LOCATOR, &key.name.to_element());
        }
        info
    }

    /// The signature of `signed`.
    pub(super) fn sign(&self, signed: &[u8]) -> Vec<u8> {
        match self {
            Self::Null => Vec::new(),
            Self::Digest => digest(&SHA256, signed).as_ref().to_vec(),
            Self::Key(SigningKey { pair: Pair::Ed25519(pair), .. }) => pair.sign(signed).as_ref().to_vec(),
            Self::Key(SigningKey { pair: Pair::Ecdsa(pair), .. }) => {
                // Fails only without randomness. An empty signature is refused by whoever verifies it.
                let signature = pair.sign(&SystemRandom::new(), signed);
                signature.map(|signature| signature.as_ref().to_vec()).unwrap_or_default()
            }
        }
    }
}

/// A public key that packets must be signed with.
pub struct Verifier {
    ed25519: Option<ParsedPublicKey>,
    ecdsa: Option<ParsedPublicKey>,
}

impl Verifier {
    /// Reads a public key as `SubjectPublicKeyInfo` (DER), or an NDN certificate that has one.
    ///
    /// # Errors
    /// If it is not an Ed25519 or P-256 key.
    pub fn new(key: &[u8]) -> Result<Self, KeyError> {
        let wire = Bytes::copy_from_slice(key);
        let certified = super::Data::decode(&wire).ok().map(|certificate| certificate.content);
        let key = certified.as_deref().unwrap_or(key);
        let ed25519 = ParsedPublicKey::new(&ED25519, key).ok();
        let ecdsa = ParsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key).ok();
        if ed25519.is_none() && ecdsa.is_none() { Err(KeyError::Public) } else { Ok(Self { ed25519, ecdsa }) }
    }

    /// Whether `signature` of the type `kind` is the key's signature of `signed`.
    #[must_use]
    pub fn verifies(&self, kind: u64, signed: &[u8], signature: &[u8]) -> bool {
        let key = match kind {
            kind::ED25519 => &self.ed25519,
            kind::ECDSA => &self.ecdsa,
            _ => return false,
        };
        key.as_ref().is_some_and(|key| key.verify_sig(signed, signature).is_ok())
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Signer({})", self.kind())
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SigningKey({})", self.name)
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}
