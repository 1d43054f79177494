//! Key packets as encrypted OpenPGP messages (RFC 4880).
//!
//! A *key packet* carries the key of an encrypted layer as its content. It is a whole OpenPGP message, not a packet in
//! OpenPGP's sense. The content is encrypted with a *session key*, which is encrypted for each recipient.

use std::io::Read as _;

use aws_lc_rs::encoding::{AsDer as _, Pkcs8V1Der};
use aws_lc_rs::rsa::PrivateDecryptingKey;
use dockless_runtime::decode_text;
use pgp::composed::{
    Deserializable, Esk, Message, MessageBuilder, PlainSessionKey, SignedPublicKey, SignedSecretKey,
};
use pgp::crypto::sym::SymmetricKeyAlgorithm;
use pgp::packet::{self, PublicKeyEncryptedSessionKey, Signature};
use pgp::types::{
    DecryptionKey, EskType, KeyDetails, KeyId, Password, PkeskBytes, PlainSecretParams, PublicParams,
    SecretParams,
};
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::pkcs7::decrypt_pkcs1;
use super::{RECIPIENTS_MAX, random};
use crate::keys::KeyError;
use crate::openpgp::{current_binding, is_valid, own_signatures, rsa_key_pair};

/// The maximum number of bytes that are read from the content of a key packet. The key of a layer takes about 200
/// bytes.
const CONTENT_BYTES_MAX: u64 = 16 << 10;

const ARMOUR: &str = "-----BEGIN PGP ";

pub(super) fn is_key_file(file: &[u8]) -> bool {
    is_binary(file) || decode_text(file).is_ok_and(|text| text.contains(ARMOUR))
}

/// Whether a file begins with the OpenPGP tag of a public or secret key, in the old or the new tag format.
fn is_binary(file: &[u8]) -> bool {
    matches!(file, [0x94..=0x96 | 0x98..=0x9a | 0xc5 | 0xc6, ..])
}

/// Reads the keys of a binary or armoured file, and fails if there are none. The error names the `kind` of key, and the
/// gpg `option` that writes such a file.
fn read_keys<K: Deserializable>(file: &[u8], kind: &str, option: &str) -> Result<Vec<K>, KeyError> {
    let text = if is_binary(file) { String::new() } else { decode_text(file)? };
    // Normalise the armour: drop its headers, empty lines and indentation.
    let lines: String = text
        .split(['\r', '\n'])
        .filter(|line| !line.trim().is_empty() && !line.contains(": "))
        .map(|line| {
            let line = line.trim();
            // Restore the empty line that ends the armour's headers.
            if line.starts_with(ARMOUR) { format!("{line}\n\n") } else { format!("{line}\n") }
        })
        .collect();
    let mut blocks: Vec<&[u8]> = lines.match_indices(ARMOUR).map(|(at, _)| &lines.as_bytes()[at..]).collect();
    if blocks.is_empty() {
        // A file without armour is one binary block.
        blocks.push(file);
    }
    let read = |block: &[u8]| K::from_reader_many(block).ok()?.0.collect::<Result<Vec<K>, _>>().ok();
    // If any block is damaged, the whole file is refused.
    let keys_by_block: Option<Vec<Vec<K>>> = blocks.into_iter().map(read).collect();
    let keys: Vec<K> = keys_by_block.unwrap_or_default().into_iter().flatten().collect();
    if keys.is_empty() {
        let why = format!("holds no OpenPGP {kind} key, or a damaged one; `gpg {option} NAME` writes one");
        return Err(KeyError::Invalid(why));
    }
    Ok(keys)
}

/// The primary key or subkey that is used to encrypt for one recipient.
pub(super) enum Recipient {
    Primary(packet::PublicKey),
    Subkey(packet::PublicSubkey),
}

