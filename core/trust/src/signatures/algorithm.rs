//! The signature schemes that cosign, notation and X.509 certificates use, for each kind of key.

use aws_lc_rs::digest;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{self as lc, EcdsaKeyPair, Ed25519KeyPair, RsaKeyPair, UnparsedPublicKey};
use p384::ecdsa::signature::Signer as _;
use p384::ecdsa::signature::hazmat::PrehashSigner as _;
use p384::pkcs8::DecodePrivateKey as _;

use crate::keys::{KeyKind, PrivateKey, PublicKey};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

impl Hash {
    pub(super) const ALL: [Self; 3] = [Self::Sha256, Self::Sha384, Self::Sha512];

    /// The hash that matches the strength of a key, as the Notary Project prescribes it.
    pub(super) fn matching(kind: KeyKind) -> Self {
        match kind {
            KeyKind::P384 | KeyKind::Rsa { bits: 3072 } => Self::Sha384,
            KeyKind::P521 | KeyKind::Rsa { bits: 4096 } => Self::Sha512,
            _ => Self::Sha256,
        }
    }

    /// The hash whose digests have this many bytes.
    pub(super) fn with_length(bytes: usize) -> Option<Self> {
        Self::ALL.into_iter().find(|hash| hash.algorithm().output_len() == bytes)
    }

    fn algorithm(self) -> &'static digest::Algorithm {
        match self {
            Self::Sha256 => &digest::SHA256,
            Self::Sha384 => &digest::SHA384,
            Self::Sha512 => &digest::SHA512,
        }
    }

    pub(super) fn of(self, bytes: &[u8]) -> Vec<u8> {
        digest::digest(self.algorithm(), bytes).as_ref().to_vec()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scheme {
    /// As in certificates and cosign: PKCS#1 v1.5, or ECDSA in DER.
    X509,
    /// As in notation: PSS, or ECDSA as two numbers of a fixed size.
    Jose,
}

pub(super) fn verify(key: &PublicKey, scheme: Scheme, hash: Hash, message: &[u8], signature: &[u8]) -> bool {
    verifier(key, scheme, hash).is_some_and(|key| key.verify(message, signature).is_ok())
}

/// Verifies a signature from the digest of the message alone. This always fails for Ed25519, which needs the message
/// itself.
pub(super) fn verify_digest(key: &PublicKey, digest: &[u8], signature: &[u8]) -> bool {
    let verify = || {
        let hash = Hash::with_length(digest.len())?;
        let digest = digest::Digest::import_less_safe(digest, hash.algorithm()).ok()?;
        verifier(key, Scheme::X509, hash)?.verify_digest(&digest, signature).ok()
    };
    key.kind() != KeyKind::Ed25519 && verify().is_some()
}

fn verifier(key: &PublicKey, scheme: Scheme, hash: Hash) -> Option<UnparsedPublicKey<&[u8]>> {
    use {Hash::*, KeyKind::*, Scheme::*};
    let algorithm: &'static dyn lc::VerificationAlgorithm = match (scheme, key.kind(), hash) {
        (X509, Rsa { .. }, Sha256) => &lc::RSA_PKCS1_2048_8192_SHA256,
        (X509, Rsa { .. }, Sha384) => &lc::RSA_PKCS1_2048_8192_SHA384,
        (X509, Rsa { .. }, Sha512) => &lc::RSA_PKCS1_2048_8192_SHA512,
        (X509, P256, Sha256) => &lc::ECDSA_P256_SHA256_ASN1,
        (X509, P256, Sha384) => &lc::ECDSA_P256_SHA384_ASN1,
        (X509, P256, Sha512) => &lc::ECDSA_P256_SHA512_ASN1,
        (X509, P384, Sha256) => &lc::ECDSA_P384_SHA256_ASN1,
        (X509, P384, Sha384) => &lc::ECDSA_P384_SHA384_ASN1,
        (X509, P384, Sha512) => &lc::ECDSA_P384_SHA512_ASN1,
        (X509, P521, Sha256) => &lc::ECDSA_P521_SHA256_ASN1,
        (X509, P521, Sha384) => &lc::ECDSA_P521_SHA384_ASN1,
        (X509, P521, Sha512) => &lc::ECDSA_P521_SHA512_ASN1,
        (X509, Ed25519, _) => &lc::ED25519,
        (Jose, Rsa { .. }, Sha256) => &lc::RSA_PSS_2048_8192_SHA256,
        (Jose, Rsa { .. }, Sha384) => &lc::RSA_PSS_2048_8192_SHA384,
        (Jose, Rsa { .. }, Sha512) => &lc::RSA_PSS_2048_8192_SHA512,
        (Jose, P256, Sha256) => &lc::ECDSA_P256_SHA256_FIXED,
        (Jose, P384, Sha384) => &lc::ECDSA_P384_SHA384_FIXED,
        (Jose, P521, Sha512) => &lc::ECDSA_P521_SHA512_FIXED,
        (Jose, _, _) => return None,
    };
    Some(UnparsedPublicKey::new(algorithm, key.raw()))
}

