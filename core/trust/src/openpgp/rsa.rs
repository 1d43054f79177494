//! Runs the private-key RSA operations of OpenPGP in AWS-LC. The `pgp` crate would use the `rsa` crate, which has a
//! timing side channel (RUSTSEC-2023-0071).

use aws_lc_rs::digest::{Digest, SHA256};
use aws_lc_rs::rsa::{KeyPair, KeyPairComponents, PublicKeyComponents};
use aws_lc_rs::signature::RSA_PKCS1_SHA256;
use pgp::crypto::hash::HashAlgorithm;
use pgp::crypto::public_key::PublicKeyAlgorithm;
use pgp::packet::SecretKey;
use pgp::ser::Serialize as _;
use pgp::types::{
    Fingerprint, KeyDetails, KeyId, KeyVersion, Mpi, Password, PlainSecretParams, PublicParams,
    RsaPublicParams, SecretParams, SignatureBytes, SigningKey, Timestamp,
};
use x509_parser::num_bigint::BigUint;

/// Converts an OpenPGP key to an AWS-LC key. `None` unless the key has 2048 to 8192 bits.
pub(crate) fn key_pair(public: &RsaPublicParams, secret: &pgp::crypto::rsa::SecretKey) -> Option<KeyPair> {
    let numbers = public.to_bytes().ok()?;
    let mut numbers = &numbers[..];
    let mut next = || Some(Mpi::try_from_reader(&mut numbers).ok()?.as_ref().to_vec());
    let public_key = PublicKeyComponents { n: next()?, e: next()? };
    // Swap `p` and `q`, because OpenPGP stores the inverse of the first prime, while PKCS#1 stores the inverse of the
    // second.
    let (d, q, p, inverse) = secret.to_bytes().ok()?;
    let exponent =
        |prime: &[u8]| (BigUint::from_bytes_be(&d) % (BigUint::from_bytes_be(prime) - 1u8)).to_bytes_be();
    let dp = exponent(&p);
    let dq = exponent(&q);
    KeyPair::from_components(&KeyPairComponents { public_key, d, p, q, dP: dp, dQ: dq, qInv: inverse }).ok()
}

/// Signs SHA-256 digests with an RSA key. The key must not have a password.
#[derive(Debug)]
pub(super) struct RsaSigner<'a>(pub &'a SecretKey);

impl SigningKey for RsaSigner<'_> {
    fn sign(&self, _: &Password, hash: HashAlgorithm, data: &[u8]) -> pgp::errors::Result<SignatureBytes> {
        let sign = || {
            let (
                PublicParams::RSA(public),
                SecretParams::Plain(PlainSecretParams::RSA(secret)),
                HashAlgorithm::Sha256,
            ) = (self.0.public_params(), self.0.secret_params(), hash)
            else {
                return None;
            };
            let key = key_pair(public, secret)?;
            let mut signature = vec![0; key.public_modulus_len()];
            key.sign_digest(
                &RSA_PKCS1_SHA256,
                &Digest::import_less_safe(data, &SHA256).ok()?,
                &mut signature,
            )
            .ok()?;
            Some(SignatureBytes::Mpis(vec![Mpi::from_slice(&signature)]))
        };
        sign().ok_or_else(|| std::io::Error::other("the key is not an RSA key without a password").into())
    }

    fn hash_alg(&self) -> HashAlgorithm {
        HashAlgorithm::Sha256
    }
}

impl KeyDetails for RsaSigner<'_> {
    fn version(&self) -> KeyVersion {
        self.0.version()
    }

    fn legacy_key_id(&self) -> KeyId {
        self.0.legacy_key_id()
    }

    fn fingerprint(&self) -> Fingerprint {
        self.0.fingerprint()
    }

    fn algorithm(&self) -> PublicKeyAlgorithm {
        self.0.algorithm()
    }

    fn created_at(&self) -> Timestamp {
        self.0.created_at()
    }

    fn legacy_v3_expiration_days(&self) -> Option<u16> {
        self.0.legacy_v3_expiration_days()
    }

    fn public_params(&self) -> &PublicParams {
        self.0.public_params()
    }
}
