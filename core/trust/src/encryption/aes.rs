//! The modes of AES that protect key packets, which are the encrypted copies of a layer's key. The length of the key
//! selects AES-128, AES-192 or AES-256.

use aes_kw::{KekAes128, KekAes192, KekAes256};
use aws_lc_rs::aead::{self, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::cipher::{self, DecryptionContext, PaddedBlockDecryptingKey, UnboundCipherKey};

/// The length of a GCM tag, which follows the ciphertext.
pub(super) const TAG_BYTES: usize = 16;

/// The number of bytes that key wrapping (RFC 3394) adds to a key.
const WRAP_BYTES: usize = 8;

fn gcm(key: &[u8], nonce: &[u8]) -> Option<(LessSafeKey, Nonce)> {
    let modes = [&aead::AES_128_GCM, &aead::AES_192_GCM, &aead::AES_256_GCM];
    let key = modes.into_iter().find_map(|mode| UnboundKey::new(mode, key).ok())?;
    Some((LessSafeKey::new(key), Nonce::try_assume_unique_for_key(nonce).ok()?))
}

pub(super) fn seal_gcm(key: &[u8], nonce: &[u8], additional: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
    let (key, nonce) = gcm(key, nonce)?;
    let mut sealed = plain.to_vec();
    key.seal_in_place_append_tag(nonce, Aad::from(additional), &mut sealed).ok()?;
    Some(sealed)
}

pub(super) fn open_gcm(key: &[u8], nonce: &[u8], additional: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
    let (key, nonce) = gcm(key, nonce)?;
    Some(key.open_in_place(nonce, Aad::from(additional), &mut sealed.to_vec()).ok()?.to_vec())
}

/// Decrypts CBC with padding. The caller must have authenticated the ciphertext.
pub(super) fn open_cbc(key: &[u8], iv: &[u8], ciphertext: &[u8]) -> Option<Vec<u8>> {
    let algorithm = match key.len() {
        16 => &cipher::AES_128,
        24 => &cipher::AES_192,
        _ => &cipher::AES_256,
    };
    let key = PaddedBlockDecryptingKey::cbc_pkcs7(UnboundCipherKey::new(algorithm, key).ok()?).ok()?;
    let context = DecryptionContext::Iv128(<[u8; 16]>::try_from(iv).ok()?.into());
    Some(key.decrypt(&mut ciphertext.to_vec(), context).ok()?.to_vec())
}

/// Encrypts `key` with the key `wrapping`. This uses the crate `aes_kw`, because AWS-LC has no key wrapping with
/// AES-192.
pub(super) fn wrap_key(wrapping: &[u8], key: &[u8]) -> Option<Vec<u8>> {
    let mut wrapped = vec![0; key.len() + WRAP_BYTES];
    let done = match wrapping.len() {
        16 => KekAes128::try_from(wrapping).ok()?.wrap(key, &mut wrapped),
        24 => KekAes192::try_from(wrapping).ok()?.wrap(key, &mut wrapped),
        _ => KekAes256::try_from(wrapping).ok()?.wrap(key, &mut wrapped),
    };
    done.ok().map(|()| wrapped)
}

pub(super) fn unwrap_key(wrapping: &[u8], wrapped: &[u8]) -> Option<Vec<u8>> {
    let mut key = vec![0; wrapped.len().checked_sub(WRAP_BYTES).filter(|length| *length >= 16)?];
    let done = match wrapping.len() {
        16 => KekAes128::try_from(wrapping).ok()?.unwrap(wrapped, &mut key),
        24 => KekAes192::try_from(wrapping).ok()?.unwrap(wrapped, &mut key),
        _ => KekAes256::try_from(wrapping).ok()?.unwrap(wrapped, &mut key),
    };
    done.ok().map(|()| key)
}
