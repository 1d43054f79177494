//! Detached OpenPGP signatures over content that arrives in pieces.

mod rsa;

use std::io::{self, Write};

use digest::DynDigest;
use pgp::armor::BlockType;
use pgp::composed::{
    ArmorOptions, Deserializable as _, DetachedSignature, KeyDetails, KeyType, SignedPublicKey,
    SignedPublicSubKey, SignedSecretKey,
};
use pgp::crypto::hash::HashAlgorithm;
use pgp::packet::{
    self, Features, KeyFlags, PubKeyInner, Signature, SignatureConfig, SignatureHasher, SignatureType,
    Subpacket, SubpacketData, UserId,
};
use pgp::types::{KeyDetails as _, KeyVersion, Password, Timestamp, VerifyingKey as _};
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use self::rsa::RsaSigner;
pub(crate) use self::rsa::key_pair as rsa_key_pair;

/// The size of the RSA key with which the registry signs. The OpenPGP library of the container engine rkt can read this
/// size, and it is considered safe until 2030.
const KEY_BITS: u32 = 2048;

/// The maximum number of keys in a keyring. Each may have to be tried for a signature.
const KEYS_MAX: usize = 100;

/// The maximum size of a signature, including its armour. Real signatures have about 1 KiB.
pub const SIGNATURE_BYTES_MAX: usize = 64 << 10;

/// Why a signature or key cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SignatureError {
    /// The signature or key is malformed.
    #[error("{0} cannot be read: {1}")]
    Unreadable(&'static str, String),
    /// The signature uses a hash that can be forged, or is not over a file.
    #[error("the signature is not a detached one over a file with SHA-256, SHA-384 or SHA-512")]
    Kind,
    /// No trusted key verifies the signature, or the signature has expired.
    #[error("the signature is not from a key that is trusted here, or the file was changed")]
    Wrong,
}

fn unreadable<E: std::fmt::Display>(what: &'static str) -> impl Fn(E) -> SignatureError {
    move |error| SignatureError::Unreadable(what, error.to_string())
}

#[derive(Clone)]
pub struct SigningKey(SignedSecretKey);

impl SigningKey {
    /// A new RSA key. `seed` must be secret and random; `now` is in seconds since 1970.
    pub fn generate(seed: [u8; 32], user: &str, now: u32) -> Result<Self, SignatureError> {
        // Build the key by hand: the builder of `pgp` would sign the user's name with the `rsa` crate, which leaks
        // timing.
        let generate = || {
            let mut random = StdRng::from_seed(seed);
            let kind = KeyType::Rsa(KEY_BITS);
            let (public, secret) = kind.generate(&mut random)?;
            let public =
                PubKeyInner::new(KeyVersion::V4, kind.to_alg(), Timestamp::from_secs(now), None, public)?;
            let key = packet::SecretKey::new(packet::PublicKey::from_inner(public)?, secret)?;
            let mut flags = KeyFlags::default();
            flags.set_certify(true);
            flags.set_sign(true);
            let user = Some(UserId::from_str(Default::default(), user)?);
            let (ciphers, hashes, compressions, modes) = Default::default();
            let details = KeyDetails::new(
                user,
                vec![],
                vec![],
                flags,
                Features::default(),
                ciphers,
                hashes,
                compressions,
                modes,
            );
            let details = details.sign(random, &RsaSigner(&key), key.public_key(), &Password::empty())?;
            Ok(Self(SignedSecretKey::new(key, details, vec![], vec![])))
        };
        generate().map_err(unreadable::<pgp::errors::Error>("the new key"))
    }

    /// Reads a key that [`SigningKey::armored`] wrote.
    pub fn read(text: &str) -> Result<Self, SignatureError> {
        SignedSecretKey::from_string(text).map(|(key, _)| Self(key)).map_err(unreadable("the key"))
    }

    /// The secret key as text.
    pub fn armored(&self) -> Result<String, SignatureError> {
        self.0.to_armored_string(ArmorOptions::default()).map_err(unreadable("the key"))
    }

    /// The public key as text.
    pub fn public(&self) -> Result<String, SignatureError> {
        Self::keyring(std::slice::from_ref(self))
    }

    /// The public keys as one armoured block, since rkt reads only the first block.
    pub fn keyring(keys: &[Self]) -> Result<String, SignatureError> {
        let keys: Vec<_> = keys.iter().map(|key| key.0.to_public_key()).collect();
        let mut text = Vec::new();
        pgp::armor::write(&keys, BlockType::PublicKey, &mut text, None, true)
            .map_err(unreadable("the key"))?;
        String::from_utf8(text).map_err(unreadable("the key"))
    }

