//! Decrypts private keys that are protected by a password: PKCS#8, OpenSSL's traditional format, and cosign's.
//!
//! The crate `pkcs5` would link its own ciphers and hashes, and refuses an HMAC whose optional parameters are absent.

use std::num::NonZeroU32;

use aws_lc_rs::cipher::{self, DecryptingKey, DecryptionContext, UnboundCipherKey};
use aws_lc_rs::pbkdf2;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use des::cipher::{BlockDecrypt, KeyInit, KeyIvInit, StreamCipher};
use md5::{Digest, Md5};

use super::pem::PemBlock;
use super::{KeyError, invalid};
use crate::der::{OCTET_STRING, OID, Reader, SEQUENCE};

/// The limit for PBKDF2 is ten times today's recommended number of iterations, and takes a few seconds.
const MAX_PBKDF2_ITERATIONS: u32 = 6_000_000;
/// The limit for `N * r * p` in scrypt: 256 MiB of memory, twice cosign's strongest setting.
const MAX_SCRYPT_COST: u64 = 1 << 21;

// Object identifiers, in DER without tag and length.
const PBES2: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x05\x0d";
const PBKDF2: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x05\x0c";
const SCRYPT: &[u8] = b"\x2b\x06\x01\x04\x01\xda\x47\x04\x0b";

/// Decrypts a PEM block to a key in DER. A block without a password is returned as it is.
pub(super) fn decrypt(block: &PemBlock, password: &[u8]) -> Result<Vec<u8>, KeyError> {
    let decrypted = match (block.label.as_str(), &block.cipher) {
        ("ENCRYPTED SIGSTORE PRIVATE KEY" | "ENCRYPTED COSIGN PRIVATE KEY", _) => {
            cosign(&block.bytes, password)
        }
        ("ENCRYPTED PRIVATE KEY", _) => pkcs8(&block.bytes, password),
        (_, Some(cipher)) => traditional(cipher, &block.bytes, password),
        _ => return Ok(block.bytes.clone()),
    };
    let decrypted = decrypted.ok_or_else(|| {
        invalid("is damaged, or encrypted in an unsupported way; `openssl pkcs8 -topk8 -v2 aes256` writes a supported one")
    })?;
    // Check that the result is one DER element followed by padding. CBC has no checksum, so only this check detects a
    // wrong password.
    let mut reader = Reader(&decrypted);
    let key = reader.element(SEQUENCE).ok_or(KeyError::WrongPassword)?;
    let Reader(rest) = reader;
    let is_padding = rest.len() <= 16 && rest.iter().all(|&byte| usize::from(byte) == rest.len());
    if is_padding { Ok(key.encoded.to_vec()) } else { Err(KeyError::WrongPassword) }
}

/// Decrypts cosign's format: JSON with scrypt parameters and a NaCl secretbox. Returns an empty vector if the password
/// is wrong.
fn cosign(json: &[u8], password: &[u8]) -> Option<Vec<u8>> {
    let file: serde_json::Value = serde_json::from_slice(json).ok()?;
    let bytes = |path| STANDARD.decode(file.pointer(path)?.as_str()?).ok();
    let number = |name| u32::try_from(file.pointer("/kdf/params")?.get(name)?.as_u64()?).ok();
    let mut key = [0; 32];
    scrypt(password, &bytes("/kdf/salt")?, [number("N")?, number("r")?, number("p")?], &mut key)?;
    let nonce: [u8; 24] = bytes("/cipher/nonce")?.try_into().ok()?;
    let sealed = bytes("/ciphertext")?;
    let (tag, ciphertext) = sealed.split_first_chunk::<16>()?;
    // The first 32 bytes of the key stream are the Poly1305 key that authenticates the ciphertext.
    let mut stream = [&[0; 32], ciphertext].concat();
    salsa20::XSalsa20::new(&key.into(), &nonce.into()).apply_keystream(&mut stream);
    let expected = poly1305::Poly1305::new_from_slice(&stream[..32]).ok()?.compute_unpadded(ciphertext);
    let is_authentic = aws_lc_rs::constant_time::verify_slices_are_equal(&expected, tag).is_ok();
    Some(if is_authentic { stream.split_off(32) } else { Vec::new() })
}

