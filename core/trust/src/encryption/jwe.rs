//! Key packets as JSON Web Encryption (RFC 7516 and 7518), in the JSON serialisation.
//!
//! A *key packet* carries the key of an encrypted layer as its content. The content is encrypted with a random *content
//! key*, and the content key is encrypted (*wrapped*) for each recipient.

use aws_lc_rs::kdf::{SskdfDigestAlgorithmId, get_sskdf_digest_algorithm, sskdf_digest};
use aws_lc_rs::rsa::{
    OAEP_SHA1_MGF1SHA1, OAEP_SHA256_MGF1SHA256, OaepAlgorithm, OaepPrivateDecryptingKey,
    OaepPublicEncryptingKey, PrivateDecryptingKey, PublicEncryptingKey,
};
use aws_lc_rs::{agreement, constant_time, hmac};
use serde_json::{Map, Value, json};

use super::jwk::{self, Curve, decode, encode};
use super::{RECIPIENTS_MAX, aes, random};
use crate::keys::{KeyError, KeyKind, PrivateKey, PublicKey};

/// How the content key is encrypted for a recipient.
#[derive(Clone, Copy)]
enum Algorithm {
    Rsa(&'static OaepAlgorithm),
    /// Key agreement, which gives a wrapping key of this many bytes.
    Ecdh(usize),
}

impl Algorithm {
    fn named(name: &str) -> Option<Self> {
        Some(match name {
            "RSA-OAEP" => Self::Rsa(&OAEP_SHA1_MGF1SHA1),
            "RSA-OAEP-256" => Self::Rsa(&OAEP_SHA256_MGF1SHA256),
            "ECDH-ES+A128KW" => Self::Ecdh(16),
            "ECDH-ES+A192KW" => Self::Ecdh(24),
            "ECDH-ES+A256KW" => Self::Ecdh(32),
            _ => return None,
        })
    }
}

/// A public key, and the algorithm with which the content key is wrapped for it.
pub(super) struct Recipient {
    key: PublicKey,
    algorithm: String,
    /// The `kid` of a JWK.
    id: Option<String>,
}

impl Recipient {
    /// Reads a public key, a certificate or a JWK.
    pub(super) fn parse(file: &[u8]) -> Result<Self, KeyError> {
        let (key, jwk) = match jwk::parse(file)? {
            Some(jwk) => (jwk::public_key(&jwk)?, jwk),
            None => (PublicKey::parse(file)?, Value::Null),
        };
        let is_rsa = matches!(key.kind(), KeyKind::Rsa { .. });
        if !is_rsa && Curve::of(key.kind()).is_none() {
            let kind = key.kind();
            return Err(KeyError::Invalid(format!(
                "holds an {kind} key, which can only sign; use RSA or EC"
            )));
        }
        let algorithm = jwk["alg"].as_str().unwrap_or(if is_rsa { "RSA-OAEP" } else { "ECDH-ES+A256KW" });
        let fits_key = match Algorithm::named(algorithm) {
            Some(Algorithm::Rsa(_)) => is_rsa,
            Some(Algorithm::Ecdh(_)) => !is_rsa,
            None => false,
        };
        if !fits_key {
            return Err(KeyError::Invalid(format!(
                "names the algorithm {algorithm:?}; use RSA-OAEP or RSA-OAEP-256 with an RSA key, and \
                 ECDH-ES+A256KW, +A192KW or +A128KW with an EC key"
            )));
        }
        Ok(Self { key, algorithm: algorithm.to_owned(), id: jwk["kid"].as_str().map(str::to_owned) })
    }