impl Recipient {
    /// Returns one recipient for each key of a file. Like gpg, this chooses the newest valid encryption subkey, or else
    /// the primary key.
    pub(super) fn parse_all(file: &[u8], now: u64) -> Result<Vec<Self>, KeyError> {
        let now = u32::try_from(now).unwrap_or(u32::MAX);
        let encrypts = |signature: &Signature| {
            signature.key_flags().encrypt_comms() || signature.key_flags().encrypt_storage()
        };
        let choose = |key: &SignedPublicKey| {
            let invalid = |why: &str| {
                KeyError::Invalid(format!("holds the key {}, which {why}", name(&key.legacy_key_id())))
            };
            if !is_valid(key, now) {
                return Err(invalid("has expired or was revoked"));
            }
            let subkeys = key.public_subkeys.iter().filter(|subkey| {
                subkey.verify_bindings(&key.primary_key).is_ok()
                    && current_binding(subkey, now).is_some_and(encrypts)
            });
            match subkeys.max_by_key(|subkey| subkey.key.created_at()) {
                Some(subkey) => Ok(Self::Subkey(subkey.key.clone())),
                None if own_signatures(key).any(encrypts) => Ok(Self::Primary(key.primary_key.clone())),
                None => Err(invalid("has no valid subkey for encryption")),
            }
        };
        read_keys(file, "public", "--export")?.iter().map(choose).collect()
    }
}

fn name(id: &KeyId) -> String {
    hex::encode_upper(id)
}

/// A secret key or subkey that is unlocked, so that it needs no password.
pub(super) struct SecretKey {
    key: Box<dyn DecryptionKey + Send + Sync>,
    /// Used in place of `key` for RSA keys, because the `rsa` crate, which `pgp` would use, leaks timing.
    rsa: Option<PrivateDecryptingKey>,
}

impl SecretKey {
    /// Reads a file, and returns those of its keys that can decrypt.
    pub(super) fn parse_all(file: &[u8], password: Option<&[u8]>) -> Result<Vec<Self>, KeyError> {
        let given = Password::from(password.unwrap_or_default());
        let mut keys = Vec::new();
        let mut is_locked = false;
        for SignedSecretKey { mut primary_key, secret_subkeys, .. } in
            read_keys(file, "secret", "--export-secret-keys")?
        {
            // A primary key that is kept offline cannot be unlocked, so one failure to unlock is not an error.
            is_locked |= primary_key.remove_password(&given).is_err();
            keys.extend(Self::new(primary_key.clone(), primary_key.secret_params()));
            for mut subkey in secret_subkeys.into_iter().map(|subkey| subkey.key) {
                is_locked |= subkey.remove_password(&given).is_err();
                keys.extend(Self::new(subkey.clone(), subkey.secret_params()));
            }
        }
        if !keys.is_empty() {
            return Ok(keys);
        }
        if is_locked {
            return Err(if password.is_some() { KeyError::WrongPassword } else { KeyError::PasswordNeeded });
        }
        Err(KeyError::Invalid(
            "holds no OpenPGP key that can decrypt: RSA with 2048 to 8192 bits, or ECDH".into(),
        ))
    }

    fn new(key: impl DecryptionKey + Send + Sync + 'static, secret: &SecretParams) -> Option<Self> {
        let rsa = match (key.public_params(), secret) {
            (PublicParams::RSA(public), SecretParams::Plain(PlainSecretParams::RSA(secret))) => {
                let pkcs8: Pkcs8V1Der<'_> = rsa_key_pair(public, secret)?.as_der().ok()?;
                Some(PrivateDecryptingKey::from_pkcs8(pkcs8.as_ref()).ok()?)
            }
            (
                PublicParams::ECDH(_) | PublicParams::X25519(_) | PublicParams::X448(_),
                SecretParams::Plain(_),
            ) => None,
            _ => return None,
        };
        Some(Self { key: Box::new(key), rsa })
    }

    pub(super) fn id(&self) -> String {
        name(&self.key.legacy_key_id())
    }