    /// Begins a signature that is made at `now`, in seconds since 1970.
    pub fn begin(&self, now: u32) -> Result<Signer, SignatureError> {
        let key = &self.0.primary_key;
        let mut config = SignatureConfig::v4(SignatureType::Binary, key.algorithm(), HashAlgorithm::Sha256);
        let packet = |data| Subpacket::regular(data).map_err(unreadable("the signature"));
        config.hashed_subpackets = vec![
            packet(SubpacketData::SignatureCreationTime(Timestamp::from_secs(now)))?,
            packet(SubpacketData::IssuerFingerprint(key.fingerprint()))?,
        ];
        config.unhashed_subpackets = vec![packet(SubpacketData::IssuerKeyId(key.legacy_key_id()))?];
        let hasher = config.into_hasher().map_err(unreadable("the signature"))?;
        Ok(Signer { key: self.clone(), hasher })
    }
}

/// A signature that is being made.
pub struct Signer {
    key: SigningKey,
    hasher: SignatureHasher,
}

impl Signer {
    /// Takes the next bytes of the content.
    pub fn update(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hasher.write_all(bytes)
    }

    /// The armoured signature.
    pub fn finish(self) -> Result<String, SignatureError> {
        let signature = self.hasher.sign(&RsaSigner(&self.key.0.primary_key), &Password::empty());
        let signature = DetachedSignature::new(signature.map_err(unreadable("the signature"))?);
        signature.to_armored_string(ArmorOptions::default()).map_err(unreadable("the signature"))
    }
}

/// Public keys whose signatures are trusted.
#[derive(Clone, Debug, Default)]
pub struct Keyring(Vec<SignedPublicKey>);

impl Keyring {
    /// Reads armoured keys. Everything between them is ignored.
    pub fn read(text: &str) -> Result<Self, SignatureError> {
        const BEGIN: &str = "-----BEGIN PGP PUBLIC KEY BLOCK-----";
        let mut keys = Vec::new();
        for (at, _) in text.match_indices(BEGIN) {
            let (read, _) =
                SignedPublicKey::from_string_many(&text[at..]).map_err(unreadable("a public key"))?;
            for key in read {
                keys.push(key.map_err(unreadable("a public key"))?);
                if keys.len() > KEYS_MAX {
                    let reason = format!("there are more than {KEYS_MAX} keys");
                    return Err(SignatureError::Unreadable("the keyring", reason));
                }
            }
        }
        if keys.is_empty() {
            let reason =
                "it has no armoured OpenPGP public key; `gpg --armor --export` writes one".to_owned();
            return Err(SignatureError::Unreadable("the keyring", reason));
        }
        for key in &keys {
            key.verify_bindings().map_err(unreadable("a public key"))?;
        }
        Ok(Self(keys))
    }

    /// The number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether it has no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// A signature that is being checked.
pub struct Verifier {
    signature: Signature,
    config: SignatureConfig,
    hasher: Box<dyn DynDigest + Send>,
}

impl Verifier {
    /// Begins to check a detached signature, which may be armoured or binary.
    pub fn new(signature: &[u8]) -> Result<Self, SignatureError> {
        let (read, _) =
            DetachedSignature::from_reader_single(signature).map_err(unreadable("the signature"))?;
        let signature = read.signature;
        let config = signature.config().cloned().ok_or(SignatureError::Kind)?;
        let strong = [HashAlgorithm::Sha256, HashAlgorithm::Sha384, HashAlgorithm::Sha512];
        if config.typ() != SignatureType::Binary || !strong.contains(&config.hash_alg) {
            return Err(SignatureError::Kind);
        }
        // Accept only version 4: newer signatures hash a salt before the content.
        if config.version() != packet::SignatureVersion::V4 {
            return Err(SignatureError::Kind);
        }
        let hasher = config.hash_alg.new_hasher().map_err(unreadable("the signature"))?;
        Ok(Self { signature, config, hasher })
    }

    /// Takes the next bytes of the content.
    pub fn update(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
    }