    /// Encrypts the content key for this recipient; returns the header and the encrypted key.
    fn wrap(&self, content_key: &[u8]) -> Option<(Value, Vec<u8>)> {
        let mut header = json!({ "alg": self.algorithm });
        if let Some(id) = &self.id {
            header["kid"] = id.as_str().into();
        }
        let wrapped = match Algorithm::named(&self.algorithm)? {
            Algorithm::Rsa(padding) => {
                let key =
                    OaepPublicEncryptingKey::new(PublicEncryptingKey::from_der(self.key.spki_der()).ok()?)
                        .ok()?;
                key.encrypt(padding, content_key, &mut vec![0; key.ciphertext_size()], None).ok()?.to_vec()
            }
            Algorithm::Ecdh(length) => {
                let curve = Curve::of(self.key.kind())?;
                let ephemeral = agreement::PrivateKey::generate(curve.agreement).ok()?;
                header["epk"] = curve.jwk(ephemeral.compute_public_key().ok()?.as_ref())?;
                aes::wrap_key(&agree(&ephemeral, &self.key, &header, length)?, content_key)?
            }
        };
        Some((header, wrapped))
    }
}

/// Builds a packet in which `content` is encrypted for all recipients.
pub(super) fn seal(recipients: &[Recipient], content: &[u8]) -> Option<Vec<u8>> {
    let key = random::<32>();
    let iv = random::<12>();
    let wrapped = recipients.iter().map(|recipient| recipient.wrap(&key)).collect::<Option<Vec<_>>>()?;
    // A single recipient gets the flattened form of JWE, and several recipients get the general form.
    let (mut protected, mut packet) = match &wrapped[..] {
        [(header, key)] => (header.clone(), json!({ "encrypted_key": encode(key) })),
        several => {
            let entry =
                |(header, key): &(Value, Vec<u8>)| json!({ "header": header, "encrypted_key": encode(key) });
            (json!({}), json!({ "recipients": several.iter().map(entry).collect::<Vec<_>>() }))
        }
    };
    protected["enc"] = "A256GCM".into();
    let protected = encode(protected.to_string().as_bytes());
    let sealed = aes::seal_gcm(&key, &iv, protected.as_bytes(), content)?;
    let (ciphertext, tag) = sealed.split_at(sealed.len() - aes::TAG_BYTES);
    packet["protected"] = protected.into();
    for (name, bytes) in [("iv", &iv[..]), ("ciphertext", ciphertext), ("tag", tag)] {
        packet[name] = encode(bytes).into();
    }
    Some(packet.to_string().into_bytes())
}

/// The content of a packet, if one of `keys` is a recipient.
pub(super) fn open(packet: &[u8], keys: &[PrivateKey]) -> Option<Vec<u8>> {
    let packet = parse(packet)?;
    for (header, wrapped) in &recipients(&packet)? {
        for key in keys {
            if let Some(content_key) = unwrap(key, header, wrapped)
                && let Some(content) = open_content(&packet, header, &content_key)
            {
                return Some(content);
            }
        }
    }
    None
}

/// The kinds of the recipients' keys. JWE does not name a key, unless it came from a JWK with an id.
pub(super) fn describe(packet: &[u8]) -> Option<Vec<String>> {
    let describe = |(header, wrapped): &(Value, Vec<u8>)| {
        let kind = match header["epk"]["crv"].as_str() {
            Some(curve) => format!("EC {curve}"),
            None => format!("RSA {}", wrapped.len() * 8),
        };
        header["kid"].as_str().map_or_else(|| kind.clone(), |id| format!("{kind}, id {id}"))
    };
    Some(recipients(&parse(packet)?)?.iter().map(describe).collect())
}

/// Reads a packet. The size limit of 2 KiB per recipient leaves room for the largest keys. It also bounds memory use,
/// because the shared header is copied for each recipient.
fn parse(packet: &[u8]) -> Option<Value> {
    if packet.len() > RECIPIENTS_MAX * 2048 {
        return None;
    }
    serde_json::from_slice(packet).ok()
}

/// The complete header and the encrypted content key of each recipient.
fn recipients(packet: &Value) -> Option<Vec<(Value, Vec<u8>)>> {
    let protected: Value = match &packet["protected"] {
        Value::Null => Value::Null,
        protected => serde_json::from_slice(&decode(protected)?).ok()?,
    };
    // In the flattened form, the packet itself is the entry of its only recipient.
    let entries = packet["recipients"].as_array().map_or(std::slice::from_ref(packet), Vec::as_slice);
    let recipient = |entry: &Value| {
        let parts = [&entry["header"], &packet["unprotected"], &protected].map(Value::as_object);
        let header: Map<_, _> = parts.into_iter().flatten().flat_map(Map::clone).collect();
        Some((header.into(), decode(&entry["encrypted_key"])?))
    };
    entries.iter().take(RECIPIENTS_MAX).map(recipient).collect()
}

fn unwrap(key: &PrivateKey, header: &Value, wrapped: &[u8]) -> Option<Vec<u8>> {
    match Algorithm::named(header["alg"].as_str()?)? {
        Algorithm::Rsa(padding) => {
            let key = OaepPrivateDecryptingKey::new(PrivateDecryptingKey::from_pkcs8(key.pkcs8_der()).ok()?)
                .ok()?;
            Some(key.decrypt(padding, wrapped, &mut vec![0; key.min_output_size()], None).ok()?.to_vec())
        }
        Algorithm::Ecdh(length) => {
            // Reading the point checks that it is on the curve.
            let ephemeral =
                jwk::public_key(&header["epk"]).ok().filter(|other| other.kind() == key.kind())?;
            let curve = Curve::of(key.kind())?.agreement;
            let key = agreement::PrivateKey::from_private_key_der(curve, key.pkcs8_der()).ok()?;
            aes::unwrap_key(&agree(&key, &ephemeral, header, length)?, wrapped)
        }
    }
}

/// The wrapping key from ECDH and the Concat KDF (RFC 7518, section 4.6.2).
fn agree(
    private_key: &agreement::PrivateKey,
    peer_key: &PublicKey,
    header: &Value,
    length: usize,
) -> Option<Vec<u8>> {
    let party = |name: &str| decode(&header[name]).unwrap_or_default();
    let mut info = Vec::new();
    for field in [header["alg"].as_str()?.as_bytes(), &party("apu"), &party("apv")] {
        info.extend(u32::try_from(field.len()).ok()?.to_be_bytes());
        info.extend(field);
    }
    info.extend(u32::try_from(length * 8).ok()?.to_be_bytes());
    let kdf = get_sskdf_digest_algorithm(SskdfDigestAlgorithmId::Sha256)?;
    let mut key = vec![0; length];
    let peer_key = agreement::UnparsedPublicKey::new(private_key.algorithm(), peer_key.raw());
    agreement::agree(private_key, peer_key, (), |secret| {
        sskdf_digest(kdf, secret, &info, &mut key).map_err(drop)
    })
    .ok()?;
    Some(key)
}

fn open_content(packet: &Value, header: &Value, key: &[u8]) -> Option<Vec<u8>> {
    // Compression and critical extensions are not supported.
    if !header["zip"].is_null() || !header["crit"].is_null() {
        return None;
    }
    let iv = decode(&packet["iv"])?;
    let ciphertext = decode(&packet["ciphertext"])?;
    let tag = decode(&packet["tag"])?;
    let mut additional = packet["protected"].as_str().unwrap_or_default().to_owned();
    if let Some(more) = packet["aad"].as_str() {
        additional = format!("{additional}.{more}");
    }
    let mac = match (header["enc"].as_str()?, key.len()) {
        ("A128GCM", 16) | ("A192GCM", 24) | ("A256GCM", 32) => {
            return aes::open_gcm(key, &iv, additional.as_bytes(), &[ciphertext, tag].concat());
        }
        ("A128CBC-HS256", 32) => hmac::HMAC_SHA256,
        ("A192CBC-HS384", 48) => hmac::HMAC_SHA384,
        ("A256CBC-HS512", 64) => hmac::HMAC_SHA512,
        _ => return None,
    };
    // CBC with HMAC (RFC 7518, section 5.2): the first half of the key authenticates, and the second half decrypts.
    let (mac_key, key) = key.split_at(key.len() / 2);
    let bits = (additional.len() as u64 * 8).to_be_bytes();
    let expected =
        hmac::sign(&hmac::Key::new(mac, mac_key), &[additional.as_bytes(), &iv, &ciphertext, &bits].concat());
    constant_time::verify_slices_are_equal(&expected.as_ref()[..key.len()], &tag).ok()?;
    aes::open_cbc(key, &iv, &ciphertext)
}
