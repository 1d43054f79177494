//! The key chain of `NDNts`, which `NDNTS_KEYCHAIN` names: a directory with one JSON file of keys and one of
//! certificates. Both map the value of a name, in hexadecimal, to an entry.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;

use super::identity::{Identity, key_name};
use super::signature::SigningKey;
use super::{Data, Name};

/// The file of the keys.
pub const KEYS_FILE: &str = "fdd08d47-ec4d-4112-a5ce-898338ab0399.json";
/// The file of the certificates.
pub const CERTIFICATES_FILE: &str = "d29e6de4-d5dd-4222-b2e2-d06e4046e7f9.json";

/// Why a key chain gives no identity.
#[derive(Debug, thiserror::Error)]
pub enum KeychainError {
    /// A file is not what `NDNts` writes.
    #[error("a file of it cannot be read (line {}, column {})", .0.line(), .0.column())]
    Json(#[from] serde_json::Error),
    /// No key has such a name.
    #[error("it has no key whose name begins with {0}")]
    NoKey(Name),
    /// The key has another type.
    #[error("its key {0} is not an Ed25519 or P-256 key")]
    Unsupported(Name),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredKey {
    #[serde(default)]
    private_key: Jwk,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Jwk {
    crv: String,
    d: String,
    x: String,
    y: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredCertificate {
    cert_buffer: String,
}

/// The identity that `wanted` selects: the name of a certificate or key, or the beginning of one. As in `NDNts`, a
/// certificate that another key has issued is preferred.
///
/// # Errors
/// If there is no such key, or it cannot be used.
pub fn identity(keys: &[u8], certificates: &[u8], wanted: &Name) -> Result<Identity, KeychainError> {
    let keys: BTreeMap<String, StoredKey> = serde_json::from_slice(keys)?;
    let keys =
        keys.iter().filter_map(|(name, key)| Some((Name::decode(hex::decode(name).ok()?.into()).ok()?, key)));
    let keys: Vec<(Name, &StoredKey)> = keys.collect();
    let certificates: BTreeMap<String, StoredCertificate> = serde_json::from_slice(certificates)?;
    let certificates: Vec<Data> = (certificates.values())
        .filter_map(|one| Data::decode(&hex::decode(&one.cert_buffer).ok()?.into()).ok())
        .collect();
    let is_self_signed =
        |name: &Name| name.components().nth(name.len() - 2).is_some_and(|one| one.value == b"self");
    let certified = certificates.iter().filter_map(|Data { name, .. }| {
        let own = key_name(name)?;
        let (_, key) = keys.iter().find(|(key, _)| *key == own)?;
        (name == wanted || !is_self_signed(name)).then(|| (name.clone(), *key))
    });
    let found = certified.chain(keys.iter().cloned()).find(|(name, _)| name.starts_with(wanted));
    let (name, key) = found.ok_or_else(|| KeychainError::NoKey(wanted.clone()))?;
    let key = key.private_key.named(name.clone()).ok_or(KeychainError::Unsupported(name))?;
    Ok(Identity::new(key, certificates))
}

impl Jwk {
    fn named(&self, name: Name) -> Option<SigningKey> {
        let decode = |text: &str| URL_SAFE_NO_PAD.decode(text).ok();
        let (secret, x, y) = (decode(&self.d)?, decode(&self.x)?, decode(&self.y)?);
        match self.crv.as_str() {
            "P-256" => SigningKey::from_p256(&secret, &[&[4][..], &x, &y].concat(), name),
            "Ed25519" => SigningKey::from_ed25519(&secret, name),
            _ => None,
        }
    }
}
