//! Verifies GPG simple signing: an OpenPGP signed message around a JSON payload.

use std::io::Read;

use dockless_runtime::decode_text;
use pgp::composed::{Deserializable, Message, SignedPublicKey};
use pgp::crypto::hash::HashAlgorithm;
use pgp::packet::Signature;
use pgp::types::{KeyDetails, VerifyingKey};

use super::{Check, SIGNATURE_BYTES_MAX, Verified, VerifyError};
use crate::keys::{KeyError, MAX_FILE_BYTES};
use crate::openpgp::{current_binding, is_over, is_valid, may_sign};

const PAYLOAD_TYPE: &str = "atomic container signature";

pub(super) type Key = SignedPublicKey;

/// The keys of a file that `gpg --export` wrote, with armour or without; `None` for a file of another kind.
pub(super) fn read_keys(file: &[u8]) -> Result<Option<Vec<Key>>, KeyError> {
    const BEGIN: &str = "-----BEGIN PGP PUBLIC KEY BLOCK-----";
    const DAMAGED: &str = "holds a damaged GPG key; write it again with `gpg --export`";
    if file.len() > MAX_FILE_BYTES {
        return Ok(None);
    }
    let damaged = |_: pgp::errors::Error| KeyError::Invalid(DAMAGED.to_owned());
    let text = decode_text(file).unwrap_or_default();
    let mut keys = Vec::new();
    // A binary file is recognised by its first byte, the tag of an OpenPGP packet in the old or the new format. The
    // first branch has the tags of a secret key, and the third branch has those of a public key.
    if text.contains("-----BEGIN PGP PRIVATE") || matches!(file.first(), Some(0x94..=0x96 | 0xc5)) {
        return Err(KeyError::Invalid(
            "holds a secret GPG key; `gpg --export` writes the public one".to_owned(),
        ));
    } else if text.contains(BEGIN) {
        for block in text.split(BEGIN).skip(1) {
            let lines: Vec<_> = block.split('\n').flat_map(|line| line.trim().split('\r')).collect();
            let block = format!("{BEGIN}{}\n", lines.join("\n"));
            keys.extend(Key::from_string_many(&block).map_err(damaged)?.0);
        }
    } else if matches!(file.first(), Some(0x98..=0x9a | 0xc6)) {
        keys.extend(Key::from_bytes_many(file).map_err(damaged)?);
    } else {
        return Ok(None);
    }
    let mut keys = keys.into_iter().collect::<Result<Vec<_>, _>>().map_err(damaged)?;
    if keys.is_empty() {
        return Err(KeyError::Invalid(DAMAGED.to_owned()));
    }
    for key in &mut keys {
        // Drop certifications by other keys: they cannot be checked here, and do not matter.
        let primary = &key.primary_key;
        for user in &mut key.details.users {
            user.signatures.retain(|signature| names(signature, primary));
        }
        key.details.users.retain(|user| !user.signatures.is_empty());
        key.verify_bindings().map_err(damaged)?;
    }
    Ok(Some(keys))
}

/// Whether a signature names this key as its issuer.
fn names(signature: &Signature, key: &(impl KeyDetails + ?Sized)) -> bool {
    signature.issuer_key_id().contains(&&key.legacy_key_id())
        || signature.issuer_fingerprint().contains(&&key.fingerprint())
}

/// The result of checking a signature with the primary key or subkey that it names as its issuer.
struct KeyCheck {
    /// Whether the signature verifies with that key.
    is_intact: bool,
    can_sign: bool,
}

pub(super) fn check(check: &mut Check<'_>, content: &[u8]) -> Verified {
    let unreadable = |_| VerifyError::Malformed("it is not an OpenPGP signed message");
    let mut message = Message::from_bytes(content).and_then(Message::decompress).map_err(unreadable)?;
    let mut payload = Vec::new();
    let read = message.by_ref().take(SIGNATURE_BYTES_MAX as u64).read_to_end(&mut payload);
    let signature = match &message {
        Message::Signed { reader, .. } if read.is_ok() => reader.signature(0),
        _ => None,
    };
    let signature = signature.ok_or(VerifyError::Malformed("it is not a complete OpenPGP signed message"))?;
    check.signer =
        signature.issuer_key_id().first().map(|id| format!("GPG key {}", id.to_string().to_uppercase()));

    let now = u32::try_from(check.now).unwrap_or(u32::MAX);
    let check_if_named = |key: &'_ Key| -> Option<KeyCheck> {
        let verifies = |key: &dyn VerifyingKey| message.verify(key).is_ok();
        if names(signature, &key.primary_key) {
            return Some(KeyCheck { is_intact: verifies(&key.primary_key), can_sign: may_sign(key) });
        }
        let subkey = key.public_subkeys.iter().find(|subkey| names(signature, &subkey.key))?;
        Some(KeyCheck {
            is_intact: verifies(&subkey.key),
            can_sign: current_binding(subkey, now).is_some_and(|binding| binding.key_flags().sign()),
        })
    };
    let found = check.trust.gpg_keys.iter().find_map(|key| Some((key, check_if_named(key)?)));
    let (key, KeyCheck { is_intact, can_sign }) =
        found.ok_or(VerifyError::Untrusted("the key is not trusted"))?;
    let user =
        key.details.users.first().map(|user| String::from_utf8_lossy(user.id.id())).unwrap_or_default();
    check.signer =
        Some(format!("{user} (GPG key {})", key.primary_key.legacy_key_id().to_string().to_uppercase()));
    if !is_intact {
        return Err(VerifyError::Changed);
    }
    if !matches!(
        signature.hash_alg(),
        Some(HashAlgorithm::Sha256 | HashAlgorithm::Sha384 | HashAlgorithm::Sha512)
    ) {
        return Err(VerifyError::Malformed("its hash is not SHA-256, SHA-384 or SHA-512"));
    }
    if !can_sign || !is_valid(key, now) {
        return Err(VerifyError::Untrusted("the key has expired, was revoked, or is not for signing"));
    }
    if let Some(created) = signature.created()
        && let Some(age) = signature.signature_expiration_time()
        && is_over(created, age, now)
    {
        return Err(VerifyError::Untrusted("it has expired"));
    }
    check.simple_signing(&payload, PAYLOAD_TYPE)
}
