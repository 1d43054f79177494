//! Creates and checks seals. A seal is the HMAC-SHA256 of a record, in hexadecimal. It proves that the writer of the
//! record knew the key.

use dockless_oci::hex;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

/// The seal of a record that consists of `parts`.
#[must_use]
pub fn create(key: &str, parts: &[&str]) -> String {
    hex::encode(&keyed(key, parts).finalize().into_bytes())
}

/// Whether `seal` was created for `parts` with this key.
#[must_use]
pub fn is_valid(key: &str, parts: &[&str], seal: &str) -> bool {
    hex::decode(seal).is_some_and(|seal| keyed(key, parts).verify_slice(&seal).is_ok())
}

fn keyed(key: &str, parts: &[&str]) -> Hmac<Sha256> {
    let mut mac = Hmac::new_from_slice(key.as_bytes()).expect("HMAC takes keys of any length");
    for part in parts {
        // Include the length, so that different splits of the same text get different seals.
        mac.update(&(part.len() as u64).to_le_bytes());
        mac.update(part.as_bytes());
    }
    mac
}
