//! Creates and parses the secrets of tokens. A secret consists of `dockless_`, the id of the token, and a random part.
//! The id and the random part are hexadecimal.

use dockless_oci::{Digest, hex};
use dockless_runtime::{Entropy, entropy::hex_id};

/// The prefix distinguishes tokens from passwords, and lets secret scanners find leaked tokens.
const PREFIX: &str = "dockless_";

/// The length of a token's id. Each byte is written as two digits.
pub(crate) const ID_BYTES: usize = 8;

/// The length of the random part.
const SECRET_BYTES: usize = 24;

/// Creates a secret for the token `id`. Returns the secret and its hash.
pub(crate) fn create(entropy: &dyn Entropy, id: &str) -> (String, String) {
    let secret = format!("{PREFIX}{id}{}", hex_id(entropy, SECRET_BYTES));
    let hash = hash(&secret);
    (secret, hash)
}

/// Extracts the token id from a password; `None` if the password is not the secret of a token.
pub(crate) fn id(password: &str) -> Option<&str> {
    let digits = password.strip_prefix(PREFIX)?;
    let is_token = digits.len() == 2 * (ID_BYTES + SECRET_BYTES) && hex::decode(digits).is_some();
    is_token.then(|| &digits[..2 * ID_BYTES])
}

/// The hash that is stored in place of a secret.
pub(crate) fn hash(secret: &str) -> String {
    Digest::sha256(secret.as_bytes()).hex().to_owned()
}