/// Verifies a signature that does not name its hash, by trying each hash. Different versions of cosign choose different
/// hashes for the same key.
pub(super) fn verify_any_hash(key: &PublicKey, message: &[u8], signature: &[u8]) -> bool {
    Hash::ALL.into_iter().any(|hash| verify(key, Scheme::X509, hash, message, signature))
}

/// Signs `message`; `None` if the key cannot be used with this scheme and hash.
pub(super) fn sign(key: &PrivateKey, scheme: Scheme, hash: Hash, message: &[u8]) -> Option<Vec<u8>> {
    use {Hash::*, KeyKind::*, Scheme::*};
    let der = key.pkcs8_der();
    let random = SystemRandom::new();
    let rsa = |encoding: &'static dyn lc::RsaEncoding| {
        let key = RsaKeyPair::from_pkcs8(der).ok()?;
        let mut signature = vec![0; key.public_modulus_len()];
        key.sign(encoding, &random, message, &mut signature).ok().map(|()| signature)
    };
    let ecdsa = |curve| {
        Some(EcdsaKeyPair::from_pkcs8(curve, der).ok()?.sign(&random, message).ok()?.as_ref().to_vec())
    };
    match (scheme, key.kind(), hash) {
        (X509, Rsa { .. }, Sha256) => rsa(&lc::RSA_PKCS1_SHA256),
        // P-256 and P-384 use crates that sign deterministically (RFC 6979), so that a key always gives the same
        // self-signed certificate.
        (X509, P256, Sha256) => {
            let signature: p256::ecdsa::Signature =
                p256::ecdsa::SigningKey::from_pkcs8_der(der).ok()?.try_sign(message).ok()?;
            Some(signature.to_der().as_bytes().to_vec())
        }
        (X509, P384, _) => {
            let signature: p384::ecdsa::Signature =
                p384::ecdsa::SigningKey::from_pkcs8_der(der).ok()?.sign_prehash(&hash.of(message)).ok()?;
            Some(signature.to_der().as_bytes().to_vec())
        }
        (X509, P521, Sha256) => ecdsa(&lc::ECDSA_P521_SHA256_ASN1_SIGNING),
        (X509, P521, Sha512) => ecdsa(&lc::ECDSA_P521_SHA512_ASN1_SIGNING),
        (X509, Ed25519, _) => Some(Ed25519KeyPair::from_pkcs8(der).ok()?.sign(message).as_ref().to_vec()),
        (Jose, Rsa { bits: 2048 }, Sha256) => rsa(&lc::RSA_PSS_SHA256),
        (Jose, Rsa { bits: 3072 }, Sha384) => rsa(&lc::RSA_PSS_SHA384),
        (Jose, Rsa { bits: 4096 }, Sha512) => rsa(&lc::RSA_PSS_SHA512),
        (Jose, P256, Sha256) => ecdsa(&lc::ECDSA_P256_SHA256_FIXED_SIGNING),
        (Jose, P384, Sha384) => ecdsa(&lc::ECDSA_P384_SHA384_FIXED_SIGNING),
        (Jose, P521, Sha512) => ecdsa(&lc::ECDSA_P521_SHA512_FIXED_SIGNING),
        _ => None,
    }
}
