//! Encrypted images as OCIcrypt defines them, which skopeo, podman and containerd read and write.
//!
//! Each layer is encrypted with a [`LayerKey`] of its own. The layer's descriptor carries that key in key packets:
//! copies of the key that are encrypted for the [`Recipients`]. [`DecryptionKeys`] open the packets.

mod aes;
mod cipher;
mod json_edit;
mod jwe;
mod jwk;
mod keyring;
mod layer;
mod manifest;
mod openpgp;
mod pkcs7;
mod provider;
#[cfg(test)]
mod tests;

pub use cipher::{LayerKey, Mac};
use dockless_oci::Digest;
pub use keyring::{DecryptionKeys, Recipients};
pub use layer::{EncryptedLayer, Recipient, encrypted_type, is_encrypted};
pub use manifest::{CONFIG_BYTES_MAX, ManifestEditor, diff_ids, is_attestation};
pub use provider::{Operation, Provider, ProviderAddress, ProviderTransport, provider_address};

/// The maximum number of recipients in one key packet. It bounds the work of a reader, which tries each of its private
/// keys for each recipient.
const RECIPIENTS_MAX: usize = 100;

/// Why an image cannot be encrypted or decrypted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncryptionError {
    /// The manifest or the annotations of a layer are malformed, or use something that is not supported.
    #[error("{0}")]
    Invalid(String),
    /// No key opens a key packet. The error does not say which step failed, because that would help an attacker to
    /// guess the content of RSA packets.
    #[error("no key fits layer {layer}: it is encrypted for {recipients}; tried {tried}")]
    NoKey {
        /// The digest of the encrypted layer.
        layer: Digest,
        /// The recipients of the layer.
        recipients: String,
        /// The kinds of the keys that were tried.
        tried: String,
    },
    /// The layer was changed after it was encrypted.
    #[error("layer {0} was changed after it was encrypted: its HMAC does not match")]
    Changed(Digest),
    /// The digest of the decrypted layer differs from the digest in the key packet.
    #[error("layer {layer} decrypts to {found}, but was encrypted as {expected}")]
    OtherDigest {
        /// The digest of the encrypted layer.
        layer: Digest,
        /// The digest in the key packet.
        expected: Digest,
        /// The digest of the decrypted bytes.
        found: Digest,
    },
    /// A key provider (an external program or service that encrypts and decrypts keys) failed. A retry may succeed.
    #[error("the key provider `{name}` failed: {cause}")]
    Provider {
        name: String,
        /// The provider's error message, or why the provider was not reached.
        cause: String,
    },
}

/// Secret random bytes. They do not come from the runtime's `Entropy`, which a simulation makes predictable.
fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).expect("AWS-LC aborts instead of failing");
    bytes
}