    fn session_key(&self, packet: &PublicKeyEncryptedSessionKey) -> Option<PlainSessionKey> {
        let recipient = packet.id().ok()?;
        if !recipient.is_wildcard() && *recipient != self.key.legacy_key_id() {
            return None;
        }
        match (&self.rsa, packet.values().ok()?) {
            (None, values) => self.key.decrypt(&Password::empty(), values, EskType::V3_4).ok()?.ok(),
            (Some(rsa), PkeskBytes::Rsa { mpi }) => {
                // Restore the leading zeros that OpenPGP strips from numbers.
                let wrapped = [&vec![0; rsa.key_size_bytes().checked_sub(mpi.len())?], mpi.as_ref()].concat();
                // A random session key stands in if decryption fails, so that an attacker cannot detect wrong padding.
                // It consists of the algorithm, 32 bytes of key and 2 bytes of checksum.
                let substitute = [&[u8::from(SymmetricKeyAlgorithm::AES256)][..], &random::<34>()].concat();
                let decrypted = decrypt_pkcs1(rsa, &wrapped, is_session_key, &substitute)?;
                let [algorithm, key @ .., _, _] = &decrypted[..] else { return None };
                Some(PlainSessionKey::V3_4 { sym_alg: (*algorithm).into(), key: key.into() })
            }
            (Some(_), _) => None,
        }
    }
}

/// Whether these bytes have the form of a session key: the id of an algorithm, a key of that algorithm's size, and the
/// sum of the key's bytes.
fn is_session_key(bytes: &[u8]) -> bool {
    let [algorithm, key @ .., high, low] = bytes else { return false };
    let sum = key.iter().fold(0u16, |sum, byte| sum.wrapping_add((*byte).into()));
    key.len() >= 16
        && key.len() == SymmetricKeyAlgorithm::from(*algorithm).key_size()
        && sum.to_be_bytes() == [*high, *low]
}

/// Builds a key packet in which `content` is encrypted for all recipients.
pub(super) fn seal(recipients: &[Recipient], content: &[u8]) -> Option<Vec<u8>> {
    let mut random = StdRng::from_seed(random());
    let mut message =
        MessageBuilder::from_bytes("", content.to_vec()).seipd_v1(&mut random, SymmetricKeyAlgorithm::AES256);
    for recipient in recipients {
        match recipient {
            Recipient::Primary(key) => message.encrypt_to_key(&mut random, key).ok()?,
            Recipient::Subkey(key) => message.encrypt_to_key(&mut random, key).ok()?,
        };
    }
    message.to_vec(&mut random).ok()
}

/// The content of a key packet, if one of `keys` is a recipient.
pub(super) fn open(packet: &[u8], keys: &[SecretKey]) -> Option<Vec<u8>> {
    let read = |session_key| {
        let message = Message::from_bytes(packet).ok()?.decrypt_with_session_key(session_key).ok()?;
        let mut content = Vec::new();
        message.decompress().ok()?.take(CONTENT_BYTES_MAX).read_to_end(&mut content).ok()?;
        Some(content)
    };
    session_keys(packet)?
        .iter()
        .find_map(|wrapped| keys.iter().find_map(|key| read(key.session_key(wrapped)?)))
}

/// The ids of the recipients' keys, as `gpg --list-keys --keyid-format long` shows them.
pub(super) fn describe(packet: &[u8]) -> Option<Vec<String>> {
    let describe = |wrapped: &PublicKeyEncryptedSessionKey| Some(format!("key {}", name(wrapped.id().ok()?)));
    session_keys(packet)?.iter().map(describe).collect()
}

fn session_keys(packet: &[u8]) -> Option<Vec<PublicKeyEncryptedSessionKey>> {
    let Message::Encrypted { esk, .. } = Message::from_bytes(packet).ok()? else { return None };
    let public = esk.into_iter().filter_map(|wrapped| match wrapped {
        Esk::PublicKeyEncryptedSessionKey(wrapped) => Some(wrapped),
        Esk::SymKeyEncryptedSessionKey(_) => None,
    });
    Some(public.take(RECIPIENTS_MAX).collect())
}