/// Decrypts an `EncryptedPrivateKeyInfo` with PBES2 (RFC 8018).
fn pkcs8(der: &[u8], password: &[u8]) -> Option<Vec<u8>> {
    let mut info = Reader(der).enter(SEQUENCE)?;
    let mut algorithm = info.enter(SEQUENCE)?;
    algorithm.take(OID).filter(|&oid| oid == PBES2)?;
    let mut parameters = algorithm.enter(SEQUENCE)?;
    let mut derivation = parameters.enter(SEQUENCE)?;
    let mut encryption = parameters.enter(SEQUENCE)?;
    // The cipher determines the length of the key: 16 bytes for AES-128-CBC, 24 for AES-192-CBC and triple DES, and 32
    // for AES-256-CBC.
    let mut key = match encryption.take(OID)? {
        b"\x60\x86\x48\x01\x65\x03\x04\x01\x02" => vec![0; 16],
        b"\x60\x86\x48\x01\x65\x03\x04\x01\x16" | b"\x2a\x86\x48\x86\xf7\x0d\x03\x07" => vec![0; 24],
        b"\x60\x86\x48\x01\x65\x03\x04\x01\x2a" => vec![0; 32],
        _ => return None,
    };
    let function = derivation.take(OID)?;
    let mut inputs = derivation.enter(SEQUENCE)?;
    let salt = inputs.take(OCTET_STRING)?;
    match function {
        SCRYPT => {
            scrypt(password, salt, [inputs.integer()?, inputs.integer()?, inputs.integer()?], &mut key)?
        }
        PBKDF2 => {
            let iterations =
                NonZeroU32::new(inputs.integer().filter(|&count| count <= MAX_PBKDF2_ITERATIONS)?)?;
            let _key_length = inputs.integer();
            let hmac = inputs.enter(SEQUENCE).and_then(|mut function| function.take(OID));
            // The identifiers of the HMACs differ only in their last byte. If no HMAC is named, SHA-1 is used.
            let hmac = match hmac.map(|oid| oid.strip_prefix(b"\x2a\x86\x48\x86\xf7\x0d\x02")) {
                None | Some(Some([7])) => pbkdf2::PBKDF2_HMAC_SHA1,
                Some(Some([9])) => pbkdf2::PBKDF2_HMAC_SHA256,
                Some(Some([10])) => pbkdf2::PBKDF2_HMAC_SHA384,
                Some(Some([11])) => pbkdf2::PBKDF2_HMAC_SHA512,
                _ => return None,
            };
            pbkdf2::derive(hmac, iterations, salt, password, &mut key);
        }
        _ => return None,
    }
    cbc(&key, encryption.take(OCTET_STRING)?, info.take(OCTET_STRING)?)
}

/// Decrypts what `openssl ec -aes256` writes: the key is derived with MD5 from the password and the start of the IV.
/// `header` has the form `CIPHER,IV`, with the IV in hex.
fn traditional(header: &str, ciphertext: &[u8], password: &[u8]) -> Option<Vec<u8>> {
    let (name, iv) = header.split_once(',')?;
    let iv = hex::decode(iv).ok()?;
    let length = match name {
        "AES-128-CBC" => 16,
        "AES-192-CBC" | "DES-EDE3-CBC" => 24,
        "AES-256-CBC" => 32,
        _ => return None,
    };
    let first = Md5::digest([password, iv.get(..8)?].concat());
    let second = Md5::digest([&first[..], password, iv.get(..8)?].concat());
    cbc(&[&first[..], &second[..]].concat()[..length], &iv, ciphertext)
}

fn scrypt(password: &[u8], salt: &[u8], [n, r, p]: [u32; 3], key: &mut [u8]) -> Option<()> {
    let cost = (u64::from(n) * u64::from(r)).checked_mul(u64::from(p))?;
    if !n.is_power_of_two() || cost > MAX_SCRYPT_COST {
        return None;
    }
    scrypt::scrypt(password, salt, &scrypt::Params::new(n.ilog2() as u8, r, p, key.len()).ok()?, key).ok()
}

/// Decrypts CBC and keeps the padding. The cipher is AES, or triple DES if the IV has 8 bytes. `openssl req` 3.0 still
/// uses triple DES.
fn cbc(key: &[u8], iv: &[u8], ciphertext: &[u8]) -> Option<Vec<u8>> {
    let mut plain = ciphertext.to_vec();
    if let Ok(mut previous) = <[u8; 8]>::try_from(iv) {
        let cipher = des::TdesEde3::new_from_slice(key).ok()?;
        for block in plain.as_chunks_mut::<8>().0 {
            let encrypted = *block;
            cipher.decrypt_block(block.into());
            for (byte, mask) in block.iter_mut().zip(previous) {
                *byte ^= mask;
            }
            previous = encrypted;
        }
        return Some(plain);
    }
    let algorithm = match key.len() {
        16 => &cipher::AES_128,
        24 => &cipher::AES_192,
        _ => &cipher::AES_256,
    };
    let cipher = DecryptingKey::cbc(UnboundCipherKey::new(algorithm, key).ok()?).ok()?;
    cipher.decrypt(&mut plain, DecryptionContext::Iv128(iv.try_into().ok()?)).ok()?;
    Some(plain)
}
