//! Seals: proofs that the holder of a key wrote a record (HMAC-SHA256, in hexadecimal).

use dockless_oci::hex;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

/// The seal of a record that consists of `parts`.
#[must_use]
pub fn create(key: &str, parts: &[&str]) -> String {
    hex::encode(&keyed(key, parts).finalize().into_bytes())
}

/// Whether `seal` is that of `parts`.
#[must_use]
pub fn is_valid(key: &str, parts: &[&str], seal: &str) -> bool {
    hex::decode(seal).is_some_and(|seal| keyed(key, parts).verify_slice(&seal).is_ok())
}

fn keyed(key: &str, parts: &[&str]) -> Hmac<Sha256> {
    let mut mac = Hmac::new_from_slice(key.as_bytes()).expect("HMAC takes keys of any length");
    for part in parts {
        mac.update(&(part.len() as u64).to_le_bytes());
        mac.update(part.as_bytes());
    }
    mac
}
