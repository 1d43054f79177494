//! Tokens that have an Ed25519 public key in place of a secret. The client signs each login with the private key. This
//! is the only way to log in that the ollama client supports.

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dockless_oci::hex;

use super::{AccountError, Token};

/// The bytes that precede the key in the SSH public key format (RFC 8709, section 4).
const SSH_HEAD: &[u8] = b"\0\0\0\x0bssh-ed25519\0\0\0\x20";

/// Precedes the public key in the `hash` field of a token. No real hash has this prefix, so no password matches.
const STORED_PREFIX: &str = "ed25519:";

/// The public key of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublicKey([u8; 32]);

impl PublicKey {
    /// Parses a line of a `.pub` file (`ssh-ed25519 BASE64 COMMENT`), or the base64 part alone.
    pub fn parse(text: &str) -> Result<Self, AccountError> {
        let text = text.trim();
        let encoded = text.strip_prefix("ssh-ed25519 ").unwrap_or(text).split(' ').next().unwrap_or_default();
        let bytes = STANDARD.decode(encoded).unwrap_or_default();
        let key = bytes.strip_prefix(SSH_HEAD).and_then(|key| key.try_into().ok());
        let why = "this is not a public key: it begins with `ssh-ed25519`, as ~/.ollama/id_ed25519.pub does";
        key.map(Self).ok_or_else(|| AccountError::Invalid(why.into()))
    }

    /// Whether `signature` is a valid signature of `message` for this key.
    #[must_use]
    pub fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&ED25519, self.0).verify(message, signature).is_ok()
    }

    /// The key as it is stored in the `hash` field of its token.
    pub(crate) fn stored(&self) -> String {
        format!("{STORED_PREFIX}{}", hex::encode(&self.0))
    }
}

impl Token {
    /// Whether the token has a public key in place of a secret.
    #[must_use]
    pub fn has_key(&self) -> bool {
        self.hash.starts_with(STORED_PREFIX)
    }
}