    /// Checks that a key of the ring made the signature over exactly this content. `now` is in seconds since 1970.
    pub fn finish(mut self, keyring: &Keyring, now: u32) -> Result<(), SignatureError> {
        let failed = unreadable("the signature");
        let length = self.config.hash_signature_data(&mut self.hasher).map_err(&failed)?;
        let trailer = self.config.trailer(length).map_err(&failed)?;
        self.hasher.update(&trailer);
        let hash = self.hasher.finalize();
        let bytes = self.signature.signature().ok_or(SignatureError::Kind)?;
        let algorithm = self.config.hash_alg;
        let age = self.signature.signature_expiration_time();
        if let (Some(created), Some(age)) = (self.signature.created(), age)
            && is_over(created, age, now)
        {
            return Err(SignatureError::Wrong);
        }
        for key in &keyring.0 {
            let is_by_primary = may_sign(key) && key.primary_key.verify(algorithm, &hash, bytes).is_ok();
            if !is_valid(key, now) {
                continue;
            }
            if is_by_primary {
                return Ok(());
            }
            for subkey in &key.public_subkeys {
                let can_sign = current_binding(subkey, now).is_some_and(|binding| binding.key_flags().sign());
                if can_sign && subkey.key.verify(algorithm, &hash, bytes).is_ok() {
                    return Ok(());
                }
            }
        }
        Err(SignatureError::Wrong)
    }
}

/// Whether a key or signature has expired. `age` is its lifetime from `created`; zero means that it never expires.
pub(crate) fn is_over(created: Timestamp, age: pgp::types::Duration, now: u32) -> bool {
    let age = std::time::Duration::from(age).as_secs();
    age != 0 && u64::from(created.as_secs()) + age <= u64::from(now)
}

/// The self-signatures of a key, which state its purposes and its lifetime.
pub(crate) fn own_signatures(key: &SignedPublicKey) -> impl Iterator<Item = &Signature> {
    let details = &key.details;
    details.users.iter().flat_map(|user| &user.signatures).chain(&details.direct_signatures)
}

pub(crate) fn may_sign(key: &SignedPublicKey) -> bool {
    own_signatures(key).any(|signature| signature.key_flags().sign())
}

/// Whether a key is neither revoked nor expired.
pub(crate) fn is_valid(key: &SignedPublicKey, now: u32) -> bool {
    let created = key.primary_key.created_at();
    let latest = own_signatures(key).max_by_key(|signature| signature.created());
    let age = latest.and_then(Signature::key_expiration_time);
    key.details.revocation_signatures.is_empty() && !age.is_some_and(|age| is_over(created, age, now))
}

/// The newest binding signature of a subkey, which states the subkey's purposes. `None` if the subkey is revoked or
/// expired.
pub(crate) fn current_binding(subkey: &SignedPublicSubKey, now: u32) -> Option<&Signature> {
    let is_revoked =
        subkey.signatures.iter().any(|signature| signature.typ() == Some(SignatureType::SubkeyRevocation));
    let latest = subkey.signatures.iter().max_by_key(|signature| signature.created())?;
    let created = subkey.key.created_at();
    if is_revoked || latest.key_expiration_time().is_some_and(|age| is_over(created, age, now)) {
        return None;
    }
    Some(latest)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u32 = 1_700_000_000;

    fn sign(key: &SigningKey, content: &[u8]) -> String {
        let mut signer = key.begin(NOW).unwrap();
        content.chunks(3).for_each(|piece| signer.update(piece).unwrap());
        signer.finish().unwrap()
    }

    fn check(signature: &str, keyring: &Keyring, content: &[u8]) -> Result<(), SignatureError> {
        let mut verifier = Verifier::new(signature.as_bytes())?;
        content.chunks(5).for_each(|piece| verifier.update(piece));
        verifier.finish(keyring, NOW)
    }

    #[test]
    fn only_the_signed_content_and_a_trusted_key_are_accepted() {
        let key = SigningKey::generate([7; 32], "registry", NOW).unwrap();
        let key = SigningKey::read(&key.armored().unwrap()).unwrap();
        let other = SigningKey::generate([8; 32], "other", NOW).unwrap();
        let trusted = Keyring::read(&key.public().unwrap()).unwrap();
        let signature = sign(&key, b"some content");
        assert_eq!(check(&signature, &trusted, b"some content"), Ok(()));
        assert_eq!(check(&signature, &trusted, b"other content"), Err(SignatureError::Wrong));
        assert_eq!(
            check(&sign(&other, b"some content"), &trusted, b"some content"),
            Err(SignatureError::Wrong)
        );
        let both = [other.public().unwrap(), key.public().unwrap()].concat();
        let both = Keyring::read(&both).unwrap();
        assert_eq!((both.len(), check(&signature, &both, b"some content")), (2, Ok(())));
    }

    #[test]
    fn malformed_signatures_and_keys_say_what_is_wrong() {
        for text in ["", "x", "-----BEGIN PGP SIGNATURE-----\n\nAAAA\n-----END PGP SIGNATURE-----\n"] {
            assert!(Verifier::new(text.as_bytes()).is_err(), "{text}");
        }
        let error = Keyring::read("no key").unwrap_err().to_string();
        assert!(error.contains("gpg --armor --export"), "{error}");
    }
}
